//! Validates `[pgbouncer]`.

use std::time::Duration;

use cluster_core::MemberKind;

use super::super::{LocalPgbouncer, PgbouncerConfig};
use super::Validator;
use super::security::SecretSource;
use crate::config::file_tables::PgbouncerTable;

/// PgBouncer's conventional admin user.
const DEFAULT_USER: &str = "pgbouncer";
/// Enough for the transactions of a typical web application to finish.
const DEFAULT_PAUSE_LIMIT: Duration = Duration::from_secs(3);
/// The switchover step that the pause delays has 30 s in total.
const MAX_PAUSE_LIMIT: Duration = Duration::from_secs(10);

impl Validator<'_> {
    pub(super) fn pgbouncer(
        &mut self,
        table: &mut PgbouncerTable,
        kind: MemberKind,
    ) -> PgbouncerConfig {
        if kind == MemberKind::Witness {
            let text = "a witness never performs a switchover (remove this table)";
            self.problem("pgbouncer", text);
        }
        if table.addresses.is_empty() {
            self.problem(
                "pgbouncer.addresses",
                "missing (expected a list of \"host:port\")",
            );
        }
        for (index, address) in table.addresses.iter().enumerate() {
            let key = format!("pgbouncer.addresses[{index}]");
            self.address(&key, address);
            if table.addresses[..index].contains(address) {
                self.problem(&key, format!("`{address}` is listed twice"));
            }
        }
        let local = self.local_pgbouncer(table);
        let user = table
            .user
            .clone()
            .unwrap_or_else(|| DEFAULT_USER.to_owned());
        if user.is_empty() {
            self.problem(
                "pgbouncer.user",
                "empty (expected one of PgBouncer's admin_users)",
            );
        }
        let password = self.secret(SecretSource {
            key: "pgbouncer.password",
            variable: "CLUSTERD_PGBOUNCER_PASSWORD",
            inline: &mut table.password,
            file: &table.password_file,
        });
        let mut pause_limit = DEFAULT_PAUSE_LIMIT;
        if let Some(text) = &table.pause_limit {
            let limits = Duration::from_millis(100)..=MAX_PAUSE_LIMIT;
            pause_limit = self.duration_in("pgbouncer.pause_limit", text, limits);
        }
        PgbouncerConfig {
            addresses: table.addresses.clone(),
            user,
            password,
            pause_limit,
            local,
        }
    }

    fn local_pgbouncer(&mut self, table: &PgbouncerTable) -> Option<LocalPgbouncer> {
        let (address, file) = match (&table.local, &table.include_file) {
            (Some(address), Some(file)) => (address, file),
            (None, None) => return None,
            (Some(_), None) => {
                let text = "missing (the file that the configuration of pgbouncer.local includes)";
                self.problem("pgbouncer.include_file", text);
                return None;
            }
            (None, Some(_)) => {
                let text =
                    "missing (host:port of the PgBouncer that includes pgbouncer.include_file)";
                self.problem("pgbouncer.local", text);
                return None;
            }
        };
        self.address("pgbouncer.local", address);
        let directory = file.parent().filter(|directory| directory.is_dir());
        if !file.is_absolute() || file.is_dir() || directory.is_none() {
            let text = format!(
                "`{}` is not a valid file path (expected an absolute path in an existing \
                 directory)",
                file.display()
            );
            self.problem("pgbouncer.include_file", text);
        }
        Some(LocalPgbouncer {
            address: address.clone(),
            include_file: file.clone(),
        })
    }
}
