//! Validates `[postgres]`: directories, roles, `initdb` options and client authentication.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cluster_core::base::address::without_brackets;
use cluster_core::base::units;
use cluster_core::cluster::view::DurableState;
use cluster_core::features::settings::parameters;
use cluster_core::{MemberKind, MemberName};
use cluster_postgres::{AppDatabase, BootstrapOptions, PostgresOptions, ReplicationTls, Role};
use nix::unistd::{Uid, User};

use super::super::ReconcileOptions;
use super::super::archiving::Archives;
use super::super::file::{ConfigFile, PostgresTable};
use super::security::SecretSource;
use super::{Validator, Values};

/// The binaries that must be in `bin_dir`.
pub(crate) const PROGRAMS: [&str; 6] = [
    "postgres",
    "initdb",
    "pg_basebackup",
    "pg_rewind",
    "pg_controldata",
    "psql",
];

/// The connection types that can start a line of `pg_hba.conf`.
const HBA_CONNECTION_TYPES: [&str; 6] = [
    "local",
    "host",
    "hostssl",
    "hostnossl",
    "hostgssenc",
    "hostnogssenc",
];

/// The server encodings of PostgreSQL 13 to 18 (see "Character Set Support" in the manual).
const ENCODINGS: &str = "EUC_CN EUC_JIS_2004 EUC_JP EUC_KR EUC_TW ISO_8859_5 ISO_8859_6 ISO_8859_7 \
    ISO_8859_8 KOI8R KOI8U LATIN1 LATIN2 LATIN3 LATIN4 LATIN5 LATIN6 LATIN7 LATIN8 LATIN9 LATIN10 \
    MULE_INTERNAL SQL_ASCII UTF8 WIN866 WIN874 WIN1250 WIN1251 WIN1252 WIN1253 WIN1254 WIN1255 \
    WIN1256 WIN1257 WIN1258";

/// The additional libpq parameters allowed between members: those that affect the transport, but
/// not the host or role (see "Parameter Key Words" in the manual, PostgreSQL 13 to 18).
const CONNINFO: [&str; 12] = [
    "channel_binding",
    "gssencmode",
    "gssdelegation",
    "gsslib",
    "krbsrvname",
    "require_auth",
    "ssl_max_protocol_version",
    "ssl_min_protocol_version",
    "sslcrl",
    "sslcrldir",
    "sslnegotiation",
    "sslsni",
];

/// libpq's `sslmode`.
const SSL_MODES: [&str; 6] = [
    "disable",
    "allow",
    "prefer",
    "require",
    "verify-ca",
    "verify-full",
];

/// The major version that an upgrade has put in place of the configured one. A record that cannot
/// be read is reported when the daemon starts.
fn upgraded_major(state_dir: &Path) -> Option<u32> {
    let record = std::fs::read(state_dir.join(DurableState::FILE)).ok()?;
    serde_json::from_slice::<DurableState>(&record).ok()?.major
}

