//! The arguments of `clusterd-backup rebuild` for a restore that replaces a member's data
//! directory.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Args;
use cluster_backup::restore::Plan;
use cluster_backup::unpack::tablespaces;
use cluster_backup::unpack::tablespaces::MemberLayout;
use cluster_core::features::restore::state::tablespace::{is_ignorable, parse_mapping};
use cluster_host::files;

/// With these arguments, tablespaces are restored to their original locations. Otherwise they go
/// below `--into`.
#[derive(Args)]
pub struct MemberFlags {
    /// Name the member's data directory that the restore will replace. Its tablespace files are
    /// left in place.
    #[arg(long, value_name = "DIR", requires = "within")]
    pub replaces: Option<PathBuf>,
    /// Stage each tablespace in a subdirectory with this label until the member switches to the
    /// restore.
    #[arg(long, value_name = "WORD", requires = "replaces")]
    within: Option<String>,
    /// Restore a tablespace to another directory.
    #[arg(long, value_name = "THEIRS=OURS", value_parser = parse_mapping, requires = "replaces")]
    tablespace_mapping: Vec<(PathBuf, PathBuf)>,
    /// Copy matching blocks from this data directory instead of fetching them. It is only read.
    #[arg(long, value_name = "DIR")]
    donor: Option<PathBuf>,
    /// Plan as if the relation files of --replaces had been moved to the destination.
    #[arg(long, requires_all = ["replaces", "dry_run"])]
    in_place: bool,
}

impl MemberFlags {
    /// The donor, if it exists.
    pub fn donor(&self, into: &Path) -> Option<&Path> {
        self.donor
            .as_deref()
            .filter(|dir| *dir != into && dir.is_dir())
    }

    fn given_up(&self) -> Option<&Path> {
        self.replaces.as_deref().filter(|_| self.in_place)
    }

    /// The directories whose space the restore takes over.
    pub fn reclaimable(&self) -> Result<Vec<PathBuf>> {
        let Some(data) = self.given_up() else {
            return Ok(Vec::new());
        };
        let mut dirs = vec![data.join("base"), data.join("pg_wal")];
        for home in tablespaces::linked(data)?.into_values() {
            let names = files::names(&home)?
                .into_iter()
                .filter(|name| !is_ignorable(name));
            dirs.extend(names.map(|name| home.join(name)));
        }
        Ok(dirs)
    }

    /// Replay cannot create a tablespace here, which must be known before the data is given up.
    pub fn require_tablespaces_in(&self, plan: &Plan) -> Result<()> {
        let linked = self.given_up().map(tablespaces::linked).transpose()?;
        for (oid, home) in linked.unwrap_or_default() {
            ensure!(
                plan.tablespaces.contains_key(&oid),
                "backup {} lacks the tablespace at {}; take a new backup",
                plan.route.backup.id,
                home.display()
            );
        }
        Ok(())
    }

    /// The member's tablespace layout, or `None` for a standalone restore.
    pub fn tablespace_layout(&self) -> Option<MemberLayout> {
        Some(MemberLayout {
            label: self.within.clone()?,
            map: self.tablespace_mapping.clone(),
            replaces: self.replaces.clone()?,
        })
    }

    /// Whether the data directory to be replaced has tablespaces, which recovery must not write
    /// into.
    pub fn has_live_tablespaces(&self, into: &Path) -> bool {
        let replaced = self.replaces.as_deref().filter(|dir| *dir != into);
        let replaced = self.donor(into).or(replaced);
        replaced.is_some_and(|dir| !tablespaces::linked(dir).is_ok_and(|found| found.is_empty()))
    }

    /// Whether only reading the WAL can show that recovery leaves those tablespaces alone. A sandbox
    /// replaces nothing, and so does not know them.
    pub fn needs_wal_check(&self, into: &Path) -> bool {
        (self.replaces.is_none() || self.has_live_tablespaces(into))
            && !crate::commands::confined::is_enforced()
    }

    /// Creates the directory of a tablespace that is newer than the backup, after recovery failed
    /// for lack of it. This is allowed only on a host without a data directory, where it cannot
    /// belong to another server.
    pub fn may_create(&self, into: &Path, location: PathBuf) -> Option<PathBuf> {
        if self.replaces.as_deref() != Some(into)
            || tablespaces::location_problem(&location).is_some()
        {
            return None;
        }
        std::fs::create_dir_all(&location).ok()?;
        Some(location)
    }
}
