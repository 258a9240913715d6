//! The state directory: generated files, records that survive a restart, and the markers of
//! unfinished operations. Markers are kept here because those operations replace PGDATA.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster_host::files::if_exists;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::marker::Marker;
use crate::{Error, Owner, durable_file};

/// The directory for the files that the daemon keeps outside PGDATA.
#[derive(Clone)]
pub struct StateDir {
    path: Arc<Path>,
    pub(crate) owner: Owner,
}

impl StateDir {
    pub(crate) fn new(path: &Path, owner: Owner) -> Self {
        Self {
            path: path.into(),
            owner,
        }
    }

    /// The path of an entry.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Replaces a file durably.
    pub(crate) fn write(&self, name: &str, content: &[u8]) -> Result<(), Error> {
        durable_file::write(&self.join(name), content, self.owner)
    }

    /// Replaces a file without fsync.
    pub(crate) fn replace(&self, name: &str, content: &[u8]) -> Result<(), Error> {
        durable_file::replace(&self.join(name), content, self.owner)
    }

    /// The content of the JSON file `name` that holds `value`.
    pub(crate) fn encode(&self, name: &str, value: &impl Serialize) -> Result<Vec<u8>, Error> {
        let json = serde_json::to_vec_pretty(value).map_err(io::Error::from);
        json.map_err(Error::file("write", &self.join(name)))
    }

    /// The content of a file, if it exists.
    pub(crate) fn read(&self, name: &str) -> Result<Option<String>, Error> {
        durable_file::read(&self.join(name))
    }

    /// Reads a record, if it exists. A damaged one is an error.
    pub(crate) fn try_read_json<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, Error> {
        let parsed = self.read(name)?.map(|text| serde_json::from_str(&text));
        let parsed = parsed.transpose().map_err(io::Error::from);
        parsed.map_err(Error::file("read", &self.join(name)))
    }

    /// Whether an entry exists. Any error other than "not found" counts as present.
    pub(crate) fn may_have(&self, name: &str) -> bool {
        !matches!(if_exists(self.join(name).symlink_metadata()), Ok(None))
    }

    /// Reads a record that the daemon can rebuild. A missing or damaged one gives the default.
    pub(crate) fn read_json<T: DeserializeOwned + Default>(&self, name: &str) -> T {
        self.try_read_json(name).ok().flatten().unwrap_or_default()
    }

    /// Removes the markers of interrupted operations, once the directory they describe has been
    /// moved away.
    ///
    /// # Errors
    /// A marker could not be removed.
    pub fn clear_markers(&self) -> Result<(), Error> {
        Marker::ALL
            .into_iter()
            .try_for_each(|marker| self.clear_marker(marker))
    }

    /// Whether the operation was started and has not finished.
    pub fn has_marker(&self, marker: Marker) -> bool {
        self.may_have(marker.file())
    }

    /// Fails if an operation was interrupted.
    pub(crate) fn require_no_marker(&self) -> Result<(), Error> {
        let marker = self.any_marker();
        marker.map_or(Ok(()), |marker| Err(Error::Unfinished { marker }))
    }

    /// The first marker found.
    pub fn any_marker(&self) -> Option<Marker> {
        Marker::ALL
            .into_iter()
            .find(|marker| self.has_marker(*marker))
    }

    pub(crate) fn set_marker(&self, marker: Marker, content: &str) -> Result<(), Error> {
        self.write(marker.file(), content.as_bytes())
    }

    pub(crate) fn clear_marker(&self, marker: Marker) -> Result<(), Error> {
        durable_file::remove(&self.join(marker.file()))
    }
}
