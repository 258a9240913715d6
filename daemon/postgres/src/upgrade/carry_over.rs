//! Gives the new data directory the operator's files, such as certificates and access rules.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use cluster_backup::local::mounts::resolve;
use cluster_core::features::restore::state::tablespace::is_ignorable;
use cluster_host::files::{self, if_exists};
use cluster_host::installation::VERSION_FILE;
use cluster_host::pid_file::PID_FILE;

use crate::conf::config_files::MANUAL_START_CONF;
use crate::{DataDir, Error};

/// Prefixes of the files that belong to the old server or its version.
const LEFT_BEHIND: &[&str] = &[
    "autoprewarm.blocks",
    "backup_label",
    "backup_manifest",
    "current_logfiles",
    "postgresql.auto.conf",
    "postgresql.conf",
    "postmaster.opts",
    PID_FILE,
    "tablespace_map",
    MANUAL_START_CONF,
    VERSION_FILE,
];
/// A larger file, such as a log or a dump, is linked, because clients wait meanwhile.
const MAX_COPIED_BYTES: u64 = 1 << 20;

impl DataDir {
    /// Copies everything that is not PostgreSQL's own into `new`, a directory that `initdb` created.
    pub(super) fn carry_over(&self, new: &Path) -> Result<(), Error> {
        let (old, wal) = (&self.options.data_dir, resolve(&self.join("pg_wal")));
        for name in files::names(old).map_err(Error::file("list", old))? {
            let (from, to) = (old.join(&name), new.join(&name));
            let is_left = is_ignorable(&name) || LEFT_BEHIND.iter().any(|it| name.starts_with(it));
            if !is_left && !to.is_dir() && resolve(&from) != wal {
                // A log file may be removed at any time.
                if_exists(self.replicate(&from, &to)).map_err(Error::file("copy", &from))?;
            }
        }
        Ok(())
    }

    fn replicate(&self, from: &Path, to: &Path) -> io::Result<()> {
        let found = from.symlink_metadata()?;
        files::remove_tree(to)?;
        if found.is_symlink() {
            symlink(fs::read_link(from)?, to)?;
        } else if found.is_dir() {
            fs::create_dir(to)?;
            self.owner.chown(to)?;
            for entry in fs::read_dir(from)? {
                let name = entry?.file_name();
                if_exists(self.replicate(&from.join(&name), &to.join(&name)))?;
            }
        } else if found.is_file()
            && (found.len() <= MAX_COPIED_BYTES || fs::hard_link(from, to).is_err())
        {
            fs::copy(from, to)?;
            self.owner.chown(to)?;
        }
        Ok(())
    }
}
