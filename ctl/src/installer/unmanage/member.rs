//! Asks the cluster whether this host may leave, and stops and retires its daemon and guard.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use cluster_core::cluster::view::DurableState;
use cluster_core::features::endpoint::state::setting::AddressKind;
use cluster_pooler::services::{SOCKET_UNIT, vip_service};
use cluster_proto::v1;
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::Pid;

use super::plan::{Plan, SAVED, Standing, has_units};
use crate::client::follow::{Deadline, Progress, follow};
use crate::client::{Admin, Client};
use crate::exit::{CliError, ExitKind};
use crate::host::config::Effective;
use crate::host::{config_path, files, refused, systemd};
use crate::installer::init::{UNFINISHED, adopt};
use crate::installer::join::standby::{self, JOIN_UNFINISHED};
use crate::local_daemon::DaemonConfig;
use crate::request::requester;

const ADMIN_SOCKET: &str = "admin.sock";
const REASON: &str = "clusterctl unmanage";

fn client(path: &Path, state_dir: &Path) -> Result<Client, CliError> {
    let config = DaemonConfig::read(path).map_err(|cause| files::error("read", path, cause))?;
    Ok(Client::on_socket(
        &state_dir.join(ADMIN_SOCKET),
        config.token(),
    ))
}

/// Finds the reason why this host may leave in the role that the operator named.
pub async fn standing(
    path: &Path,
    config: &Effective,
    as_standby: bool,
) -> Result<Standing, CliError> {
    let (name, saved) = (&config.name, config.state_dir.join(SAVED));
    let is_adopting = saved.exists()
        || has_units(path) && (config_path(UNFINISHED).exists() || standby::is_unfinished()?);
    if let Some(postgres) = &config.postgres
        && is_adopting
        && !has_cluster_data(&config.state_dir)?
    {
        let before = if saved.exists() {
            &saved
        } else {
            &postgres.data_dir
        };
        return match (before.join("standby.signal").exists(), as_standby) {
            (true, false) => Err(refused("this host has a standby; add --standby")),
            (false, true) => Err(refused("this host has the primary; omit --standby")),
            (true, true) | (false, false) => Ok(Standing::NotAdopted),
        };
    }
    let client = client(path, &config.state_dir)?;
    let status = client.status().await.map_err(|error| {
        refused(format!(
            "only the cluster knows whether {name} has the latest data, but clusterd does not answer \
             here; start it, and a majority of the members ({error})"
        ))
    })?;
    let standing = judge(&status, name, as_standby).map_err(refused)?;
    if standing == Standing::Primary {
        Box::pin(request(&client, true)).await?;
    }
    Ok(standing)
}

fn judge(status: &v1::Status, name: &str, as_standby: bool) -> Result<Standing, String> {
    let last = status.pause.as_ref().map(|it| it.last_primary.as_str());
    match (last.filter(|it| !it.is_empty()), as_standby) {
        (Some(last), false) if last == name => Ok(Standing::LastPrimary),
        (Some(last), true) if last == name => {
            Err(format!("{name} is the last primary; omit --standby"))
        }
        (Some(last), false) => Err(format!("{last} is the last primary; add --standby here")),
        (Some(_), true) => Ok(Standing::Standby),
        // It may have been down when the others left.
        (None, true) if status.is_stale() => Ok(Standing::Standby),
        (None, true) => Err(
            "the cluster is still in service; first run `clusterctl unmanage` on \
                             its primary, or see `clusterctl members remove`"
                .to_owned(),
        ),
        (None, false) => match status.primary().filter(|_| !status.is_stale()) {
            Some(primary) if primary == name => Ok(Standing::Primary),
            Some(primary) => Err(format!(
                "{primary} is the primary, and {name} may lack its latest commits; run this command \
                 there, or first `clusterctl switchover --to {name}`"
            )),
            None => Err(format!(
                "the cluster has no primary, so {name} may lack the latest commits; start a \
                 majority of the members, or see `clusterctl status` and `clusterctl recover`"
            )),
        },
    }
}

/// Whether the daemon has ever recorded the data directory as the member's.
fn has_cluster_data(state_dir: &Path) -> Result<bool, CliError> {
    let path = state_dir.join(DurableState::FILE);
    let Some(text) = files::read(&path)? else {
        return Ok(false);
    };
    let record: DurableState =
        serde_json::from_str(&text).map_err(|cause| files::error("interpret", &path, cause))?;
    Ok(record.incarnation.is_some() || record.marker.is_some())
}

