//! Keeps the guard's arguments in step with the configuration.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_host::atomic_file::{self, Options};
use cluster_host::{config_files, files, guard_env, process};
use clusterd_guard::protocol::Hello;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use toml::Table;

use crate::config::Config;
use crate::config::file::ConfigFile;

const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Updates the environment file of the guard's unit. The configuration is not validated, because
/// that needs the daemon's secrets and reads files of PostgreSQL's user.
///
/// # Errors
/// A file cannot be read or written, or another user than root could have changed it.
pub fn write_environment(config: &Path, target: &Path) -> anyhow::Result<()> {
    let (drop_ins, mut merged) = (config_files::directory(config), Table::new());
    if drop_ins.exists() {
        require_root_only(&drop_ins)?;
    }
    for path in config_files::list(config)? {
        require_root_only(&path)?;
        // The parser's error quotes the line, which may contain a secret.
        let table = toml::from_str::<Table>(&cluster_host::text::read(&path)?).ok();
        let table = table.with_context(|| format!("{} is not valid TOML", path.display()))?;
        config_files::merge(&mut merged, table);
    }
    let of_postgres = |key: &str| merged.get("postgres")?.get(key)?.as_str();
    let data_dir = Path::new(of_postgres("data_dir").context("postgres.data_dir is not set")?);
    let state_dir = merged.get("state_dir").and_then(toml::Value::as_str);
    let state_dir = state_dir.map_or_else(|| ConfigFile::default().state_dir, PathBuf::from);
    for path in [data_dir, state_dir.as_path()] {
        let is_valid = path.is_absolute() && !path.to_string_lossy().contains(char::is_control);
        ensure!(is_valid, "{path:?} is not an absolute path on one line");
    }
    let user = of_postgres("os_user").unwrap_or("postgres");
    clusterd_guard::privileges::Account::by_name(user)?;

    let target =
        files::if_exists(target.canonicalize())?.map_or_else(|| std::path::absolute(target), Ok)?;
    require_root_only(target.parent().unwrap_or(&target))?;
    let old = files::if_exists(files::read_lossy(&target))?.unwrap_or_default();
    let new = guard_env::update(&old, data_dir, &state_dir, user);
    if new != old {
        let mode = target.metadata().map_or(0o644, |it| it.mode() & 0o777);
        let options = Options {
            mode,
            ..Options::among_other_files()
        };
        atomic_file::replace(&target, new.as_bytes(), options)?;
    }
    Ok(())
}

/// The guard is root, so no other user may choose its arguments.
fn require_root_only(path: &Path) -> anyhow::Result<()> {
    let real = path
        .canonicalize()
        .with_context(|| format!("could not read {}", path.display()))?;
    let given = std::path::absolute(path)?;
    for part in real.ancestors().chain(given.ancestors()) {
        let found = part.metadata()?;
        let others = if found.gid() == 0 { 0o002 } else { 0o022 };
        ensure!(
            found.uid() == 0 && found.mode() & others == 0,
            "users other than root can change {}",
            part.display()
        );
    }
    Ok(())
}

/// Stops a guard that runs no server and was started for another data directory. Returns whether
/// it has exited. Its unit, or else the caller, starts the next one.
pub(super) async fn stop_if_outdated(config: &Config, hello: &Hello) -> bool {
    let line = files::read_lossy(Path::new(&format!("/proc/{}/cmdline", hello.pid)));
    let line = line.unwrap_or_default();
    let (Some(postgres), Some(old)) = (&config.postgres, argument(&line, "--data-dir")) else {
        return false;
    };
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    // The process ID comes from the socket, so the process must be the one that was given the socket.
    let is_ours = argument(&line, "--socket") == Some(config.guard.socket.as_path());
    if !is_ours || hello.status.set.is_some() || real(old) == real(&postgres.data_dir) {
        return false;
    }
    tracing::info!(old = %old.display(), "restarting the guard for the new data directory");
    let exited = async {
        while process::is_alive(hello.pid) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    kill(Pid::from_raw(hello.pid), Signal::SIGTERM).is_ok()
        && tokio::time::timeout(EXIT_TIMEOUT, exited).await.is_ok()
}

fn argument<'a>(command_line: &'a str, flag: &str) -> Option<&'a Path> {
    let mut words = command_line.split('\0').skip_while(|word| *word != flag);
    words.nth(1).map(Path::new)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_configuration_that_others_can_change_does_not_reach_the_guard() {
        let directory = tempfile::tempdir().unwrap();
        let [config, target] = ["clusterd.toml", "guard.env"].map(|it| directory.path().join(it));
        std::fs::write(&config, "[postgres]\ndata_dir = '/srv/data'\n").unwrap();
        std::fs::set_permissions(&config, std::fs::Permissions::from_mode(0o666)).unwrap();
        let error = write_environment(&config, &target).unwrap_err().to_string();
        assert!(
            error.contains("other than root") && error.ends_with("clusterd.toml"),
            "{error}"
        );
        assert!(!target.exists());
    }
}
