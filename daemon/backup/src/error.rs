//! The error type of this crate.

use std::io;
use std::path::{Path, PathBuf};

/// An error from a repository, backup or restore operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The repository location is invalid.
    #[error("invalid repository `{location}`: {reason}")]
    BadLocation {
        /// The path or URL as it was given.
        location: String,
        /// The cause, and what was expected.
        reason: String,
    },
    /// The credentials file of an object store is invalid.
    #[error("{}: {}", path.display(), problems.join("; "))]
    BadCredentials {
        /// The credentials file.
        path: PathBuf,
        /// Every problem found in the file.
        problems: Vec<String>,
    },
    /// The store does not support conditional writes.
    #[error(
        "repository `{0}` is read-only, because it does not support conditional writes (use \
         a directory, s3://, gs:// or az://)"
    )]
    ReadOnly(String),
    /// The repository is managed by pgBackRest.
    #[error("only pgBackRest can write to repository `{0}`")]
    ManagedByPgBackRest(String),
    /// A private key file is invalid.
    #[error("invalid identity file {}: {reason}", path.display())]
    BadIdentity {
        /// The identity file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// A stored data key is invalid.
    #[error("invalid data key `{name}`: {reason}")]
    BadKey {
        /// The object name.
        name: String,
        /// The cause.
        reason: String,
    },
    /// None of the given private keys decrypts a data key.
    #[error(
        "could not decrypt data key {data} of database {database}: {}, and {}",
        if readers.is_empty() { "its recipients are unknown".to_owned() } else { format!("it requires the private key of {}", readers.join(" or ")) },
        if given.is_empty() { "no private key was given (--identity FILE)".to_owned() } else { format!("the given private key belongs to {}", given.join(", ")) }
    )]
    Locked {
        /// System identifier of the database.
        database: u64,
        /// The public key of the data key.
        data: String,
        /// The recipients that the data key is encrypted for.
        readers: Vec<String>,
        /// The public keys of the given identities.
        given: Vec<String>,
    },
    /// An object store request failed or timed out.
    #[error("could not {verb} `{name}` in the repository")]
    Store {
        /// The operation.
        verb: &'static str,
        /// The object name.
        name: String,
        /// The cause.
        #[source]
        source: object_store::Error,
    },
    /// The object store acknowledged a write, but the object is missing or incomplete.
    #[error("the object store acknowledged the write of `{name}`, but {found}")]
    NotStored {
        /// The object name.
        name: String,
        /// What was found instead.
        found: String,
    },
    /// An operation on a local file failed.
    #[error("could not {verb} {}", path.display())]
    File {
        /// The operation.
        verb: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A name is not one that PostgreSQL archives or restores.
    #[error(
        "`{0}` is not the name of a WAL segment, a timeline history file or a backup history file"
    )]
    BadName(String),
    /// Two servers archived different content under one name. The versions are never merged.
    #[error(
        "{name} is in the repository with different contents ({}): two servers have written it",
        objects.join(", ")
    )]
    ConflictingWal {
        /// The WAL file.
        name: String,
        /// The conflicting objects.
        objects: Vec<String>,
    },
    /// An object does not match its hash.
    #[error("{name} is damaged: its hash is {found}, expected {wanted}")]
    Damaged {
        /// The object name.
        name: String,
        /// The hash in the object name or the manifest.
        wanted: String,
        /// The hash of the content that was read.
        found: String,
    },
    /// An object was fetched, but cannot be decrypted, decompressed or parsed.
    #[error("{name} is damaged: {reason}")]
    Corrupt {
        /// The object name.
        name: String,
        /// The cause.
        reason: String,
    },
    /// A page of the server that is being backed up is damaged. The wording is PostgreSQL's.
    #[error("checksum verification failed in file \"{file}\", block {block}")]
    InvalidPage {
        /// Relative to the data directory.
        file: String,
        /// Counted from the start of the file.
        block: u32,
    },
    /// The backup's files do not match its `tablespace_map`.
    #[error("a tablespace was created or dropped during the backup")]
    TablespacesChanged,
    /// Replay would not reproduce the copy of this database.
    #[error("the database with OID {0} was moved, or copied and then changed, during the backup")]
    DatabaseCopied(u32),
    /// A manifest is damaged or has an unknown format.
    #[error("could not parse manifest `{name}`: {reason}")]
    BadManifest {
        /// The object name.
        name: String,
        /// The cause.
        reason: String,
    },
    /// A JSON document, such as a pin, lease or report, is damaged or has an unknown format.
    #[error("could not parse `{name}`: {reason}")]
    BadDocument {
        /// The name of the document.
        name: String,
        /// The cause.
        reason: String,
    },
    /// The server no longer has the WAL that a running backup needs.
    #[error("could not copy the backup's WAL: {0}")]
    WalLost(String),
    /// A snapshot file is damaged or incomplete.
    #[error("{} is damaged: {reason}", path.display())]
    BadSnapshot {
        /// The snapshot file.
        path: PathBuf,
        /// The cause, including the damaged entry if it is known.
        reason: String,
    },
    /// An operation cannot proceed, for the reason in the message.
    #[error("{0}")]
    Refused(String),
    /// A destination lacks disk space.
    #[error("{message}")]
    NoSpace {
        /// Names the volume that is too small.
        message: String,
        /// The bytes needed there.
        needs: u64,
        /// The bytes available there.
        available: u64,
    },
    /// The WAL up to a recovery target has not been archived yet.
    #[error("{0}")]
    NotArchived(String),
    /// WAL is missing before a recovery target, and later WAL exists.
    #[error(
        "the WAL archive has a gap of {segments} segment(s) starting at {first}; the last \
         reachable time is {last_reachable}. To discard the commits after the gap, restore \
         to that time, or add --stop-at-gap to `clusterd-backup restore` or `clusterctl init`"
    )]
    Gap {
        /// The first missing segment.
        first: String,
        /// The number of consecutive missing segments.
        segments: u64,
        /// The last target before the gap.
        last_reachable: String,
    },
    /// The repository is absent, or is not the expected one.
    #[error("{0}")]
    WrongRepository(String),
    /// Another cluster archives this database at that location.
    #[error("{0} belongs to another cluster that has the same database")]
    ForeignRepository(String),
    /// A quorum recovery has replaced the caller's Raft generation.
    #[error(
        "the repository belongs to a later generation of this cluster; nothing was deleted or stored"
    )]
    EarlierGeneration,
    /// A quorum recovery has marked the repository with this generation, and the caller named none.
    #[error(
        "the cluster was recovered from a lost quorum, so nothing was deleted; unless this is one \
         of the lost hosts, repeat the command with --generation {0}"
    )]
    GenerationNotStated(String),
    /// A new repository has no marker until the primary writes it.
    #[error("could not use the repository: the primary has not initialized it yet")]
    NotInitialized,
    /// A worker thread panicked or was cancelled.
    #[error("{0} was aborted")]
    Aborted(&'static str),
}

