//! Reads the manifests in a repository, and the files that they list.

use crate::format::manifest::{Manifest, parse};
use crate::format::names;
use crate::storage::pipeline;
use crate::{Error, Repository};

pub use crate::format::manifest::id_of;

/// Reads one manifest. Returns `None` if the backup is in progress, was aborted or was pruned.
///
/// # Errors
/// Fails on a store error or an unreadable manifest.
pub async fn read(
    repository: &Repository,
    database: u64,
    id: &str,
) -> Result<Option<Manifest>, Error> {
    let name = names::of_backup(database, id, names::MANIFEST);
    let text = repository.get(&name).await?;
    text.map(|text| parse(&name, &text)).transpose()
}

/// Downloads one file of a backup.
///
/// # Errors
/// Fails on a store or file error, a hash mismatch, or if the backup has no such file.
pub async fn fetch(
    repository: &Repository,
    backup: &Manifest,
    name: &str,
    to: &std::path::Path,
) -> Result<(), Error> {
    let file = backup.file(name)?;
    let to = to.to_owned();
    let download = pipeline::read_file(repository, backup, file, move |content| {
        let created = std::fs::File::create(&to);
        let copied = created.and_then(|mut file| std::io::copy(content, &mut file));
        copied.map(drop).map_err(Error::file("write", &to))
    });
    download.await
}
