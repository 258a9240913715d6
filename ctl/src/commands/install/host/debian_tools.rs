//! What `pg_lsclusters` and `/var/log/postgresql` show of a member, and of a former one.
//!
//! A new member is not registered with postgresql-common, because `pg_dropcluster` and a purge of
//! the server's package would then delete its data.

use std::path::{Path, PathBuf};

use cluster_host::installation;
use clusterd_guard::links;

use super::config::{Effective, PostgresTable};
use super::postgres::is_same;
use super::server::Server;
use super::{Host, files, process, refused};
use crate::exit::CliError;

const CLUSTERS: &str = "/etc/postgresql";
const LOGS: &str = "/var/log/postgresql";
/// The file in `state_dir` that receives the server's stderr. It must match clusterd's.
pub const STDERR_FILE: &str = "postgres/postgresql.log";

const DROP_IN: &str = "conf.d/zz-matriarch.conf";
const DROP_IN_TEXT: &str = "\
# Matriarch runs this server, and reads no file in this directory: see `clusterctl settings show`.
# Without a PID file, pg_lsclusters looks for the server's socket.
external_pid_file = ''
";
const DISABLED: &str = "\
# Matriarch runs this server: see `clusterctl status`. `clusterctl unmanage` gives it back. To do
# that by hand, also remove conf.d/zz-matriarch.conf and the link in /var/log/postgresql.
disabled
";

/// The server works without any of this, so a failure does not end the command.
fn warn(outcome: Result<(), CliError>) {
    if let Err(error) = outcome {
        let cause = error.message;
        eprintln!("clusterctl: warning: Debian's tools may not show this server: {cause}");
    }
}

/// Links Debian's log file to the member's log. An adopted cluster is also shown as online, and
/// `pg_ctlcluster` refuses to start or promote it.
pub(super) fn show_member(host: &Host, config: &Effective) {
    if let Some(postgres) = &config.postgres {
        warn(try_show_member(host, postgres, &config.state_dir));
    }
}

fn try_show_member(
    host: &Host,
    postgres: &PostgresTable,
    state_dir: &Path,
) -> Result<(), CliError> {
    let major = installation::major_in(&postgres.bin_dir);
    let mut log = major.map(|major| {
        let other = Path::new(CLUSTERS).join(format!("{major}/main/postgresql.conf"));
        log_file(major, if other.exists() { "matriarch" } else { "main" })
    });
    for server in Server::debian_clusters()? {
        if let Some(debian) = &server.debian
            && is_same(&server.data_dir, &postgres.data_dir)
        {
            host.write(&debian.config_dir.join("start.conf"), DISABLED)?;
            host.write(&debian.config_dir.join(DROP_IN), DROP_IN_TEXT)?;
            log = Some(log_file(server.major, &debian.name));
        }
    }
    let is_needed = Path::new(LOGS).is_dir() && log_links(state_dir)?.is_empty();
    let Some(log) = log.filter(|_| is_needed) else {
        return Ok(());
    };
    let target = state_dir.join(STDERR_FILE);
    let what = format!("link {} to {}", log.display(), target.display());
    host.step(&what, || {
        if log.symlink_metadata().is_ok() {
            files::move_aside(&log)?;
        }
        links::pin(&log)
            .and_then(|link| std::os::unix::fs::symlink(&target, link.path()))
            .map_err(|cause| files::error("create", &log, cause))
    })
}

fn log_file(major: u32, cluster: &str) -> PathBuf {
    Path::new(LOGS).join(format!("postgresql-{major}-{cluster}.log"))
}

fn log_links(state_dir: &Path) -> Result<Vec<PathBuf>, CliError> {
    let (mut found, target) = (files::list(Path::new(LOGS))?, state_dir.join(STDERR_FILE));
    found.retain(|path| path.read_link().is_ok_and(|it| it == target));
    Ok(found)
}

/// Undoes `show_member`. A cluster in `standalone`, which another unit than Debian's will run, is
/// still found by its socket.
pub fn release(state_dir: &Path, standalone: Option<&Path>) -> Result<(), CliError> {
    let mut ours = log_links(state_dir)?;
    for server in Server::debian_clusters()? {
        let Some(debian) = &server.debian else {
            continue;
        };
        let start = debian.config_dir.join("start.conf");
        if files::read(&start)?.as_deref() == Some(DISABLED) {
            files::write(&start, "manual\n", 0o644)?;
        }
        if !standalone.is_some_and(|it| is_same(it, &server.data_dir)) {
            ours.extend(Some(debian.config_dir.join(DROP_IN)).filter(|it| it.exists()));
        }
    }
    for path in ours {
        let removed = links::pin(&path).and_then(|it| std::fs::remove_file(it.path()));
        removed.map_err(|cause| files::error("remove", &path, cause))?;
    }
    Ok(())
}

/// Lists the running `server` as the cluster `standalone`, if it has Debian's binaries and is not
/// listed yet. Only `unit` starts it at boot.
pub fn register(server: &Server, bin_dir: &Path, unit: &str) {
    let is_packaged = is_same(bin_dir, &installation::debian_bin_dir(server.major));
    if is_packaged && server.debian.is_none() && Path::new(CLUSTERS).is_dir() {
        warn(try_register(server, unit));
    }
}

fn try_register(server: &Server, unit: &str) -> Result<(), CliError> {
    let directory = Path::new(CLUSTERS).join(format!("{}/standalone", server.major));
    let (file, data) = (
        directory.join("postgresql.conf"),
        server.data_dir.to_string_lossy(),
    );
    if file.symlink_metadata().is_ok() {
        return Err(refused(format!(
            "{} belongs to another cluster",
            file.display()
        )));
    }
    if data.contains(['\'', '\\', '\n']) {
        return Err(refused(format!("they cannot include a file in {data:?}")));
    }
    let start = format!("# {unit} starts this server.\nmanual\n");
    files::write(&directory.join("start.conf"), &start, 0o644)?;
    // Most users cannot read the included file, and their `psql` needs the port.
    let port = server.port().unwrap_or(5432);
    let text = format!(
        "# {unit} does not read this file. Edit the included one.\n\
         data_directory = '{data}'\nhba_file = '{data}/pg_hba.conf'\n\
         ident_file = '{data}/pg_ident.conf'\nport = {port}\n\
         unix_socket_directories = '/var/run/postgresql'\ninclude '{data}/postgresql.conf'\n"
    );
    files::write(&file, &text, 0o644)?;
    let note = format!("This server logs to the journal: journalctl -u {unit}");
    let mut shell = process::command_as(&server.owner()?, "sh")?;
    shell.args(["-c", "umask 027; echo \"$1\" >>\"$2\"", "sh", &note]);
    process::run(shell.arg(log_file(server.major, "standalone"))).map(drop)
}
