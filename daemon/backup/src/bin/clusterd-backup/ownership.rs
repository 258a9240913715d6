//! Gives a directory repository that root starts to PostgreSQL's user. Its files are private to
//! their owner, so no member could read them otherwise.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, chown};
use std::path::Path;

use anyhow::{Context as _, Result};
use clap::Args;
use cluster_backup::local::dirs::is_content;
use cluster_backup::local::owner::{PathOwner, as_owner_of};
use cluster_backup::local::pinned::Pinned;
use cluster_host::shell::quote;
use cluster_host::user::Owner;

const DEFAULT_OWNER: &str = "postgres";
/// A setgid directory shares its files with its group.
const SETGID: u32 = 0o2000;

#[derive(Args)]
pub struct OwnerArgs {
    /// When run as root, give a new or empty directory to this user (default: postgres).
    #[arg(long, value_name = "USER")]
    owner: Option<String>,
}

impl OwnerArgs {
    /// Prepares `location` for a write. Root then writes there as the directory's owner.
    pub fn prepare(&self, location: &str) -> Result<()> {
        if !location.starts_with('/') || !rustix::process::geteuid().is_root() {
            return Ok(());
        }
        let name = self.owner.as_deref().unwrap_or(DEFAULT_OWNER);
        let owner = match Owner::look_up(name) {
            // This is not a database host.
            Err(_) if self.owner.is_none() => return Ok(()),
            found => found?,
        };
        let given = give(Path::new(location), owner);
        if !given.with_context(|| format!("could not prepare {location}"))? {
            eprintln!(
                "clusterd-backup: warning: {location} belongs to root. Before members use it, run \
                 `chown -R {name}: {}`, and let {name} enter its parent directories",
                quote(location)
            );
        }
        Ok(())
    }
}

/// Returns false if the directory remains root's alone.
fn give(root: &Path, owner: Owner) -> std::io::Result<bool> {
    if !root.exists() {
        let parents = || {
            DirBuilder::new()
                .recursive(true)
                .mode(0o755)
                .create(root.parent().unwrap_or(root))
        };
        let created = as_owner_of(root, parents);
        // Below another user's directory, `Pinned` creates whatever is still missing.
        if PathOwner::of(root)?.is_none() {
            created.and_then(|()| DirBuilder::new().mode(0o700).create(root))?;
        }
    }
    let pinned = Pinned::open(root, true)?;
    let path = pinned.as_ref().map_or(root, Pinned::path);
    let before = fs::metadata(path)?;
    if before.uid() != 0 || before.mode() & SETGID != 0 || !owner.is_other_user {
        return Ok(true);
    }
    if fs::read_dir(path)?.any(|entry| is_content(&entry)) || owner.chown(path).is_err() {
        return Ok(false);
    }
    let is_reachable = as_owner_of(root, || fs::read_dir(root).map(drop)).is_ok();
    if !is_reachable {
        chown(path, Some(0), Some(before.gid()))?;
    }
    Ok(is_reachable)
}
