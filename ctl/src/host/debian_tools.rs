//! What `pg_lsclusters` and `/var/log/postgresql` show of a member, and of a former one.
//!
//! A member is not registered with postgresql-common, because `pg_dropcluster` and a purge of
//! the server's package would then delete its data.

use std::path::{Path, PathBuf};

use cluster_host::{debian, installation};
use clusterd_guard::links;
use serde::{Deserialize, Serialize};

use super::config::{Effective, PostgresTable};
use super::postgres::is_same;
use super::server::Server;
use super::{Host, files, process, refused};
use crate::exit::CliError;

const CLUSTERS: &str = "/etc/postgresql";
const LOGS: &str = "/var/log/postgresql";
/// The file in `state_dir` that receives the server's stderr. It must match clusterd's.
pub const STDERR_FILE: &str = "postgres/postgresql.log";

/// Release 0.4.0 kept an adopted cluster registered, and cleared its `external_pid_file` here.
const DROP_IN: &str = "conf.d/zz-matriarch.conf";

/// The server works without any of this, so a failure does not end the command.
fn warn(outcome: Result<(), CliError>) {
    if let Err(error) = outcome {
        let cause = error.message;
        eprintln!("clusterctl: warning: Debian's tools may not show this server: {cause}");
    }
}

/// Unregisters the clusters in the member's data directory, and links Debian's log file to the
/// member's log. A takeover must be complete, because its rollback needs the cluster.
pub(super) fn claim(host: &Host, config: &Effective) -> Result<(), CliError> {
    let Some(postgres) = &config.postgres else {
        return Ok(());
    };
    for server in Server::debian_clusters()? {
        if let Some(cluster) = &server.debian
            && is_same(&server.data_dir, &postgres.data_dir)
        {
            let directory = &cluster.config_dir;
            let what = format!("unregister Debian's cluster in {}", directory.display());
            host.step(&what, || {
                debian::unregister(directory).map_err(|cause| {
                    files::error("rename", &directory.join(debian::REGISTERED), cause)
                })
            })?;
        }
    }
    warn(link_log(host, postgres, &config.state_dir));
    Ok(())
}

fn link_log(host: &Host, postgres: &PostgresTable, state_dir: &Path) -> Result<(), CliError> {
    let major = installation::major_in(&postgres.bin_dir);
    let mut log = major.map(|major| {
        let other = Path::new(CLUSTERS).join(format!("{major}/main/postgresql.conf"));
        log_file(major, if other.exists() { "matriarch" } else { "main" })
    });
    for server in Server::adopted_clusters(&postgres.data_dir)? {
        if let Some(cluster) = &server.debian {
            log = Some(log_file(server.major, &cluster.name));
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

/// Removes the links to the member's log.
pub fn unlink_log(state_dir: &Path) -> Result<(), CliError> {
    log_links(state_dir)?
        .iter()
        .try_for_each(|path| remove(path))
}

fn remove(path: &Path) -> Result<(), CliError> {
    let removed = links::pin(path).and_then(|it| std::fs::remove_file(it.path()));
    removed.map_err(|cause| files::error("remove", path, cause))
}

/// A cluster that the adoption unregistered.
#[derive(Debug, Deserialize, Serialize)]
pub struct Adopted {
    /// The directory of its configuration files.
    pub config_dir: PathBuf,
    /// Whether its configuration applies to the data directory again.
    pub is_resumed: bool,
}

impl Adopted {
    /// Registers the cluster again or gives it up, unless that has been done.
    pub fn release(&self) -> Result<(), CliError> {
        let directory = &self.config_dir;
        let (hidden, file) = (
            directory.join(debian::ADOPTED),
            directory.join(debian::REGISTERED),
        );
        if hidden.symlink_metadata().is_err() {
            return Ok(());
        }
        if !self.is_resumed {
            return files::move_aside(&hidden);
        }
        files::write(&directory.join("start.conf"), "manual\n", 0o644)?;
        if directory.join(DROP_IN).exists() {
            remove(&directory.join(DROP_IN))?;
        }
        if file.symlink_metadata().is_ok() {
            files::move_aside(&file)?;
        }
        std::fs::rename(&hidden, &file)
            .and_then(|()| cluster_host::files::sync(directory))
            .map_err(|cause| files::error("rename", &hidden, cause))
    }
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
