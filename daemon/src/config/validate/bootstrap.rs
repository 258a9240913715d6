//! `[bootstrap]`.

use std::path::Path;
use std::time::Duration;

use cluster_core::model::{Lsn, MemberKind};

use super::super::BootstrapConfig;
use super::super::file::{BackupTable, BootstrapRestoreTable, BootstrapTable};
use super::Check;
use super::backup::{binary_of, is_same_place};
use super::callbacks::no_program;

/// Options of initdb that say something about the data and nothing about what clusterd sees to: place, names,
/// passwords, access, checksums, parameters. Source: PostgreSQL's documentation, initdb, 13 to 18.
/// What initdb only writes into postgresql.conf, such as `--lc-monetary`, is a parameter here.
const INITDB_OPTIONS: [&str; 6] = [
    "--locale-provider",
    "--builtin-locale",
    "--icu-locale",
    "--icu-rules",
    "--lc-collate",
    "--lc-ctype",
];

/// Whoever restores a large backup needs hours.
const LONGEST: Duration = Duration::from_secs(7 * 24 * 3600);

impl Check<'_> {
    pub(super) fn bootstrap(
        &mut self,
        table: &BootstrapTable,
        kind: MemberKind,
        backup: Option<&BackupTable>,
    ) -> BootstrapConfig {
        if kind == MemberKind::Witness && *table != BootstrapTable::default() {
            self.problem("bootstrap", "a witness makes no data (leave the table out)");
        }
        for option in &table.initdb_options {
            let name = option.split_once('=').map(|(name, _)| name);
            if !name.is_some_and(|name| INITDB_OPTIONS.contains(&name)) {
                let known = INITDB_OPTIONS.join("=…, ");
                let text = format!("`{option}` cannot be given here (known: {known}=…)");
                self.problem("bootstrap.initdb_options", text);
            }
        }
        let ways = [
            ("bootstrap.restore", table.restore.is_some()),
            ("bootstrap.command", !table.command.is_empty()),
            ("bootstrap.initdb_options", !table.initdb_options.is_empty()),
        ];
        let mut given = ways.iter().filter(|(_, is_given)| *is_given);
        if let (Some((first, _)), Some((second, _))) = (given.next(), given.next()) {
            let text = format!(
                "not together with {first}, which makes the first data in the place of initdb"
            );
            self.problem(second, text);
        }
        let programs = [
            ("bootstrap.command", &table.command),
            ("bootstrap.post_command", &table.post_command),
        ];
        for (key, command) in programs {
            let program = command.first().map(Path::new);
            if let Some(why) = program.and_then(no_program) {
                self.problem(key, why);
            }
        }
        for file in &table.post_sql {
            self.readable("bootstrap.post_sql", file);
        }
        let time_limit = self.duration("bootstrap.time_limit", &table.time_limit);
        if !(Duration::from_secs(1)..=LONGEST).contains(&time_limit) {
            self.problem("bootstrap.time_limit", "not between 1s and 168h");
        }
        BootstrapConfig {
            initdb_options: table.initdb_options.clone(),
            command: table.command.clone(),
            post_sql: table.post_sql.clone(),
            post_command: table.post_command.clone(),
            time_limit,
            restore: match &table.restore {
                Some(table) => self.restore(table, backup),
                None => Vec::new(),
            },
        }
    }

    /// The program that restores, and its arguments.
    fn restore(&mut self, table: &BootstrapRestoreTable, own: Option<&BackupTable>) -> Vec<String> {
        let place = &table.repository;
        self.repository("bootstrap.restore", place, table.credentials.as_deref());
        if own.is_some_and(|own| is_same_place(&own.repository, place)) {
            let text = "is backup.repository itself: the new cluster must not write where the old one did (another one there)";
            self.problem("bootstrap.restore.repository", text);
        }
        if let Some(file) = &table.identity {
            self.private("bootstrap.restore.identity", file);
        }
        if let Some(text) = &table.to
            && let Err(error) = cluster_backup::time::parse(text)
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
            let text = "more than one of to, lsn, xid, name (one, or none for everything that was archived)";
            self.problem("bootstrap.restore", text);
        }
        let file = |path: &Option<std::path::PathBuf>| {
            path.as_ref().map(|path| path.display().to_string())
        };
        let more = [
            ("--repository", Some(place.clone())),
            ("--credentials", file(&table.credentials)),
            ("--identity", file(&table.identity)),
            ("--database", table.database.map(|it| it.to_string())),
            ("--backup", table.backup.clone()),
        ];
        let mut command = vec![
            binary_of(own).display().to_string(),
            "rebuild".to_owned(),
            "--unattended".to_owned(),
        ];
        for (flag, value) in more.into_iter().chain(targets) {
            command.extend(value.into_iter().flat_map(|value| [flag.to_owned(), value]));
        }
        command.extend(table.stop_at_gap.then(|| "--stop-at-gap".to_owned()));
        command
    }
}
