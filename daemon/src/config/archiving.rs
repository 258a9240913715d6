//! The shell commands with which PostgreSQL archives and fetches WAL through `clusterd-backup`.

use std::path::{Path, PathBuf};

use cluster_backup::storage::pgbackrest;
use cluster_host::shell::quote_for_postgres as quote;

use super::inherited::BackupSources;
use super::integrations::{BackupConfig, ReadRepository};

/// Where the daemon accepts WAL files for its repository.
pub fn archive_socket(state_dir: &Path) -> PathBuf {
    state_dir.join("postgres/archive.sock")
}

/// Where the daemon answers whether an external archiver may run.
pub fn epoch_socket(state_dir: &Path) -> PathBuf {
    state_dir.join("postgres/epoch.sock")
}

/// The archives of a member.
pub(super) struct Archives {
    /// The path of `clusterd-backup`.
    pub binary: PathBuf,
    pub backup: Option<BackupConfig>,
    pub sources: BackupSources,
    pub upstream: Option<ReadRepository>,
    /// The operator's own `archive_command`.
    pub external_archive: Option<String>,
    /// The operator's own `restore_command`.
    pub external_restore: Option<String>,
}

impl Archives {
    /// A WAL file counts as archived once both the repository and the external archiver have it.
    pub fn archive_command(&self, state_dir: &Path) -> Option<String> {
        let binary = quote_path(&self.binary);
        let mut commands = Vec::new();
        if let Some(backup) = &self.backup {
            let socket = quote_path(&archive_socket(state_dir));
            let mut command = format!("{binary} push --socket {socket}");
            // pgBackRest refuses to take a backup unless the command contains its name.
            if pgbackrest::is_stanza_location(&backup.repository) {
                command += " --with pgbackrest";
            }
            commands.push(command + " %f");
        }
        if let Some(archive) = self.external_archive.as_deref().map(quote) {
            let socket = quote_path(&epoch_socket(state_dir));
            let mut command =
                format!("{binary} external archive --socket {socket} --archive-command={archive}");
            if let Some(restore) = &self.external_restore {
                command += &format!(" --restore-command={}", quote(restore));
            }
            commands.push(command + " %f");
        }
        (!commands.is_empty()).then(|| commands.join(" && "))
    }

    /// Runs the operator's `archive_command` for a file outside `pg_wal`, whose path is appended later.
    pub fn external_delivery(&self) -> Vec<String> {
        let Some(archive) = &self.external_archive else {
            return Vec::new();
        };
        let binary = self.binary.display().to_string();
        let mut words = vec![binary, "external".to_owned(), "deliver".to_owned()];
        words.push(format!("--archive-command={archive}"));
        let restore = self.external_restore.iter();
        words.extend(restore.map(|it| format!("--restore-command={it}")));
        words
    }

    /// Wraps the operator's `restore_command`. The timeline and the file are appended later.
    pub fn external_restore_command(&self) -> Option<String> {
        let binary = quote_path(&self.binary);
        let restore = self.external_restore.as_deref().map(quote);
        restore.map(|restore| format!("{binary} external restore --restore-command={restore}"))
    }

    /// The prefix of a `restore_command` that reads a repository.
    pub fn fetch_command(&self, from: &ReadRepository) -> String {
        let binary = quote_path(&self.binary);
        let mut command = format!("{binary} fetch --repository {}", quote(&from.repository));
        if let Some(file) = &from.credentials {
            command += &format!(" --credentials {}", quote_path(file));
        }
        if let Some(file) = &from.identity {
            command += &format!(" --identity {}", quote_path(file));
        }
        for argument in self.sources.own.options.limit_arguments() {
            command += &format!(" {}", quote(&argument));
        }
        command
    }
}

fn quote_path(path: &Path) -> String {
    quote(&path.display().to_string())
}
