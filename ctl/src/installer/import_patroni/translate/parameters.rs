//! Converts PostgreSQL parameters, with Patroni's precedence between the local and shared ones.

use cluster_core::base::units;
use cluster_core::features::settings::obsolete::{self, Obsolete};
use cluster_core::features::settings::parameters;

use super::translated::Translated;
use crate::installer::import_patroni::source::Source;
use crate::installer::import_patroni::yaml;

const LOCAL: &str = "postgres.parameters";
const SHARED: &str = "settings.parameters";

/// The parameters that Patroni takes only from the dynamic configuration, with the least number
/// that it accepts. Source: `CMDLINE_OPTIONS` in its `postgresql/config.py`.
const SHARED_ONLY: [(&str, i128); 10] = [
    ("max_connections", 25),
    ("max_locks_per_transaction", 32),
    ("max_prepared_transactions", 0),
    ("max_replication_slots", 4),
    ("max_wal_senders", 3),
    ("max_worker_processes", 2),
    ("track_commit_timestamp", 0),
    ("wal_keep_segments", 1),
    ("wal_keep_size", 16),
    ("wal_level", 0),
];

/// Values of `archive_command` that archive nothing.
const IDLE_COMMANDS: [&str; 6] = [":", "true", "/bin/true", "/usr/bin/true", "exit 0", "cd ."];

const OVERRIDDEN: &str = "overridden by this member's value";

impl Translated {
    pub(super) fn parameters(
        &mut self,
        postgresql: &mut Source,
        shared_postgresql: &mut Source,
        major: Option<u32>,
    ) {
        let mut local = postgresql.map("parameters");
        let mut shared = shared_postgresql.map("parameters");
        self.socket(&mut local, &mut shared);
        self.archiving(&mut local, &mut shared);
        self.recovery(&mut postgresql.map("recovery_conf"));
        self.recovery(&mut shared_postgresql.map("recovery_conf"));
        for (name, least) in SHARED_ONLY {
            local.skip(name, "Patroni ignores it outside the dynamic configuration");
            let value = shared.peek(name).and_then(yaml::Node::text);
            if value.is_some_and(|value| yaml::integer(&value).is_some_and(|value| value < least)) {
                shared.skip(name, format!("Patroni ignores values below {least}"));
            }
        }
        if shared.peek("wal_keep_size").is_some() {
            shared.skip("wal_keep_segments", "wal_keep_size takes precedence");
        }
        for (name, value) in usable(&mut local, major) {
            self.put(LOCAL, &name, value);
        }
        for (name, value) in usable(&mut shared, major) {
            if !parameters::executes_code(&name)
                && parameters::remote_problem(&name, &value).is_none()
            {
                self.put(SHARED, &name, value);
            } else if self.get(LOCAL, &name).is_some() {
                shared.note(&name, OVERRIDDEN);
            } else {
                shared.note(
                    &name,
                    "names a command or library, so it was moved to [postgres.parameters]; keep it \
                     the same on every member",
                );
                self.put(LOCAL, &name, value);
            }
        }
        for (key, role) in [
            ("parameters_primary", "primary"),
            ("parameters_replica", "standby"),
        ] {
            let mut source = shared_postgresql.map(key);
            for (name, value) in usable(&mut source, major) {
                match parameters::remote_problem(&name, &value) {
                    None => self.set(&format!("{role}.parameters.{name}"), &value),
                    Some(problem) => source.note(&name, problem),
                }
            }
            postgresql.map(key).skip_rest(&format!(
                "can only be set cluster-wide: clusterctl settings set {role}.parameters.NAME=VALUE"
            ));
        }
    }

