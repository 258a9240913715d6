//! Reads the manifests in a repository, and the files that they list.

use crate::format::manifest::{Manifest, parse};
use crate::format::names;
use crate::storage::pipeline;
use crate::{Error, Repository};

pub use crate::format::manifest::id_of;

/// The manifests in a repository.
#[derive(Debug, Default)]
pub struct BackupListing {
    /// Every complete backup of every database, oldest first.
    pub backups: Vec<Manifest>,
    /// The errors for unreadable manifests, which must not prevent the use of other backups.
    pub damaged: Vec<Error>,
}

/// Reads every manifest in the repository.
///
/// # Errors
/// Fails on a store error.
pub async fn read_all(repository: &Repository) -> Result<BackupListing, Error> {
    let mut listed = BackupListing::default();
    for database in repository.folders("").await? {
        let Ok(database) = database.parse() else {
            continue;
        };
        for id in repository.folders(&names::backups(database)).await? {
            match read(repository, database, &id).await {
                // A backup without a manifest is in progress or was aborted.
                Ok(found) => listed.backups.extend(found),
                Err(error @ Error::BadManifest { .. }) => listed.damaged.push(error),
                Err(error) => return Err(error),
            }
        }
    }
    listed.backups.sort_by(|left: &Manifest, right| {
        (left.ended_unix_ms, &left.id).cmp(&(right.ended_unix_ms, &right.id))
    });
    Ok(listed)
}

/// Lists every complete backup of every database, oldest first.
///
/// # Errors
/// Fails on a store error or an unreadable manifest.
pub async fn list(repository: &Repository) -> Result<Vec<Manifest>, Error> {
    let listed = read_all(repository).await?;
    match listed.damaged.into_iter().next() {
        Some(error) => Err(error),
        None => Ok(listed.backups),
    }
}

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
    let Some(file) = backup.files.iter().find(|file| file.name == name) else {
        return Err(Error::Refused(format!(
            "backup {} has no {name}",
            backup.id
        )));
    };
    let to = to.to_owned();
    let download = pipeline::read_file(repository, backup, file, move |content| {
        let created = std::fs::File::create(&to);
        let copied = created.and_then(|mut file| std::io::copy(content, &mut file));
        copied.map(drop).map_err(Error::file("write", &to))
    });
    download.await
}
