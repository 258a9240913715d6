//! Operator actions, either through `clusterctl` or with PostgreSQL's own tools, bypassing the
//! daemon.

use std::process::Child;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cluster_tests::cluster::host::Host;
use cluster_tests::storm::{self, ExpectedOutcome};
use cluster_tests::{Cluster, Member, orphans, wait_until};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::Fault;

/// How long to wait for `clusterctl`. The operation may still complete afterwards.
const CTL_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a switchover is retried. It is refused while the standbys replay bulk work.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The file in the cluster's directory with the output of `clusterctl`.
const LOG: &str = "operator.log";

/// Number of settings changes per fault.
const CHANGES: usize = 8;
/// Settings that are never changed: the checks depend on `k`, and a slot without a consumer would
/// retain all WAL.
const EXCLUDED_SETTINGS: [&str; 2] = ["sync_standbys=", "slots."];

/// Runs an operation with `clusterctl`. The random `delay` seeds the choice of settings.
///
/// # Errors
/// The operation was rejected or timed out.
pub fn run_ctl(fault: Fault, cluster: &Cluster, target: usize, delay: Duration) -> Result<()> {
    if fault == Fault::Settings {
        return change_settings(cluster, delay);
    }
    let name = cluster.members[target].name.as_str();
    let arguments = match fault {
        Fault::Switchover => {
            let attempt = || {
                complete(cluster, &["switchover", "--yes"]).map_err(|error| format!("{error:#}"))
            };
            return wait_until("a switchover", CATCH_UP_TIMEOUT, attempt);
        }
        Fault::Restart => vec!["restart", name, "--yes"],
        _ => vec!["reinit", name, "--yes"],
    };
    complete(cluster, &arguments)
}

fn complete(cluster: &Cluster, arguments: &[&str]) -> Result<()> {
    let log = cluster.folder.join(LOG);
    let mut child = spawn_ctl(cluster, arguments)?;
    let ended = wait_until("clusterctl to exit", CTL_TIMEOUT, || {
        match child.try_wait() {
            Ok(Some(status)) => Ok(status),
            other => Err(format!("{other:?}")),
        }
    });
    match ended {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => bail!("{status}: {}", cluster_tests::cluster::logs::tail(&log, 3)),
        Err(error) => {
            child.kill().context("could not kill clusterctl")?;
            child.wait().context("could not wait for clusterctl")?;
            Err(error)
        }
    }
}

/// Starts `clusterctl` without waiting for it.
///
/// # Errors
/// It could not be started.
pub fn spawn_ctl(cluster: &Cluster, arguments: &[&str]) -> Result<Child> {
    let mut command = cluster.ctl_command(arguments)?;
    let output = cluster_tests::cluster::host::log_file(&cluster.folder.join(LOG))?;
    command.stdout(output.try_clone()?).stderr(output);
    orphans::spawn(&mut command).context("could not start clusterctl")
}

/// Replaces up to 450 lines of `pg_hba.conf` repeatedly, which makes Raft entries of many sizes.
/// Returns a word that only the last change contains.
///
/// # Errors
/// A change was rejected.
pub fn change_access_rules(cluster: &Cluster, rng: &mut StdRng) -> Result<String> {
    let mut role = String::new();
    for _ in 0..2 * CHANGES {
        role = format!("role_{:032x}", rng.random::<u128>());
        let line = |number| {
            format!("hba.{number}=host database_{number} {role} 192.0.2.0/24 scram-sha-256")
        };
        let lines: Vec<String> = (5000..=rng.random_range(5000..5450)).map(line).collect();
        let mut arguments = vec!["settings", "set", "--yes"];
        arguments.extend(lines.iter().map(String::as_str));
        complete(cluster, &arguments)?;
    }
    Ok(role)
}

/// Applies valid and invalid settings changes, and resets the valid ones.
///
/// # Errors
/// A valid change was rejected, or an invalid one accepted.
fn change_settings(cluster: &Cluster, delay: Duration) -> Result<()> {
    let members: Vec<String> = cluster
        .members
        .iter()
        .map(|member| member.name.clone())
        .collect();
    let mut rng = StdRng::seed_from_u64(delay.as_nanos().try_into().unwrap_or_default());
    let is_wanted = |change: &storm::Change| {
        let is_excluded =
            |setting: &String| EXCLUDED_SETTINGS.iter().any(|key| setting.starts_with(key));
        change.expected != ExpectedOutcome::Reverted && !change.assignments.iter().any(is_excluded)
    };
    let drawn = std::iter::from_fn(|| Some(storm::draw(&mut rng, &members)));
    for change in drawn.filter(is_wanted).take(CHANGES) {
        let (code, output) = storm::submit(cluster, &change)?;
        let is_expected = match change.expected {
            ExpectedOutcome::Rejected => code == storm::REFUSED,
            _ => code == 0,
        };
        if !is_expected {
            bail!("{change:?} exited with code {code}: {output}");
        }
        if change.expected == ExpectedOutcome::Accepted {
            let key =
                |setting: &String| format!("{}=", setting.split('=').next().unwrap_or_default());
            let assignments = change.assignments.iter().map(key).collect();
            storm::submit(
                cluster,
                &storm::Change {
                    assignments,
                    ..change
                },
            )?;
        }
    }
    Ok(())
}

/// Changes a member's PostgreSQL directly, bypassing the daemon.
///
/// # Errors
/// PostgreSQL is not running on the member.
pub fn by_hand(fault: Fault, cluster: &Cluster, target: usize) -> Result<()> {
    let setting = match fault {
        Fault::OverrideRule => "synchronous_standby_names",
        Fault::OverrideSource => "primary_conninfo",
        _ => return with_pg_ctl(fault, &cluster.members[target]),
    };
    cluster.sql(target, &format!("ALTER SYSTEM SET {setting} = ''"))?;
    cluster
        .sql(target, "SELECT pg_reload_conf()::text")
        .map(drop)
}

fn with_pg_ctl(fault: Fault, member: &Member) -> Result<()> {
    let verb = match fault {
        Fault::StartByHand => {
            member.kill_postmaster()?;
            "start"
        }
        _ => {
            member.postmaster_pid()?;
            "promote"
        }
    };
    pg_ctl(member, verb);
    Ok(())
}

/// Runs `pg_ctl` on a member, whatever its result.
pub fn pg_ctl(member: &Member, verb: &str) {
    let mut tool = member.host.command_as_postgres(std::path::Path::new("sh"));
    // Redirect the output, which a started server would otherwise keep open.
    tool.args(["-c", "exec \"$0\" \"$@\" >/dev/null 2>&1"]);
    tool.arg(member.bin.join("pg_ctl"));
    tool.args([verb, "-w", "-t", "5", "-D"])
        .arg(member.data_dir());
    // pg_ctl may fail: the guard can kill the server before or after the command takes effect.
    let _ = Host::run(tool);
}