async fn request(client: &Client, dry_run: bool) -> Result<(), CliError> {
    let by = requester(Some(REASON));
    let message = v1::DissolveRequest { by, dry_run };
    let call = Admin::dissolve;
    client.change(None, message, call).await.map(drop)
}

/// Ends the cluster. It refuses if this member is no longer the primary.
pub async fn dissolve(plan: &Plan) -> Result<(), CliError> {
    if plan.standing != Standing::Primary {
        return Ok(());
    }
    eprintln!("- dissolve the cluster");
    Box::pin(request(&client(&plan.config, &plan.state_dir)?, false)).await
}

/// Stops the daemon, the guard and the server that they run.
pub async fn stop(plan: &Plan, timeout: Duration) -> Result<(), CliError> {
    if plan.has_units {
        let mut units = Vec::new();
        for unit in [
            systemd::DAEMON,
            systemd::GUARD,
            SOCKET_UNIT,
            systemd::POOLER,
            systemd::VIP,
            vip_service(AddressKind::Primary),
            vip_service(AddressKind::Read),
        ] {
            if systemd::property(unit, "LoadState")? == "loaded" {
                units.push(unit);
            }
        }
        // Each `disable` reloads systemd, which can take seconds, so do it before the outage.
        if !units.is_empty() {
            systemd::systemctl(&[&["disable", "--quiet"], units.as_slice()].concat())?;
        }
        // The daemon is first: it stops PostgreSQL cleanly while it still renews the lease.
        for unit in units {
            systemd::systemctl(&["stop", "--quiet", unit])?;
        }
        adopt::finish()?;
    } else {
        let admin = plan.state_dir.join(ADMIN_SOCKET);
        for socket in [&admin, &plan.guard_socket] {
            terminate(socket, timeout).await?;
        }
    }
    if plan.standing == Standing::NotAdopted && has_cluster_data(&plan.state_dir)? {
        plan.remove()?;
        return Err(refused(
            "the takeover has completed in the meantime; start clusterd",
        ));
    }
    Ok(())
}

/// Stops the process that listens on `socket`, and waits until it has exited.
async fn terminate(socket: &Path, timeout: Duration) -> Result<(), CliError> {
    let Ok(stream) = UnixStream::connect(socket) else {
        return Ok(());
    };
    let owner = getsockopt(&stream, PeerCredentials).map_err(CliError::unexpected)?;
    let (pid, shown) = (owner.pid(), socket.display());
    drop(stream);
    // It is 0 for a process in another namespace.
    if pid <= 1 {
        let text = format!("stop the process that listens on {shown}");
        return Err(CliError::new(ExitKind::Failed, text));
    }
    kill(Pid::from_raw(pid), Signal::SIGTERM).map_err(CliError::unexpected)?;
    let poll = async || {
        Ok(if cluster_host::process::is_alive(pid) {
            Progress::Stale
        } else {
            Progress::Done(())
        })
    };
    follow(Deadline::after(timeout), poll, |_| {
        format!("process {pid} of {shown} has not exited")
    })
    .await
}

/// Renames the member's files, so that no daemon or guard starts on this data directory again.
pub fn retire(plan: &Plan) -> Result<(), CliError> {
    let mut paths = vec![plan.config.clone()];
    if plan.has_units {
        paths
            .extend(["guard.env", "clusterctl.toml", UNFINISHED, JOIN_UNFINISHED].map(config_path));
    }
    for path in paths.iter().filter(|path| path.symlink_metadata().is_ok()) {
        files::move_aside(path)?;
    }
    if plan.state_dir.exists() && files::move_aside(&plan.state_dir).is_err() {
        // A mount point cannot be renamed.
        let is_left = |path: &&std::path::PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            !name.contains(".unused") && name != "lost+found"
        };
        for path in files::list(&plan.state_dir)?.iter().filter(is_left) {
            files::move_aside(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_primary_of_a_dissolved_cluster_leaves_as_a_primary() {
        let status = v1::Status {
            pause: Some(v1::PauseStatus {
                last_primary: "a".to_owned(),
                ..v1::PauseStatus::default()
            }),
            ..v1::Status::default()
        };
        assert_eq!(judge(&status, "a", false), Ok(Standing::LastPrimary));
        assert_eq!(judge(&status, "b", true), Ok(Standing::Standby));
        assert!(judge(&status, "a", true).is_err());
        assert!(judge(&status, "b", false).is_err());
    }
}
