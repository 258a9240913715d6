//! Opens the repository on first use, so that an unreachable one does not prevent startup.
//!
//! Credentials may be short-lived, so their file is read again whenever it changes.

use std::path::Path;
use std::time::SystemTime;

use cluster_backup::{Options, Repository};
use parking_lot::Mutex;

use super::error::BackupError;

/// A repository that is opened on first use.
#[derive(Debug)]
pub struct LazyRepository {
    location: String,
    pub(crate) options: Options,
    opened: Mutex<Option<Opened>>,
}

#[derive(Clone, Debug)]
struct Opened {
    repository: Repository,
    /// Modification time of the credentials file when the repository was opened.
    credentials_mtime: Option<SystemTime>,
}

fn written(file: &Path) -> Option<SystemTime> {
    std::fs::metadata(file).ok()?.modified().ok()
}

impl LazyRepository {
    /// Creates the handle without opening the repository.
    pub fn new(location: String, options: Options) -> LazyRepository {
        LazyRepository {
            location,
            options,
            opened: Mutex::default(),
        }
    }

    /// The location as configured.
    pub fn location(&self) -> &str {
        &self.location
    }

    /// When the credentials file was last written, if there is one.
    pub(super) fn credentials_written(&self) -> Option<SystemTime> {
        self.options.credentials.as_deref().and_then(written)
    }

    /// Returns the repository, opening it if necessary.
    ///
    /// # Errors
    /// The repository cannot be opened; the next call tries again.
    pub(crate) async fn repository(&self) -> Result<Repository, BackupError> {
        let cached = || self.opened.lock();
        let before = cached().clone();
        let written = self.credentials_written();
        // A credentials file that is briefly missing does not count as changed.
        if let Some(opened) = &before
            && (written.is_none() || written == opened.credentials_mtime)
        {
            return Ok(opened.repository.clone());
        }
        let (location, options) = (self.location.clone(), self.options.clone());
        let open = move || match (before, &options.credentials) {
            (Some(before), Some(file)) => before.repository.with_credentials_of(file),
            _ => Repository::open_with(&location, options),
        };
        let repository = tokio::task::spawn_blocking(open).await??;
        *cached() = Some(Opened {
            repository: repository.clone(),
            credentials_mtime: written,
        });
        Ok(repository)
    }
}
