//! The temporary copies in a scratch directory: their names, disk space and removal.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_backup::local::owner::PathOwner;
use cluster_host::files;
use cluster_host::pid_file::PidFile;
use cluster_host::process::runs_in;

use crate::recovery;

const PREFIX: &str = "verify-";

pub fn create(scratch: &Path) -> Result<()> {
    let path = scratch.display();
    ensure!(
        scratch.is_absolute(),
        "--scratch {path} must be an absolute path"
    );
    ensure!(
        PathOwner::of(scratch)?.is_none(),
        "PostgreSQL cannot run as root: run this command as the user that owns {path}"
    );
    std::fs::create_dir_all(scratch).with_context(|| format!("could not create {path}"))
}

/// The data directory of this process's copy.
pub fn copy_in(scratch: &Path) -> PathBuf {
    scratch.join(format!("{PREFIX}{:08x}", std::process::id()))
}

/// Stops the server of a copy and removes the copy.
pub async fn clear(bin_dir: &Path, copy: &Path) -> Result<()> {
    recovery::stop(bin_dir, copy, "immediate").await?;
    remove(copy).await
}

/// Stops and removes the copies of processes that were killed.
pub async fn clear_leftovers(bin_dir: &Path, scratch: &Path) -> Result<()> {
    for copy in
        files::list(scratch).with_context(|| format!("could not read {}", scratch.display()))?
    {
        let name = copy.file_name().unwrap_or_default().to_string_lossy();
        if !name.starts_with(PREFIX) {
            continue;
        }
        if has_server(&copy) {
            recovery::stop(bin_dir, &copy, "immediate").await?;
        }
        remove(&copy).await?;
    }
    Ok(())
}

/// After a reboot, the PID in `postmaster.pid` may belong to another server. A postmaster's working
/// directory is its data directory.
fn has_server(copy: &Path) -> bool {
    let file = PidFile::read(copy).ok().flatten();
    file.is_some_and(|file| runs_in(file.pid, copy).unwrap_or(false))
}

async fn remove(copy: &Path) -> Result<()> {
    /// A killed process may keep writing briefly.
    const MAX_ATTEMPTS: u32 = 50;
    let mut last = Ok(());
    for _ in 0..MAX_ATTEMPTS {
        last = match std::fs::remove_dir_all(copy) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            other => other,
        };
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    last.with_context(|| format!("could not remove the restored copy in {}", copy.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_leftover_with_a_reused_pid_is_removed_without_stopping_that_process() {
        let scratch = tempfile::tempdir().unwrap();
        let (copy, other) = (copy_in(scratch.path()), scratch.path().join("other"));
        std::fs::create_dir(&copy).unwrap();
        std::fs::create_dir(&other).unwrap();
        let pid = format!("{}\n", std::process::id());
        std::fs::write(copy.join("postmaster.pid"), pid).unwrap();
        // An attempt to run pg_ctl would fail.
        let bin_dir = scratch.path().join("missing");
        clear_leftovers(&bin_dir, scratch.path()).await.unwrap();
        assert!(!copy.exists() && other.exists());
    }
}
