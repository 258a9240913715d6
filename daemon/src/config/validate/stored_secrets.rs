//! Combines the configured secrets with those in the state directory.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use cluster_host::shared_secrets::{FILE, Kind, Stored};

use super::super::key_copies::KeyCopies;
use super::super::shared::{Configured, SharedSecrets};
use super::Validator;

/// What validation has found so far.
#[derive(Default)]
pub(super) struct StoredSecrets {
    state_dir: PathBuf,
    stored: Stored,
    configured: BTreeMap<Kind, Configured>,
    pub key_copies: KeyCopies,
}

impl Validator<'_> {
    pub(super) fn read_stored_secrets(&mut self, state_dir: &Path) {
        self.stored.state_dir = state_dir.to_owned();
        match Stored::read(state_dir) {
            Ok(stored) => self.stored.stored = stored,
            // A user who cannot enter the directory can only be checking the configuration.
            Err(error)
                if error.kind() == ErrorKind::PermissionDenied
                    && !state_dir.join(FILE).exists() => {}
            // Ignoring the file could make a replaced token valid again.
            Err(error) => {
                let text = format!("could not read {FILE}: {error} (copy it from another member)");
                self.problem("state_dir", text);
            }
        }
    }

    /// The value to use for a secret that is configured as `value`, and comes from `file`.
    pub(super) fn rotated(&mut self, key: &str, value: String, file: Option<PathBuf>) -> String {
        let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.key() == key) else {
            return value;
        };
        let current = self
            .stored
            .stored
            .overriding(kind, &value)
            .unwrap_or(&value)
            .to_owned();
        self.stored
            .configured
            .insert(kind, Configured { value, file });
        current
    }

    /// Call this once every secret has been read.
    pub(super) fn shared_secrets(&self) -> SharedSecrets {
        let mut configured = self.stored.configured.clone();
        let files = self
            .credential_files
            .iter()
            .map(|path| path.canonicalize().ok());
        let files = Vec::from_iter(files);
        for own in configured.values_mut() {
            // Rewriting a file would change every secret that comes from it.
            own.file.take_if(|path| {
                let real = path.canonicalize().ok();
                files.iter().filter(|other| **other == real).count() > 1
            });
        }
        SharedSecrets::new(
            &self.stored.state_dir,
            self.stored.stored.clone(),
            configured,
        )
    }

    /// The path from which PostgreSQL's user reads a file with a private key or credentials.
    pub(super) fn for_postgres_user(&mut self, file: &Option<PathBuf>) -> Option<PathBuf> {
        let path = file.as_ref()?;
        match self.stored.key_copies.add(&self.stored.state_dir, path) {
            Ok(Some(copy)) => {
                self.credential_files.push(path.clone());
                return Some(copy);
            }
            Ok(None) => {}
            Err(error) => self.warnings.push(format!(
                "{}: belongs to root, and cannot be copied for PostgreSQL's user: {error}",
                path.display()
            )),
        }
        file.clone()
    }
}
