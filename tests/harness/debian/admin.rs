//! What an administrator does on installed hosts, for the campaigns.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::{Machine, PACKAGE};
use crate::clients::sql::SWITCH_WAL;
use crate::programs::target_folder;
use crate::wait_until;

/// A shell pattern. Debian's wrappers in `PATH` would start Perl for every query.
pub const BIN: &str = "/usr/lib/postgresql/*/bin";
/// Runs the command after it as the user `postgres`.
pub const AS_POSTGRES: &str = "setpriv --reuid postgres --regid postgres --init-groups";
const COPY: &str = "/var/lib/postgresql/copy";
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The command that installs Matriarch and PostgreSQL.
pub fn install_package() -> String {
    format!(
        "DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends postgresql {PACKAGE}"
    )
}

/// Runs `clusterctl` as root.
pub fn ctl(host: &Machine, arguments: &str) -> Result<String> {
    host.sh(&format!("timeout 180 clusterctl --yes {arguments}"))
}

/// Makes `host` the member `name` of the cluster of `inviter`.
pub fn join(host: &Machine, name: &str, inviter: &Machine) -> Result<()> {
    join_with(host, name, inviter, "")
}

/// Like [`join`], with more options.
pub fn join_with(host: &Machine, name: &str, inviter: &Machine, options: &str) -> Result<()> {
    let (invitation, address) = (ctl(inviter, "invite")?, host.address());
    let string = invitation.trim();
    let join = format!("join {string} --name {name} --address {address} --timeout 2min {options}");
    ctl(host, &join).map(drop)
}

/// Runs a psql script on a host.
pub fn psql(host: &Machine, connection: &str, script: &str) -> Result<String> {
    let output = host.sh(&format!(
        "timeout 30 {AS_POSTGRES} env -u HOME {BIN}/psql -XAtqw -v ON_ERROR_STOP=1 '{connection}' <<'SQL'\n{script}\nSQL"
    ))?;
    Ok(output.trim().to_owned())
}

/// Completes the current WAL segment, and waits until the primary has archived it.
pub fn archive_wal(primary: &Machine) -> Result<()> {
    let segment = psql(primary, "dbname=postgres", SWITCH_WAL)?;
    let waiting = format!(
        "SELECT name FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready' AND name <= '{segment}.ready';"
    );
    wait_until(
        "no WAL waits for archiving",
        ARCHIVE_TIMEOUT,
        || match psql(primary, "dbname=postgres", &waiting) {
            Ok(names) if names.is_empty() => Ok(()),
            Ok(names) => Err(names),
            Err(error) => Err(format!("{error:#}")),
        },
    )
}

/// Restores the latest archived commit on `host`, and passes the copy's connection string to `read`.
pub fn read_restored<T>(
    host: &Machine,
    options: &str,
    read: impl FnOnce(&str) -> Result<T>,
) -> Result<T> {
    read_restored_with(host, BIN, options, read)
}

/// Like [`read_restored`], with the PostgreSQL in the directory `bin`.
pub fn read_restored_with<T>(
    host: &Machine,
    bin: &str,
    options: &str,
    read: impl FnOnce(&str) -> Result<T>,
) -> Result<T> {
    let restored = host.sh(&format!(
        "timeout 120 {AS_POSTGRES} clusterd-backup restore {options} --into {COPY} --latest \
         --start --bin-dir {bin}"
    ));
    let contents = restored.and_then(|_| read(&format!("host={COPY}")));
    // After a failed restore there may be no server to stop.
    host.sh(&format!(
        "{AS_POSTGRES} {bin}/pg_ctl -D {COPY} -m immediate stop || true; rm -rf {COPY}"
    ))?;
    contents
}

/// Saves each host's view of its cluster and its logs, and says where.
pub fn keep_evidence(campaign: &str, step: usize, hosts: &[Machine]) -> String {
    let name = format!("test-logs/{campaign}-{}/step-{step}", std::process::id());
    let folder = target_folder().join(name);
    match hosts.iter().try_for_each(|host| save_logs(host, &folder)) {
        Ok(()) => format!("the status and logs are in {}", folder.display()),
        Err(error) => format!("could not keep the logs: {error:#}"),
    }
}

fn save_logs(host: &Machine, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    let path = |file: &str| folder.join(format!("{}.{file}", host.name()));
    for (file, arguments) in [
        ("status.txt", "status --verbose"),
        ("status.json", "status -o json"),
        ("history.txt", "history"),
        ("postgres.log", "logs --lines 2000"),
    ] {
        let text = ctl(host, arguments).unwrap_or_else(|error| format!("{error:#}"));
        fs::write(path(file), text)?;
    }
    Ok(fs::write(path("journal"), host.journal(10_000))?)
}
