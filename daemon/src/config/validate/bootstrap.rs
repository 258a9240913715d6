//! Validates `[bootstrap]`.

use std::time::Duration;

use cluster_backup::local::layout::MANUAL_START_CONF;
use cluster_backup::storage::pgbackrest::is_stanza_location;
use cluster_core::{Lsn, MemberKind};
use cluster_postgres::BootstrapOptions;

use super::super::file::ConfigFile;
use super::Validator;
use super::backup::backup_binary;
use crate::config::file_tables::{BackupTable, BootstrapRestoreTable, BootstrapTable};

/// The allowed `initdb` options (PostgreSQL 13 to 18). clusterd itself controls paths, names,
/// passwords, authentication, checksums and parameters. Options that only write to
/// `postgresql.conf`, such as `--lc-monetary`, must be given as parameters.
const INITDB_OPTIONS: [&str; 6] = [
    "--locale-provider",
    "--builtin-locale",
    "--icu-locale",
    "--icu-rules",
    "--lc-collate",
    "--lc-ctype",
];

/// Generous, because restoring a large backup takes hours.
const MAX_TIME_LIMIT: Duration = Duration::from_secs(7 * 24 * 3600);

impl Validator<'_> {
    pub(super) fn bootstrap(&mut self, file: &ConfigFile, kind: MemberKind) -> BootstrapOptions {
        let table = &file.bootstrap;
        if kind == MemberKind::Witness && *table != BootstrapTable::default() {
            self.problem(
                "bootstrap",
                "a witness has no data directory to bootstrap (remove this table)",
            );
        }
        for option in &table.initdb_options {
            let name = option.split_once('=').map(|(name, _)| name);
            if !name.is_some_and(|name| INITDB_OPTIONS.contains(&name)) {
                let allowed = INITDB_OPTIONS.join("=…, ");
                let text = format!("`{option}` is not allowed (allowed: {allowed}=…)");
                self.problem("bootstrap.initdb_options", text);
            }
        }
        let methods = [
            ("bootstrap.restore", table.restore.is_some()),
            ("bootstrap.command", !table.command.is_empty()),
            ("bootstrap.initdb_options", !table.initdb_options.is_empty()),
        ];
        let mut given = methods.iter().filter(|(_, is_given)| *is_given);
        if let (Some((first, _)), Some((second, _))) = (given.next(), given.next()) {
            let text = format!(
                "cannot be combined with {first}, which creates the data directory instead \
                 of initdb"
            );
            self.problem(second, text);
        }
        self.command("bootstrap.command", &table.command);
        self.command("bootstrap.post_command", &table.post_command);
        // The files that created the data may be gone, and must not prevent a later start.
        let data_dir = file.postgres.as_ref().map(|table| &table.data_dir);
        let has_data = data_dir.is_some_and(|path| path.join(MANUAL_START_CONF).exists());
        for file in table.post_sql.iter().filter(|_| !has_data) {
            self.readable("bootstrap.post_sql", file);
        }
        let limits = Duration::from_secs(1)..=MAX_TIME_LIMIT;
        BootstrapOptions {
            cluster: file.cluster.clone(),
            initdb_options: table.initdb_options.clone(),
            command: table.command.clone(),
            post_sql: table.post_sql.clone(),
            post_command: table.post_command.clone(),
            time_limit: self.duration_in("bootstrap.time_limit", &table.time_limit, limits),
            has_own_encryption: file
                .backup
                .iter()
                .any(|it| !it.recipients.is_empty() || is_stanza_location(&it.repository)),
            restore: match &table.restore {
                Some(table) => self.restore(table, file.backup.as_ref(), has_data),
                None => Vec::new(),
            },
        }
    }

    /// Builds the command line that bootstraps from a backup.
    fn restore(
        &mut self,
        table: &BootstrapRestoreTable,
        backup: Option<&BackupTable>,
        has_data: bool,
    ) -> Vec<String> {
        let location = &table.repository;
        if !has_data {
            self.repository("bootstrap.restore", location, table.credentials.as_deref());
        }
        if let Some(file) = table.identity.as_ref().filter(|_| !has_data) {
            self.private_file("bootstrap.restore.identity", file);
        }
        if let Some(text) = &table.to
            && let Err(error) = cluster_host::time::parse(text)
        {
            self.problem("bootstrap.restore.to", error);
        }
        if let Some(text) = &table.lsn
            && let Err(error) = text.parse::<Lsn>()
        {
            self.problem("bootstrap.restore.lsn", error);
        }
        let targets = [
            ("--to", table.to.clone()),
            ("--lsn", table.lsn.clone()),
            ("--xid", table.xid.map(|xid| xid.to_string())),
            ("--name", table.name.clone()),
        ];
        if targets.iter().filter(|(_, value)| value.is_some()).count() > 1 {
            let text = "more than one of to, lsn, xid and name is set (set one, or none to replay all \
             archived WAL)";
            self.problem("bootstrap.restore", text);
        }
        let mut file = |path: &Option<std::path::PathBuf>| {
            let path = if has_data {
                path.clone()
            } else {
                self.for_postgres_user(path)
            };
            path.map(|path| path.display().to_string())
        };
        let options = [
            ("--repository", Some(location.clone())),
            ("--credentials", file(&table.credentials)),
            ("--identity", file(&table.identity)),
            (
                "--database",
                table.database.map(|identifier| identifier.to_string()),
            ),
            ("--backup", table.backup.clone()),
            (
                "--jobs",
                backup
                    .and_then(|backup| backup.jobs)
                    .map(|jobs| jobs.to_string()),
            ),
            (
                "--max-rate",
                backup.and_then(|backup| backup.max_rate.clone()),
            ),
        ];
        let kind = if table.take_over {
            "replacement"
        } else {
            "copy"
        };
        let mut command = vec![
            backup_binary(backup).display().to_string(),
            "rebuild".to_owned(),
            "--unattended".to_owned(),
            format!("--new-cluster={kind}"),
        ];
        for (flag, value) in options.into_iter().chain(targets) {
            command.extend(value.into_iter().flat_map(|value| [flag.to_owned(), value]));
        }
        command.extend(table.stop_at_gap.then(|| "--stop-at-gap".to_owned()));
        command
    }
}
