//! Where the directories of an in-place restore, and copies of diverged data, are kept.

use std::path::{Path, PathBuf};

use cluster_core::model::backup::tablespace::work_dir;

use super::tree::{is_mount_point, with_suffix};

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
}

impl DataDirSlot {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            DataDirSlot::PreRestore => PRE_RESTORE_SUFFIX,
            DataDirSlot::Restored => "restored",
            DataDirSlot::Trash => "doomed",
            DataDirSlot::Diverged => "diverged",
        }
    }

    pub(super) fn path_for(self, current: &Path) -> PathBuf {
        let suffix = self.as_str();
        if is_mount_point(current) {
            return work_dir(current, suffix);
        }
        with_suffix(current, &format!(".{suffix}"))
    }
}