impl Validator<'_> {
    /// Returns `None` on a witness.
    pub(super) fn postgres(
        &mut self,
        file: &mut ConfigFile,
        kind: MemberKind,
        member: &MemberName,
        bootstrap: BootstrapOptions,
        archives: &Archives,
    ) -> Option<PostgresOptions> {
        let table = match (kind, &mut file.postgres) {
            (MemberKind::Database, Some(table)) => Ok(table),
            (MemberKind::Database, None) => {
                Err("missing (a member of kind database needs this table)")
            }
            (MemberKind::Witness, Some(_)) => {
                Err("a witness has no PostgreSQL (remove this table)")
            }
            (MemberKind::Witness, None) => return None,
        };
        let table = self.valid("postgres", table)?;
        let state_dir = &file.state_dir;
        let configured_bin_dir = table.bin_dir.clone();
        let socket_dir = self.directories(table, state_dir);
        let os_user = self.os_user(table.os_user.as_deref());
        table.os_user = Some(os_user.clone());
        let superuser_password = self.secret(SecretSource {
            key: "postgres.superuser_password",
            variable: "CLUSTERD_SUPERUSER_PASSWORD",
            inline: &mut table.superuser_password,
            file: &table.superuser_password_file,
        });
        let replication = self.role(
            table.replication_user.clone(),
            SecretSource {
                key: "postgres.replication_password",
                variable: "CLUSTERD_REPLICATION_PASSWORD",
                inline: &mut table.replication_password,
                file: &table.replication_password_file,
            },
        );
        let rewind = self.role(
            table.rewind_user.clone(),
            SecretSource {
                key: "postgres.rewind_password",
                variable: "CLUSTERD_REWIND_PASSWORD",
                inline: &mut table.rewind_password,
                file: &table.rewind_password_file,
            },
        );
        let app = self.app(table);
        self.role_names(table);
        self.hba(&table.hba);
        if table.listen.iter().any(|address| address.trim().is_empty()) {
            self.problem(
                "postgres.listen",
                "contains an empty address (use \"*\" for all addresses)",
            );
        }
        if !ENCODINGS
            .split_whitespace()
            .any(|known| known == table.encoding)
        {
            let text = format!(
                "`{}` is not a server encoding ({ENCODINGS})",
                table.encoding
            );
            self.problem("postgres.encoding", text);
        }
        let socket_mode =
            u32::from_str_radix(table.socket_mode.as_deref().unwrap_or("777"), 8).ok();
        let socket_mode = socket_mode.filter(|mode| mode & !0o777 == 0 && mode & 0o200 != 0);
        if socket_mode.is_none() {
            let text = "expected an octal mode that lets the owner write, such as \"0770\"";
            self.problem("postgres.socket_mode", text);
        }
        let listen = table.listen.iter().map(|host| without_brackets(host));
        let readable = archives.backup.as_ref().filter(|own| own.is_readable());
        let upstream = archives.upstream.as_ref();
        Some(PostgresOptions {
            member: member.clone(),
            bin_dir: table.bin_dir.clone(),
            configured_bin_dir,
            data_dir: table.data_dir.clone(),
            wal_dir: table.wal_dir.clone(),
            tablespace_map: self.tablespace_map(table),
            state_dir: state_dir.join("postgres"),
            socket_dir,
            socket_mode: socket_mode?,
            socket_group: table.socket_group.clone().unwrap_or_default(),
            listen_addresses: listen.map(str::to_owned).collect(),
            port: table.port,
            os_user,
            superuser: table.superuser.clone(),
            rotated: cluster_postgres::RotatedPasswords::default(),
            superuser_password,
            app,
            replication_tls: self.replication_tls(table),
            archive_command: archives.archive_command(state_dir),
            external_delivery: archives.external_delivery(),
            external_restore_command: archives.external_restore_command(),
            fetch_command: readable.map(|backup| archives.fetch_command(&backup.read)),
            upstream_fetch_command: upstream.map(|from| archives.fetch_command(from)),
            parameters: self.member_parameters(table.parameters.clone()),
            wal_segment_mb: self.wal_segment(&table.wal_segment_size),
            locale: table.locale.clone(),
            encoding: table.encoding.clone(),
            bootstrap,
            hba_lines: table.hba.clone(),
            divergent_wal_cap_bytes: self
                .bytes("postgres.divergent_wal_cap", &table.divergent_wal_cap),
            clone_rate_kb: self.clone_rate(table.clone_rate_limit.as_deref()),
            clone_compression: table.clone_compression.clone(),
            clone_command: table.clone_command.clone(),
            clone_options: self.clone_options(&table.clone_options),
            // Last, so that a missing password does not hide the problems of other keys.
            replication: replication?,
            rewind: rewind?,
        })
    }

    pub(super) fn reconcile(&mut self, table: &PostgresTable) -> ReconcileOptions {
        let analyze_delay = self.duration("postgres.analyze_delay", &table.analyze_delay);
        ReconcileOptions {
            clone_in_place: table.clone_in_place,
            clone_from_backup: self.clone_methods(table),
            analyze_delay: table.analyze_after_promotion.then_some(analyze_delay),
            prewarm: self.prewarm(table),
        }
    }

    /// Returns the directory of the socket.
    fn directories(&mut self, table: &mut PostgresTable, state_dir: &Path) -> PathBuf {
        self.directory("postgres.bin_dir", &table.bin_dir);
        if let Some(major) = upgraded_major(state_dir) {
            let found = cluster_host::installation::find(&table.bin_dir, major);
            table.bin_dir = found.unwrap_or_else(|| table.bin_dir.clone());
        }
        if table.bin_dir.is_absolute() {
            let missing: Vec<&str> = PROGRAMS
                .into_iter()
                .filter(|program| !table.bin_dir.join(program).is_file())
                .collect();
            if !missing.is_empty() {
                let text = format!(
                    "{} does not contain {} ({})",
                    table.bin_dir.display(),
                    missing.join(", "),
                    installed_hint()
                );
                self.problem("postgres.bin_dir", text);
            }
        }
        self.directory("postgres.data_dir", &table.data_dir);
        let reason = "a clone or rewind replaces the contents of that directory";
        if !table.data_dir.is_empty() && state_dir.starts_with(&table.data_dir) {
            self.problem(
                "state_dir",
                format!("must not be inside postgres.data_dir ({reason})"),
            );
        }
        if let Some(wal_dir) = &table.wal_dir {
            self.directory("postgres.wal_dir", wal_dir);
            if wal_dir.starts_with(&table.data_dir) {
                self.problem(
                    "postgres.wal_dir",
                    format!("must not be inside postgres.data_dir ({reason})"),
                );
            }
        }
        if let Some(socket_dir) = &table.socket_dir {
            self.directory("postgres.socket_dir", socket_dir);
        }
        let socket = table.socket_dir.get_or_insert(state_dir.join("socket"));
        // `sun_path` holds 107 bytes and a NUL; PostgreSQL appends `/.s.PGSQL.65535`.
        if socket.as_os_str().len() + "/.s.PGSQL.65535".len() > 107 {
            self.problem(
                "postgres.socket_dir",
                format!(
                    "{} is too long for a Unix socket (at most 92 bytes)",
                    socket.display()
                ),
            );
        }
        socket.clone()
    }

    fn os_user(&mut self, given: Option<&str>) -> String {
        let me = Uid::effective();
        let current = cluster_host::user::current_name();
        let wanted = match given {
            Some(name) => name.to_owned(),
            None if me.is_root() => "postgres".to_owned(),
            None => current.clone().unwrap_or_else(|| "postgres".to_owned()),
        };
        match User::from_name(&wanted) {
            Ok(Some(user)) if user.uid.is_root() => {
                self.problem("postgres.os_user", "PostgreSQL cannot run as root (name another user)");
            }
            Ok(Some(user)) if !me.is_root() && user.uid != me => self.problem(
                "postgres.os_user",
                format!(
                    "only root can run PostgreSQL as {wanted} (start clusterd as root or as {wanted})"
                ),
            ),
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => self.problem(
                "postgres.os_user",
                format!("user `{wanted}` does not exist on this host (create it or name another)"),
            ),
        }
        wanted
    }

    fn role(&mut self, name: String, source: SecretSource<'_>) -> Option<Role> {
        let key = source.key;
        let variable = source.variable;
        let has_file = source.file.is_some();
        let password = self.secret(source);
        if password.is_none() && !has_file {
            self.problem(key, format!("missing (set {key}_file, or {variable})"));
        }
        Some(Role {
            name,
            password: password?,
        })
    }

    fn app(&mut self, table: &mut PostgresTable) -> Option<AppDatabase> {
        let (Some(database), Some(user)) = (table.app_database.clone(), table.app_user.clone())
        else {
            if table.app_database.is_some() || table.app_user.is_some() {
                self.problem(
                    "postgres.app_database",
                    "app_database and app_user must be set together",
                );
            }
            return None;
        };
        let owner = self.role(
            user,
            SecretSource {
                key: "postgres.app_password",
                variable: "CLUSTERD_APP_PASSWORD",
                inline: &mut table.app_password,
                file: &table.app_password_file,
            },
        );
        Some(AppDatabase {
            database,
            owner: owner?,
        })
    }

    fn role_names(&mut self, table: &PostgresTable) {
        let mut named = vec![
            ("postgres.superuser", table.superuser.as_str()),
            ("postgres.replication_user", table.replication_user.as_str()),
            ("postgres.rewind_user", table.rewind_user.as_str()),
        ];
        if let Some(user) = &table.app_user {
            named.push(("postgres.app_user", user));
        }
        for (index, (key, name)) in named.iter().enumerate() {
            if name.is_empty() || name.len() > 63 || name.starts_with("pg_") {
                self.problem(
                    key,
                    format!(
                        "`{name}` is not a valid role name (1 to 63 bytes, not starting with pg_)"
                    ),
                );
            }
            if let Some((other, _)) = named[..index].iter().find(|(_, earlier)| earlier == name) {
                self.problem(
                    key,
                    format!("same role as {other} (the roles must be distinct)"),
                );
            }
        }
    }

    fn hba(&mut self, lines: &[String]) {
        for (index, line) in lines.iter().enumerate() {
            let key = format!("postgres.hba[{index}]");
            let first = line.split_whitespace().next().unwrap_or_default();
            if line.contains('\n') {
                self.problem(&key, "contains a line break (use one entry per line)");
            } else if !first.starts_with('#') && !HBA_CONNECTION_TYPES.contains(&first) {
                self.problem(
                    &key,
                    format!(
                        "`{line}` is not a valid pg_hba.conf line (example: host all all \
                         10.0.0.0/8 scram-sha-256)"
                    ),
                );
            }
        }
    }

    fn wal_segment(&mut self, text: &str) -> u32 {
        // Release 0.1.0 accepted 0, which works on every member that does not run initdb.
        if units::bytes(text) == Ok(0) {
            let default = PostgresTable::default().wal_segment_size;
            self.warnings.push(format!(
                "postgres.wal_segment_size: `{text}` is not a valid segment size (using {default})"
            ));
            return self.wal_segment(&default);
        }
        let bytes = self.bytes("postgres.wal_segment_size", text);
        let megabytes = u32::try_from(bytes >> 20).unwrap_or(0);
        let is_valid =
            bytes == u64::from(megabytes) << 20 && megabytes.is_power_of_two() && megabytes <= 1024;
        if bytes != 0 && !is_valid {
            self.problem(
                "postgres.wal_segment_size",
                format!(
                    "`{text}` is not a valid segment size (expected a power of two from 1MB to \
                 1024MB)"
                ),
            );
        }
        megabytes
    }

    fn replication_tls(&mut self, table: &PostgresTable) -> ReplicationTls {
        if let Some(mode) = &table.sslmode {
            self.one_of("postgres.sslmode", mode, &SSL_MODES);
        }
        let files = [
            ("postgres.ssl_cert", &table.ssl_cert),
            ("postgres.ssl_key", &table.ssl_key),
            ("postgres.ssl_ca", &table.ssl_ca),
        ];
        for (key, path) in files {
            if let Some(path) = path {
                self.readable(key, path);
            }
        }
        if table.ssl_cert.is_some() != table.ssl_key.is_some() {
            self.problem(
                "postgres.ssl_cert",
                "ssl_cert and ssl_key must be set together",
            );
        }
        if table
            .sslmode
            .as_ref()
            .is_some_and(|m| m.starts_with("verify"))
            && table.ssl_ca.is_none()
        {
            self.problem(
                "postgres.ssl_ca",
                "missing (required by sslmode verify-ca and verify-full)",
            );
        }
        for name in table.conninfo.keys() {
            if !CONNINFO.contains(&name.as_str()) {
                let text = format!("not allowed (allowed: {})", CONNINFO.join(", "));
                self.problem(&format!("postgres.conninfo.{name}"), text);
            }
        }
        ReplicationTls {
            builtin: std::sync::Arc::default(),
            source: None,
            extra: table.conninfo.clone(),
            sslmode: table.sslmode.clone(),
            certificate: table.ssl_cert.clone(),
            key: table.ssl_key.clone(),
            root_certificate: table.ssl_ca.clone(),
        }
    }

    /// Omits the commands that [`Archives`] wraps.
    fn member_parameters(&mut self, mut values: Values) -> BTreeMap<String, String> {
        let wrapped = ["archive_command", "restore_command"];
        values.retain(|name, _| !wrapped.contains(&name.to_ascii_lowercase().as_str()));
        let parameters = self.parameters("postgres.parameters", &values);
        for (name, value) in &parameters {
            self.redact_parameter(name, value);
        }
        parameters
    }

    pub(super) fn parameters(&mut self, table: &str, values: &Values) -> BTreeMap<String, String> {
        let mut validated = BTreeMap::new();
        for (given, text) in self.scalars(table, values) {
            let name = given.to_ascii_lowercase();
            // Include directives are allowed in a member's own file. Cluster settings get a
            // stricter check later.
            if let Some(problem) = parameters::stored_problem(&name, &text) {
                self.problem(&format!("{table}.{given}"), problem);
            }
            validated.insert(name, text);
        }
        validated
    }
}

/// Returns a hint that lists the PostgreSQL installations found on this host.
fn installed_hint() -> String {
    let found = cluster_host::installation::packaged();
    let found: Vec<_> = found.iter().map(|path| path.to_string_lossy()).collect();
    if found.is_empty() {
        "install PostgreSQL and set the directory of its binaries".to_owned()
    } else {
        format!("found on this host: {}", found.join(", "))
    }
}
