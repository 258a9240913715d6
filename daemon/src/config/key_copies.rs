//! Copies of the backup keys and credentials that only root can read. The programs that need them
//! run as PostgreSQL's user.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cluster_host::atomic_file::{self, Options};
use cluster_host::shared_secrets::digest;
use cluster_host::{Secret, files};
use clusterd_guard::links;

use super::Config;

const DIRECTORY: &str = "key-copies";

/// The content of each copy, by its path.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyCopies(BTreeMap<PathBuf, Secret>);

impl KeyCopies {
    /// Returns where the copy of `path` will be, if it belongs to root.
    pub fn add(&mut self, state_dir: &Path, path: &Path) -> io::Result<Option<PathBuf>> {
        let is_roots = fs::metadata(path).is_ok_and(|file| file.uid() == 0);
        if !is_roots || !nix::unistd::Uid::effective().is_root() {
            return Ok(None);
        }
        // With a link, another user could choose which of root's files is copied.
        let text =
            cluster_host::text::read_from(links::open(path, OpenOptions::new().read(true), None)?)?;
        let copy = state_dir
            .join(DIRECTORY)
            .join(&digest(&path.to_string_lossy())[..16]);
        self.0.insert(copy.clone(), Secret::new(text));
        Ok(Some(copy))
    }

    fn write(&self, directory: &Path) -> io::Result<()> {
        for old in files::if_exists(files::list(directory))?.unwrap_or_default() {
            if !self.0.contains_key(&old) {
                fs::remove_file(old)?;
            }
        }
        for (path, text) in &self.0 {
            if fs::read_to_string(path).ok().as_deref() != Some(text.expose()) {
                links::create_directory(directory, 0o700, None)?;
                atomic_file::replace(path, text.expose().as_bytes(), Options::private())?;
            }
        }
        Ok(())
    }
}

impl Config {
    /// Updates the secrets in the state directory. Call this after dropping privileges. A full
    /// volume must not prevent a start, so a failure is only logged.
    pub fn store_secrets(&self) {
        let copied = self.key_copies.write(&self.state_dir.join(DIRECTORY));
        if let Err(error) = copied.and(self.shared.forget_obsolete()) {
            tracing::warn!(%error, "could not update the secrets in the state directory");
        }
    }
}
