//! Validates `[backup]` and `[standby_cluster]`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_backup::storage::pgbackrest;
use cluster_backup::storage::repository::MAX_JOBS;
use cluster_backup::{Options, Recipient};

use super::super::archiving::Archives;
use super::super::file::ConfigFile;
use super::super::inherited::{BackupSources, Inherited, STREAM_INTERVALS};
use super::super::{BackupConfig, MirrorTarget, ReadRepository};
use super::Validator;
use crate::config::file_tables::{BackupTable, MirrorTable};

/// Each synchronization starts a process and makes several requests.
const MIN_MIRROR_INTERVAL: Duration = Duration::from_secs(1);

/// Each chunk costs one object and one manifest line.
const MIN_CHUNK_BYTES: u64 = 1 << 20;

impl Validator<'_> {
    pub(super) fn archives(&mut self, file: &ConfigFile) -> Archives {
        let mut sources = BackupSources {
            own: self.backup(&file.backup.clone().unwrap_or_default(), &file.state_dir),
            directory: file.state_dir.clone(),
            inherited: Inherited::default(),
            had_identity: false,
        };
        let backup = sources.load().unwrap_or_else(|error| {
            self.warnings.push(format!(
                "backup: could not use the configuration inherited from the cluster: {error}"
            ));
            sources.file_only()
        });
        let running = sources.running();
        match (sources.in_file(), running.store()) {
            (Some(own), store) if store.is_none_or(|store| !store.is_at(own)) => {
                let text = "backup.repository: overridden by the setting backup_repository (use `clusterctl backup enable`)";
                self.warnings.push(text.to_owned());
            }
            (None, None) if file.backup.is_some() => {
                let text = "backup.repository: missing (nothing is archived until `clusterctl backup enable`)";
                self.warnings.push(text.to_owned());
            }
            _ => {}
        }
        Archives {
            binary: backup_binary(file.backup.as_ref()),
            backup,
            sources,
            upstream: self.upstream_repository(file),
            external_archive: self.external_command(file, "archive_command"),
            external_restore: self.external_command(file, "restore_command"),
        }
    }

    fn backup(&mut self, table: &BackupTable, state_dir: &Path) -> BackupConfig {
        let location = &table.repository;
        if !location.is_empty() {
            self.repository("backup", location, table.credentials.as_deref());
        } else if let Some(file) = &table.credentials {
            self.absolute("backup.credentials", file);
        }
        if pgbackrest::is_stanza_location(location) {
            self.reject_pgbackrest_conflicts(table);
        }
        let copies = (table.copies.iter().enumerate())
            .map(|(number, copy)| self.mirror(number, copy, location))
            .collect();
        let mut recipients = Vec::new();
        for text in &table.recipients {
            recipients.extend(self.valid("backup.recipients", text.parse::<Recipient>()));
        }
        if let Some(jobs) = table.jobs.filter(|jobs| !(1..=MAX_JOBS).contains(jobs)) {
            self.problem(
                "backup.jobs",
                format!("{jobs} is out of range (1 to {MAX_JOBS})"),
            );
        }
        let max_rate = table.max_rate.as_deref();
        let max_rate = max_rate.map(|text| self.bytes("backup.max_rate", text));
        let piece = table.piece_size.as_deref().map(|text| {
            let bytes = self.bytes("backup.piece_size", text);
            if (1..MIN_CHUNK_BYTES).contains(&bytes) {
                self.problem(
                    "backup.piece_size",
                    format!("`{text}` is too small (at least 1MB)"),
                );
            }
            bytes.max(MIN_CHUNK_BYTES)
        });
        if let Some(binary) = &table.binary {
            self.readable("backup.binary", binary);
        }
        for (key, file) in [
            ("backup.read_credentials", &table.read_credentials),
            ("backup.prune_credentials", &table.prune_credentials),
            ("backup.identity", &table.identity),
        ] {
            if let Some(file) = file {
                self.private_file(key, file);
            }
        }
        let audit_interval = self.duration("backup.audit_interval", &table.audit_interval);
        let stream_interval = self.duration("backup.stream_interval", &table.stream_interval);
        if !stream_interval.is_zero() && !STREAM_INTERVALS.contains(&stream_interval) {
            let text = format!(
                "`{}` is out of range (0, or 50ms to 1min)",
                table.stream_interval
            );
            self.problem("backup.stream_interval", text);
        }
        let credentials = self.for_postgres_user(&table.credentials);
        BackupConfig {
            stream_interval,
            audit_interval,
            read: ReadRepository {
                repository: location.clone(),
                credentials: self
                    .for_postgres_user(&table.read_credentials)
                    .or(credentials.clone()),
                identity: self.for_postgres_user(&table.identity),
            },
            prune_credentials: self
                .for_postgres_user(&table.prune_credentials)
                .or(credentials.clone()),
            repository: location.clone(),
            options: Options {
                credentials,
                recipients,
                identity: None,
                max_rate: max_rate.filter(|rate| *rate > 0),
                rate_file: Some(state_dir.join("postgres/backup-rate")),
                jobs: table.jobs.map(usize::from),
                chunk_bytes: piece,
                ..Options::default()
            },
            copies,
        }
    }

    /// Returns a shell command from `[postgres.parameters]`.
    fn external_command(&mut self, file: &ConfigFile, name: &str) -> Option<String> {
        let mut parameters = file.postgres.as_ref()?.parameters.iter();
        let (_, value) = parameters.rfind(|(key, _)| key.eq_ignore_ascii_case(name))?;
        let command = value.as_str().unwrap_or_default().trim();
        if command.is_empty() || command.contains(['\n', '\r', '\0']) {
            let key = format!("postgres.parameters.{name}");
            self.problem(&key, "expected a shell command on one line");
        }
        self.redact_parameter(name, command);
        Some(command.to_owned())
    }

    fn upstream_repository(&mut self, file: &ConfigFile) -> Option<ReadRepository> {
        let table = file.standby_cluster.as_ref()?;
        let location = &table.repository;
        let has_keys = table.credentials.is_some() || table.identity.is_some();
        if table.ssl_ca.is_some() && location.is_empty() && !has_keys {
            return None;
        }
        self.repository("standby_cluster", location, table.credentials.as_deref());
        if let Some(file) = &table.identity {
            self.private_file("standby_cluster.identity", file);
        }
        Some(ReadRepository {
            repository: location.clone(),
            credentials: self.for_postgres_user(&table.credentials),
            identity: self.for_postgres_user(&table.identity),
        })
    }

    /// Rejects the keys whose function belongs in pgBackRest's own configuration.
    fn reject_pgbackrest_conflicts(&mut self, table: &BackupTable) {
        for (key, is_given, pgbackrest_option) in [
            (
                "recipients",
                !table.recipients.is_empty(),
                "repo1-cipher-type",
            ),
            ("max_rate", table.max_rate.is_some(), "process-max"),
            (
                "piece_size",
                table.piece_size.is_some(),
                "repo1-bundle-size",
            ),
            ("copies", !table.copies.is_empty(), "repo2-path"),
            (
                "stream_interval",
                table.stream_interval != "0",
                "archive-async",
            ),
        ] {
            if is_given {
                let text = format!(
                    "not supported with pgBackRest (remove it and see {pgbackrest_option} in the pgBackRest \
                 configuration)"
                );
                self.problem(&format!("backup.{key}"), text);
            }
        }
    }

    /// Validates the `repository` and `credentials` keys of `table`.
    pub(super) fn repository(&mut self, table: &str, location: &str, credentials: Option<&Path>) {
        let is_path = !location.contains("://") && !pgbackrest::is_stanza_location(location);
        if is_path {
            self.directory(&format!("{table}.repository"), Path::new(location));
        }
        let key = format!("{table}.credentials");
        if credentials.is_none_or(|path| self.absolute(&key, path))
            && (!is_path || location.starts_with('/'))
        {
            let problems = cluster_backup::problems(location, credentials);
            let problems = problems.into_iter().map(|error| format!("{table}.{error}"));
            self.problems.extend(problems);
        }
    }

    fn mirror(&mut self, number: usize, copy: &MirrorTable, main_location: &str) -> MirrorTarget {
        let table = format!("backup.copies[{number}]");
        self.repository(&table, &copy.repository, copy.credentials.as_deref());
        if copy.repository.trim_end_matches('/') == main_location.trim_end_matches('/') {
            let text = "same as backup.repository (use a different location)";
            self.problem(&format!("{table}.repository"), text);
        }
        let key = format!("{table}.interval");
        let interval = self.duration(&key, &copy.interval);
        if interval < MIN_MIRROR_INTERVAL {
            self.problem(
                &key,
                format!("`{}` is too short (at least 1s)", copy.interval),
            );
        }
        MirrorTarget {
            repository: copy.repository.clone(),
            credentials: self.for_postgres_user(&copy.credentials),
            interval,
        }
    }
}

/// Returns the configured `clusterd-backup` binary, or the one next to the running executable.
pub(super) fn backup_binary(table: Option<&BackupTable>) -> PathBuf {
    let named = table.and_then(|table| table.binary.clone());
    named.unwrap_or_else(|| {
        let current_exe = std::env::current_exe().unwrap_or_default();
        current_exe.with_file_name("clusterd-backup")
    })
}
