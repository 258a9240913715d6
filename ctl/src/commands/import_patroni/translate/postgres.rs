//! Converts PostgreSQL settings: directories, roles, `pg_hba.conf` and parameters.

use cluster_core::model::settings::parameters;
use toml::Value;

use crate::commands::import_patroni::source::Source;

use super::{FOLDER, Translated};

impl Translated {
    pub(super) fn postgres(&mut self, postgresql: &mut Source) {
        for (patroni_key, clusterd_key) in [("data_dir", "data_dir"), ("bin_dir", "bin_dir")] {
            match postgresql.text(patroni_key) {
                Some(value) => self.put("postgres", clusterd_key, value),
                None => self.problem(format!(
                    "postgresql.{patroni_key}: missing, and clusterd has no default"
                )),
            }
        }
        let mut roles = postgresql.map("authentication");
        for (role, user, file) in [
            ("superuser", "superuser", "superuser-password"),
            ("replication", "replication_user", "replication-password"),
            ("rewind", "rewind_user", "rewind-password"),
        ] {
            let mut credentials = roles.map(role);
            if let Some(name) = credentials.text("username") {
                self.put("postgres", user, name);
            }
            if let Some(password) = credentials.text("password") {
                let key = format!("{}_file", file.replace('-', "_"));
                self.put("postgres", &key, format!("{FOLDER}/{file}"));
                self.secrets.insert(file.to_owned(), password);
            } else if role != "superuser" {
                self.problem(format!(
                    "postgresql.authentication.{role}.password: missing; members need it to \
                     connect over TCP. Add a password, the same on every host, to a copy of \
                     this file and import the copy. clusterd sets it on the role and creates \
                     the role if necessary (postgres.{}_file)",
                    file.replace('-', "_")
                ));
            }
            for (patroni_key, clusterd_key) in [
                ("sslmode", "sslmode"),
                ("sslcert", "ssl_cert"),
                ("sslkey", "ssl_key"),
                ("sslrootcert", "ssl_ca"),
            ] {
                if let Some(value) = credentials.text(patroni_key)
                    && role == "replication"
                {
                    self.put("postgres", clusterd_key, value);
                }
            }
            for path in credentials.remaining() {
                self.skip_with_advice(&path, "has no equivalent");
            }
        }
    }

