//! `--forget-cluster`: discards this host's cluster membership and leaves the PostgreSQL data
//! alone.
//!
//! The state directory is renamed, not deleted. Once every member has done this, they form a new
//! cluster from their existing data at the next start.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use cluster_postgres::UnmanagedServer;
use clusterd_guard::links;
use jiff::Timestamp;

use crate::config::Config;

/// Returns the path that the state directory would be renamed to. Changes nothing.
///
/// # Errors
/// A process of this member is still running, or the state directory does not exist.
pub fn renamed_state_dir(config: &Config) -> anyhow::Result<PathBuf> {
    let state = &config.state_dir;
    if !state.exists() {
        bail!(
            "state directory {} does not exist: nothing to forget",
            state.display()
        );
    }
    let running = running(config)?;
    if !running.is_empty() {
        bail!(
            "{}; stop the services first: systemctl stop clusterd clusterd-guard",
            running.join(" and ")
        );
    }
    let now = Timestamp::now().strftime("%Y-%m-%dT%H%M%SZ");
    let name = state.file_name().unwrap_or_default().to_string_lossy();
    Ok(state.with_file_name(format!("{name}.forgotten-{now}")))
}

/// Renames the state directory to `target`. Checks again that nothing is running, because the
/// operator may have taken a long time to confirm.
///
/// # Errors
/// A process of this member is running, or the directory cannot be renamed.
pub fn forget(config: &Config, target: &Path) -> anyhow::Result<()> {
    renamed_state_dir(config)?;
    let rename = || {
        let (from, to) = (links::pin(&config.state_dir)?, links::pin(target)?);
        std::fs::rename(from.path(), to.path())
    };
    rename().with_context(|| {
        let (from, to) = (config.state_dir.display(), target.display());
        format!(
            "could not rename {from} to {to} (if it is a mount point, move its contents instead)"
        )
    })
}

/// One message for each of this member's daemon, guard and PostgreSQL that is running.
fn running(config: &Config) -> anyhow::Result<Vec<&'static str>> {
    let mut found = Vec::new();
    let bound = std::net::TcpListener::bind(config.listen.grpc);
    if bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
        found.push("clusterd is running");
    }
    if UnixStream::connect(&config.guard.socket).is_ok() {
        found.push("clusterd-guard is running");
    }
    if let Some(postgres) = &config.postgres
        && UnmanagedServer::find(&postgres.data_dir)?.is_some()
    {
        found.push("PostgreSQL is running");
    }
    Ok(found)
}