    /// Keeps the Unix socket where local clients expect it.
    fn socket(&mut self, local: &mut Source, shared: &mut Source) {
        const NAME: &str = "unix_socket_directories";
        let source = effective(local, shared, NAME);
        let Some(list) = source.scalar(NAME) else {
            source.note(
                NAME,
                "is not set, so the socket is in PostgreSQL's built-in directory (Debian: \
                 /var/run/postgresql). clusterd puts it under state_dir; set postgres.socket_dir \
                 if local clients use it",
            );
            return;
        };
        let directories = list.split(',').map(str::trim);
        let mut directories = directories.filter(|entry| !entry.is_empty());
        match directories.next() {
            Some(first) if first.starts_with('/') => self.put("postgres", "socket_dir", first),
            Some(first) => source.note(
                NAME,
                format!(
                    "`{first}` is not an absolute path, so the socket will be under state_dir; set \
                     postgres.socket_dir if local clients use it"
                ),
            ),
            None => source.note(
                NAME,
                "is empty, but clusterd always creates a socket, under state_dir",
            ),
        }
        for other in directories {
            let advice = format!("`{other}`: postgres.socket_dir supports only one directory");
            source.note(NAME, advice);
        }
    }

    /// Keeps the operator's archiver. clusterd derives `archive_mode` from it.
    fn archiving(&mut self, local: &mut Source, shared: &mut Source) {
        let source = effective(local, shared, "archive_mode");
        let mode = source.parsed("archive_mode", "on, off or always", |mode| {
            if mode.eq_ignore_ascii_case("always") {
                return Some((true, true));
            }
            units::boolean(mode).map(|is_on| (is_on, false))
        });
        let (is_on, is_always) = mode.unwrap_or_default();
        if is_always {
            source.note(
                "archive_mode",
                "is managed by clusterd, which chooses the member that archives",
            );
        }
        let source = effective(local, shared, "archive_command");
        match source.text("archive_command") {
            Some(command) if IDLE_COMMANDS.contains(&command.trim()) => source.note(
                "archive_command",
                "archives nothing; configure backups in [backup]",
            ),
            Some(_) if !is_on => source.note(
                "archive_command",
                "is not imported, because archive_mode is not on in this configuration",
            ),
            Some(command) => self.put_command(source, "archive_command", &command),
            None => {}
        }
        let source = effective(local, shared, "restore_command");
        if let Some(command) = source.text("restore_command") {
            self.put_command(source, "restore_command", &command);
        }
    }

    fn recovery(&mut self, recovery: &mut Source) {
        if let Some(command) = recovery.text("restore_command") {
            self.put_command(recovery, "restore_command", &command);
        }
        if let Some(delay) = recovery.text("recovery_min_apply_delay") {
            self.put(LOCAL, "recovery_min_apply_delay", delay);
        }
        recovery.skip_rest("clusterd manages recovery; configure backups in [backup]");
    }

    fn put_command(&mut self, source: &Source, name: &str, command: &str) {
        let command = command.trim();
        if command.contains(['\n', '\r', '\0']) {
            source.problem(name, "expected a shell command on one line");
        }
        if self.get(LOCAL, name).is_some_and(|other| other != command) {
            source.note(
                name,
                "replaces the different command in postgresql.parameters",
            );
        }
        self.put(LOCAL, name, command);
    }
}

/// Returns the source whose value of `name` is in effect.
fn effective<'a>(local: &'a mut Source, shared: &'a mut Source, name: &str) -> &'a mut Source {
    if local.peek(name).is_none() && shared.peek(name).is_some() {
        return shared;
    }
    shared.skip(name, OVERRIDDEN);
    local
}

/// Consumes all parameters and returns those that may be set, in their current form.
fn usable(source: &mut Source, major: Option<u32>) -> Vec<(String, String)> {
    let mut usable = Vec::new();
    for (key, written) in source.scalars() {
        let (name, mut value) = match obsolete::current(&key, written.trim_end_matches('\n'), major)
        {
            Ok(parameter) => parameter,
            Err(error @ Obsolete::Removed(_)) => {
                source.note(&key, error);
                continue;
            }
            Err(error @ Obsolete::Segments(_)) => {
                source.problem(&key, error);
                continue;
            }
        };
        if name == "synchronous_commit" && units::boolean(&value) == Some(true) {
            value = "on".to_owned();
        }
        if let Some(problem) = parameters::problem(&name, &value) {
            source.note(&key, problem);
            continue;
        }
        if !name.eq_ignore_ascii_case(&key) {
            source.note(&key, format!("imported as {name} = {value}"));
        }
        usable.push((name, value));
    }
    usable
}