    pub(super) fn hba(
        &mut self,
        postgresql: &mut Source,
        shared: &mut Source,
        bootstrap: &mut Source,
    ) {
        let mut lines = postgresql.list("pg_hba");
        if lines.is_empty() {
            lines = shared.list("pg_hba");
        }
        if lines.is_empty() {
            lines = bootstrap.list("pg_hba");
        }
        shared.discard("pg_hba");
        bootstrap.discard("pg_hba");
        let replication = self.get("postgres", "replication_user");
        let replication = replication.and_then(Value::as_str).unwrap_or("replicator");
        let is_members = |line: &String| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let has = |index: usize, wanted: &[&str]| {
                let list = fields.get(index).copied().unwrap_or_default();
                list.split(',')
                    .all(|entry| wanted.contains(&entry.trim_matches('"')))
            };
            has(1, &["replication"]) && has(2, &["all", replication])
        };
        let (member_lines, client_lines): (Vec<String>, Vec<String>) =
            lines.into_iter().partition(is_members);
        for line in member_lines {
            let text = format!("`{line}`: not needed, clusterd adds the entries for its members");
            self.skip_with_advice("postgresql.pg_hba", text);
        }
        let client_lines: Vec<Value> = client_lines.into_iter().map(Value::from).collect();
        self.put("postgres", "hba", client_lines);
    }

    /// Keeps the Unix socket where local clients expect it.
    fn socket(&mut self, local: &mut Source, cluster_wide: &mut Source) {
        const NAME: &str = "unix_socket_directories";
        let path = local.path_of(NAME);
        let (local, cluster_wide) = (local.text(NAME), cluster_wide.text(NAME));
        let Some(list) = local.or(cluster_wide) else {
            self.skip_with_advice(
                &path,
                "is not set, so the socket is in PostgreSQL's built-in directory (Debian: \
                 /var/run/postgresql). clusterd puts it under state_dir; set \
                 postgres.socket_dir if local clients use it",
            );
            return;
        };
        let mut directories = list
            .split(',')
            .map(str::trim)
            .filter(|entry| !entry.is_empty());
        match directories.next() {
            Some(first) if first.starts_with('/') => self.put("postgres", "socket_dir", first),
            Some(first) => self.skip_with_advice(
                &path,
                format!(
                    "`{first}` is not an absolute path, so the socket will be under \
                     state_dir; set postgres.socket_dir if local clients use it"
                ),
            ),
            None => self.skip_with_advice(
                &path,
                "is empty, but clusterd always creates a socket, under state_dir",
            ),
        }
        for other in directories {
            self.skip_with_advice(
                &path,
                format!("`{other}`: postgres.socket_dir supports only one directory"),
            );
        }
    }

    pub(super) fn parameters(&mut self, postgresql: &mut Source, shared: &mut Source) {
        let (mut local, mut cluster_wide) =
            (postgresql.map("parameters"), shared.map("parameters"));
        self.socket(&mut local, &mut cluster_wide);
        let (local, cluster_wide) = (local.texts(), cluster_wide.texts());
        self.parameters_into("postgres.parameters", local, false);
        self.parameters_into("settings.parameters", cluster_wide, true);
        for (patroni_key, clusterd_key) in [
            ("parameters_primary", "primary"),
            ("parameters_replica", "standby"),
        ] {
            for (name, value) in shared.map(patroni_key).texts() {
                match parameters::remote_problem(&name, &value) {
                    None => self.commands.push(format!(
                        "clusterctl settings set {}",
                        quoted(&format!("{clusterd_key}.parameters.{name}={value}"))
                    )),
                    Some(problem) => {
                        self.skip_with_advice(&format!("postgresql.{patroni_key}.{name}"), problem)
                    }
                }
            }
            for (name, _) in postgresql.map(patroni_key).texts() {
                self.skip_with_advice(
                    &format!("postgresql.{patroni_key}.{name}"),
                    format!(
                        "can only be set cluster-wide: clusterctl settings set \
                     {clusterd_key}.parameters.{name}=…"
                    ),
                );
            }
        }
    }

    fn parameters_into(&mut self, table: &str, entries: Vec<(String, String)>, is_shared: bool) {
        for (name, value) in entries {
            let path = if is_shared {
                format!("postgresql.parameters.{name} (shared)")
            } else {
                format!("postgresql.parameters.{name}")
            };
            match parameters::problem(&name, &value) {
                Some(problem) => self.skip_with_advice(&path, problem),
                None if is_shared && parameters::executes_code(&name) => {
                    self.skip_with_advice(
                        &path,
                        "names a command or library, so it was moved to \
                         [postgres.parameters]; keep it the same on every member",
                    );
                    // A local value has already been stored and takes precedence, as in Patroni.
                    if self.get("postgres.parameters", &name).is_none() {
                        self.put("postgres.parameters", &name, value);
                    }
                }
                None => self.put(table, &name, value),
            }
        }
    }

    pub(super) fn initdb(&mut self, bootstrap: &mut Source) {
        for option in bootstrap.list("initdb") {
            match option.split_once(": ") {
                Some(("encoding", value)) => self.put("postgres", "encoding", value),
                Some(("locale", value)) => self.put("postgres", "locale", value),
                None if option == "data-checksums" => {}
                _ => self.skip_with_advice(
                    "bootstrap.initdb",
                    format!("`{option}` is not passed to initdb"),
                ),
            }
        }
    }
}

/// Quotes `text` for a shell if necessary.
pub(super) fn quoted(text: &str) -> String {
    let is_plain = text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "._=-,/:".contains(c));
    if is_plain {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', "'\\''"))
    }
}