type Cause = dyn std::error::Error + 'static;

/// An error and its causes, including those inside an I/O error, which `source` skips.
pub(crate) fn causes(error: &Cause) -> impl Iterator<Item = &Cause> {
    std::iter::successors(Some(error), |&error| {
        match error.downcast_ref::<io::Error>() {
            Some(error) => error.get_ref().map(|inner| inner as &Cause),
            None => error.source(),
        }
    })
}

impl Error {
    /// The object that this error shows to be damaged or missing. A fault of this host, the network
    /// or the credentials says nothing about an object.
    pub fn damaged_object(&self) -> Option<&str> {
        causes(self).find_map(|cause| match cause.downcast_ref::<Error>()? {
            Error::Damaged { name, .. } | Error::Corrupt { name, .. } => Some(name.as_str()),
            error @ Error::Store { name, .. } if error.is_missing() => Some(name.as_str()),
            _ => None,
        })
    }

    /// Whether the repository refused a write for lack of blocks, inodes or quota.
    pub fn is_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        causes(self).any(|cause| match cause.downcast_ref::<io::Error>() {
            Some(error) => matches!(error.kind(), StorageFull | QuotaExceeded),
            // Object stores have no common code for this, and the library keeps only the text.
            None => {
                let text = cause.to_string().to_lowercase().replace([' ', '_'], "");
                [
                    "insufficientstorage",
                    "storagefull",
                    "quotaexceeded",
                    "capexceeded",
                ]
                .iter()
                .any(|code| text.contains(code))
            }
        })
    }

    /// Converts an I/O error on a local file.
    pub(crate) fn file(verb: &'static str, path: &Path) -> impl Fn(io::Error) -> Error + use<> {
        let path = path.to_owned();
        move |source| Error::File {
            verb,
            path: path.clone(),
            source,
        }
    }

    /// Converts the error of encoding or parsing a JSON document.
    pub(crate) fn document(name: &str) -> impl Fn(serde_json::Error) -> Error {
        move |error| Error::BadDocument {
            name: name.to_owned(),
            reason: error.to_string(),
        }
    }

    /// Converts the error of a request for an object.
    pub(crate) fn store(
        verb: &'static str,
        name: &str,
    ) -> impl Fn(object_store::Error) -> Error + use<> {
        let name = name.to_owned();
        move |source| Error::Store {
            verb,
            name: name.clone(),
            source,
        }
    }

    /// Converts an I/O error on an object's stream.
    pub(crate) fn stream(verb: &'static str, name: &str) -> impl Fn(io::Error) -> Error + use<> {
        let store_error = Error::store(verb, name);
        move |source| {
            store_error(object_store::Error::Generic {
                store: "repository",
                source: source.into(),
            })
        }
    }

    /// Whether an object store could not be reached or could not serve the request. This says
    /// nothing about the object.
    pub fn is_outage(&self) -> bool {
        causes(self).any(|cause| cause.is::<object_store::client::HttpError>())
    }

    /// Whether the object is in a storage class from which it must be restored before it can be read.
    pub fn is_in_cold_storage(&self) -> bool {
        // The codes of S3 and Azure. The library keeps only the text.
        causes(self).any(|cause| {
            let text = cause.to_string();
            ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"]
                .iter()
                .any(|code| text.contains(code))
        })
    }

    /// Whether the object does not exist.
    pub fn is_missing(&self) -> bool {
        causes(self).any(|cause| {
            matches!(
                cause.downcast_ref(),
                Some(object_store::Error::NotFound { .. })
            )
        })
    }

    /// Whether an object store refused the request for lack of permission.
    pub fn is_denied(&self) -> bool {
        use object_store::Error::{PermissionDenied, Unauthenticated};
        match self {
            Error::Store {
                source: PermissionDenied { .. } | Unauthenticated { .. },
                ..
            } => true,
            // The library does not classify the errors of a listing or a deletion.
            Error::Store { source, .. } => source.to_string().contains("403 Forbidden"),
            _ => false,
        }
    }
}
