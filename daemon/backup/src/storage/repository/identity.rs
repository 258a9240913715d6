//! The marker that distinguishes a repository from an empty mount point or from another repository.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::storage::directory;
use crate::{Error, Repository};

/// The marker's name, in the root of the repository.
pub const MARKER: &str = "repository.json";

#[derive(Serialize, Deserialize)]
struct Marker {
    id: String,
}

/// The identifier of the repository. `None` if it has no marker.
pub async fn read(repository: &Repository) -> Result<Option<String>, Error> {
    if let Some(stanza) = repository.stanza() {
        return Ok(stanza
            .exists()
            .await?
            .then(|| repository.location().to_owned()));
    }
    let marker = repository.get_json::<Marker>(MARKER).await?;
    Ok(marker.map(|marker| marker.id))
}

/// Gives the repository a marker unless it has one, and returns its identifier. This also migrates a
/// repository written before markers existed, whose content is otherwise unchanged.
pub async fn create(repository: &Repository, id: Option<String>) -> Result<String, Error> {
    if repository.is_directory() {
        let root = Path::new(repository.location());
        directory::create_root(root).map_err(Error::file("create", root))?;
        for database in databases(repository).await? {
            // Some network file systems have fixed modes. That must not stop archiving.
            if let Err(error) = directory::make_private(root, &database.to_string()) {
                tracing::warn!(%error, database, "could not make the existing backups private");
            }
        }
    }
    let random = ring::rand::generate::<[u8; 16]>(&ring::rand::SystemRandom::new());
    let random =
        random.map_err(|_| Error::Refused("could not generate an identifier".to_owned()))?;
    let id = id.unwrap_or_else(|| hex::encode(random.expose()));
    let text =
        serde_json::to_vec(&Marker { id }).map_err(|error| Error::Refused(error.to_string()))?;
    repository.put_new(MARKER, text.into()).await?;
    read(repository)
        .await?
        .ok_or_else(|| missing(repository, None))
}

/// The system identifiers of the databases that have content in the repository.
pub async fn databases(repository: &Repository) -> Result<Vec<u64>, Error> {
    let folders = repository.folders("").await?;
    Ok(folders
        .iter()
        .filter_map(|name| name.parse().ok())
        .collect())
}

/// Fails unless there is a marker, or content written without one.
pub async fn require_present(repository: &Repository) -> Result<(), Error> {
    if !databases(repository).await?.is_empty() || read(repository).await?.is_some() {
        return Ok(());
    }
    Err(missing(repository, None))
}

/// Fails unless the marker has the identifier `expected`.
pub async fn require(repository: &Repository, expected: &str) -> Result<(), Error> {
    match read(repository).await? {
        Some(id) if id == expected => Ok(()),
        Some(id) => Err(Error::WrongRepository(format!(
            "{} is another repository: its identifier is {id}, and the cluster uses {expected}",
            repository.location()
        ))),
        None => Err(missing(repository, Some(expected))),
    }
}

/// The error for a repository without a marker.
pub fn missing(repository: &Repository, expected: Option<&str>) -> Error {
    let location = repository.location();
    let command = match (repository.stanza(), expected) {
        (Some(_), _) => "pgbackrest stanza-create".to_owned(),
        (None, Some(id)) => format!("clusterd-backup init --repository {location} --id {id}"),
        (None, None) => format!("clusterd-backup init --repository {location}"),
    };
    Error::WrongRepository(format!(
        "could not find a repository at {location}: it is missing, unmounted, emptied or not shared with this host \
         (to start an empty one there, run `{command}`)"
    ))
}
