//! What a member keeps locally about its backups: the journal of an unfinished one, and copies of
//! the indexes that it cannot read from the repository.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_host::atomic_file::{self, Options};
use cluster_host::files::{self, if_exists};

use super::failed;
use crate::format::{digest, manifest};
use crate::local::dirs::make_private;
use crate::storage::pipeline;
use crate::storage::tasks::blocking;
use crate::{Error, Manifest, Repository};

/// Where a member's backups go.
#[derive(Clone, Debug)]
pub struct Destination {
    /// Stores the backup.
    pub writer: Repository,
    /// The same repository, with the member's read credentials and private key, if it has them.
    pub reader: Repository,
    /// A local directory that holds nothing else.
    pub cache: PathBuf,
}

impl Destination {
    /// The unfinished backup, and the time since it last made progress.
    pub fn interrupted(&self) -> Option<(Manifest, Duration)> {
        let changed = self.journal().metadata().ok()?.modified().ok()?;
        Some((
            load_manifest(&self.journal())?,
            changed.elapsed().unwrap_or_default(),
        ))
    }

    /// Removes the journal, and the indexes of all but these backups.
    pub fn prune_cache(&self, keep: &[String]) -> Result<(), Error> {
        let kept: Vec<PathBuf> = keep.iter().map(|id| self.dir(id)).collect();
        let found = if_exists(files::list(&self.cache)).map_err(failed("list", &self.cache))?;
        let mut obsolete = found.iter().flatten().filter(|path| !kept.contains(path));
        obsolete.try_for_each(|path| files::remove_tree(path).map_err(failed("remove", path)))
    }

    /// The name depends on the repository and its recipients, so that no chain continues unchecked
    /// after either has changed.
    pub(super) fn dir(&self, id: &str) -> PathBuf {
        self.cache.join(self.writer.cache_key(id))
    }

    /// The manifest of the unfinished backup, with the objects that are stored so far.
    pub(super) fn journal(&self) -> PathBuf {
        self.dir("unfinished").with_extension("json")
    }
}

pub(super) fn load_manifest(path: &Path) -> Option<Manifest> {
    manifest::parse("", &fs::read(path).ok()?).ok()
}

pub(super) async fn save_manifest(
    path: PathBuf,
    backup: &Manifest,
    options: Options,
) -> Result<(), Error> {
    let text = serde_json::to_vec(backup).map_err(io::Error::from);
    blocking(move || save(&path, text, options)).await
}

/// Keeps a copy of an object's content, named by its hash.
pub(super) fn keep(dir: &Path, hash: &str, content: &[u8]) -> Result<(), Error> {
    save(
        &dir.join(hash),
        pipeline::pack(content, None),
        Options::private(),
    )
}

fn save(path: &Path, content: io::Result<Vec<u8>>, options: Options) -> Result<(), Error> {
    path.parent().map_or(Ok(()), make_private)?;
    content
        .and_then(|content| atomic_file::replace(path, &content, options))
        .map_err(failed("write", path))
}

/// Reads an object, from its copy in `dir` if there is one.
pub(super) async fn read(
    repository: Repository,
    dir: Option<PathBuf>,
    name: String,
    hash: String,
) -> Result<Vec<u8>, Error> {
    if let Some(dir) = dir.filter(|dir| dir.exists()) {
        let hash = hash.clone();
        let copy = blocking(move || {
            let content = File::open(dir.join(&hash)).and_then(zstd::decode_all).ok();
            let intact = content.filter(|content| digest::hash(content) == hash);
            if intact.is_none() {
                // Otherwise every later backup would fail at the same place.
                let _ = files::remove_tree(&dir);
            }
            Ok(intact)
        });
        if let Some(content) = copy.await? {
            return Ok(content);
        }
    }
    pipeline::read_whole(&repository, &name, &hash).await
}
