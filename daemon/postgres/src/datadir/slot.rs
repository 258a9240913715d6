//! Where the directories of an in-place restore or an upgrade, and copies of diverged data, are kept.

use std::path::{Path, PathBuf};

use cluster_core::features::restore::state::tablespace::{tablespace_of, work_dir};

use super::tree::{is_fixed, with_suffix};

/// Name suffix of the pre-restore directories, which are kept until the restore is confirmed.
pub(crate) const PRE_RESTORE_SUFFIX: &str = "aside";

/// A location next to a directory in use, or inside it if the directory cannot be renamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataDirSlot {
    /// The pre-restore contents.
    PreRestore,
    /// The restored copy, before it is activated.
    Restored,
    /// Contents that are being deleted.
    Trash,
    /// The start of the name of each copy of diverged data.
    Diverged,
    /// The data of a new major version, before it is activated.
    Upgraded,
    /// The file from which a standby builds that data.
    Package,
    /// The scratch database with which an upgrade is checked.
    Rehearsal,
    /// The temporary copies of verifications, drills and sandboxes.
    Copies,
    /// The WAL segments that neither the archive nor the primary has.
    Unarchived,
}

impl DataDirSlot {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            DataDirSlot::PreRestore => PRE_RESTORE_SUFFIX,
            DataDirSlot::Restored => "restored",
            DataDirSlot::Trash => "doomed",
            DataDirSlot::Diverged => "diverged",
            DataDirSlot::Upgraded => "upgraded",
            DataDirSlot::Package => "package",
            DataDirSlot::Rehearsal => "rehearsal",
            DataDirSlot::Copies => "copies",
            DataDirSlot::Unarchived => "unarchived",
        }
    }

    /// The directory for which [`DataDirSlot::path_for`] returns `path`.
    pub(super) fn origin_of(self, path: &Path) -> Option<PathBuf> {
        match tablespace_of(path, self.as_str()) {
            Some(parent) => Some(parent.to_owned()),
            None => (path.extension()? == self.as_str()).then(|| path.with_extension("")),
        }
    }

    pub(crate) fn path_for(self, current: &Path) -> PathBuf {
        let suffix = self.as_str();
        if is_fixed(current) {
            return work_dir(current, suffix);
        }
        with_suffix(current, &format!(".{suffix}"))
    }
}
