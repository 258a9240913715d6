//! The arguments of `clusterd-backup rebuild` for a restore that replaces a member's data
//! directory.

use std::path::{Path, PathBuf};

use clap::Args;
use cluster_backup::unpack::tablespaces;
use cluster_backup::unpack::tablespaces::MemberLayout;
use cluster_core::model::backup::tablespace::parse_mapping;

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
}

impl MemberFlags {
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
        replaced.is_some_and(|dir| !tablespaces::linked(dir).is_ok_and(|found| found.is_empty()))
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
