//! Restrictions on which PostgreSQL parameters users may set, and where.
//!
//! Only names, basic syntax and the few values that affect durability are checked here. PostgreSQL
//! validates the other values on every member before a change is proposed.

/// The reasons why clusterd manages a parameter. Each completes the sentence "it …".
const FROM_CONFIG_FILE: &str = "is derived from the member's config file";
const STREAMING: &str = "controls replication, which follows the current primary";
const DURABILITY: &str =
    "affects the durability of acknowledged commits (use the settings mode and sync_standbys)";
const RECOVERY: &str = "controls where recovery ends, which the timeline ledger determines";
const ARCHIVE: &str = "controls WAL archiving (use [backup] in the config file)";
const SLOTS: &str = "preserves logical slots across a failover (use the setting slots.NAME)";
const SUPERVISION: &str = "is needed to supervise the server";

/// The parameters that the daemon manages, sorted, each with the reason. Users cannot set them, and
/// they are removed from `postgresql.auto.conf`.
pub const MANAGED: &[(&str, &str)] = &[
    ("allow_alter_system", SUPERVISION),
    ("archive_cleanup_command", ARCHIVE),
    ("archive_command", ARCHIVE),
    ("archive_library", ARCHIVE),
    ("archive_mode", ARCHIVE),
    ("cluster_name", FROM_CONFIG_FILE),
    ("clusterd.rule", DURABILITY),
    ("config_file", FROM_CONFIG_FILE),
    ("data_directory", FROM_CONFIG_FILE),
    ("data_sync_retry", DURABILITY),
    ("external_pid_file", FROM_CONFIG_FILE),
    ("fsync", DURABILITY),
    ("full_page_writes", DURABILITY),
    ("hba_file", FROM_CONFIG_FILE),
    ("hot_standby", SUPERVISION),
    ("ident_file", FROM_CONFIG_FILE),
    ("lc_messages", SUPERVISION),
    ("listen_addresses", FROM_CONFIG_FILE),
    ("port", FROM_CONFIG_FILE),
    ("primary_conninfo", STREAMING),
    ("primary_slot_name", STREAMING),
    ("promote_trigger_file", STREAMING),
    ("recovery_end_command", RECOVERY),
    ("recovery_target", RECOVERY),
    ("recovery_target_action", RECOVERY),
    ("recovery_target_inclusive", RECOVERY),
    ("recovery_target_lsn", RECOVERY),
    ("recovery_target_name", RECOVERY),
    ("recovery_target_time", RECOVERY),
    ("recovery_target_timeline", RECOVERY),
    ("recovery_target_xid", RECOVERY),
    ("restart_after_crash", SUPERVISION),
    ("restore_command", ARCHIVE),
    ("sync_replication_slots", SLOTS),
    ("synchronized_standby_slots", SLOTS),
    ("synchronous_standby_names", DURABILITY),
    ("unix_socket_directories", FROM_CONFIG_FILE),
    ("unix_socket_group", FROM_CONFIG_FILE),
    ("unix_socket_permissions", FROM_CONFIG_FILE),
    ("update_process_title", SUPERVISION),
    ("wal_log_hints", DURABILITY),
];

/// The parameters that a standby must not set lower than the value recorded by the primary. See
/// "Administrator's Overview" under "Hot Standby" in the PostgreSQL manual, versions 13 to 18.
pub const NEEDED_BY_RECOVERY: [&str; 5] = [
    "max_connections",
    "max_worker_processes",
    "max_wal_senders",
    "max_prepared_transactions",
    "max_locks_per_transaction",
];

/// PostgreSQL's parameters, from version 13 to 18, that cannot name code whatever their value.
const SAFE_PARAMETERS: &str = include_str!("safe_parameters.txt");

/// Parameters that name a command or a library, or contain code to execute.
const CODE_PARAMETERS: &[&str] = &[
    "dynamic_library_path",
    "extension_control_path",
    "extension_destdir",
    "jit_provider",
    "local_preload_libraries",
    "oauth_validator_libraries",
    "session_preload_libraries",
    "shared_preload_libraries",
    "ssl_passphrase_command",
];
/// How the parameters of extensions end that name or contain code.
const CODE_SUFFIXES: &[&str] = &[
    "_init",
    "classpath",
    "command",
    "libjvm_location",
    "libraries",
    "library",
    "module_path",
    "program",
    "script",
    "start_proc",
    "vmoptions",
];
/// No extension has this prefix, which is the usual one for an application's own parameters.
const APPLICATION_PREFIX: &str = "app.";

/// The `synchronous_commit` values that preserve the durability guarantee of the mode.
const DURABLE_COMMIT_LEVELS: &[&str] = &["on", "remote_apply"];
/// The `log_min_messages` values that suppress warnings.
const LEVELS_WITHOUT_WARNINGS: &[&str] = &["error", "log", "fatal", "panic"];

/// Maximum value length in bytes: enough for any list of names, yet small for the Raft log.
const MAX_VALUE_BYTES: usize = 4096;
/// Maximum number of parameters for the cluster, a role or a member. PostgreSQL has about 400.
pub const MAX_PARAMETERS: usize = 500;

/// Why clusterd manages this parameter, or `None` if it does not. The name is case-insensitive.
pub fn managed(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    MANAGED
        .iter()
        .find(|(managed, _)| *managed == name)
        .map(|(_, reason)| *reason)
}

/// Names of [`MANAGED`].
pub fn managed_names() -> Vec<&'static str> {
    MANAGED.iter().map(|(name, _)| *name).collect()
}

/// Whether the parameter is known to execute code. Only [`super::libraries`] may be set over the network.
pub fn executes_code(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    CODE_PARAMETERS.contains(&name.as_str())
        || is_of_extension(&name) && CODE_SUFFIXES.iter().any(|end| name.ends_with(end))
}

fn is_of_extension(name: &str) -> bool {
    name.contains('.') && !name.starts_with(APPLICATION_PREFIX)
}

/// Whether the value certainly names no code. Of a parameter that a later version of PostgreSQL adds,
/// that is known only for a number or a Boolean.
fn is_harmless(name: &str, value: &str) -> bool {
    let (name, value) = (name.to_ascii_lowercase(), value.trim().to_ascii_lowercase());
    if name.contains('.') {
        let is_path = ["/", "./", "../", "$libdir"]
            .iter()
            .any(|start| value.starts_with(start));
        // pg_cron's host can be a socket directory.
        return !is_path || !is_of_extension(&name) || name == "cron.host";
    }
    let number = value.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    SAFE_PARAMETERS.split_whitespace().any(|safe| safe == name)
        || number.trim_end().parse::<f64>().is_ok()
        || ["on", "off", "true", "false", "yes", "no"].contains(&value.as_str())
}

/// Whether `postgresql.conf` treats this name as an instruction to read another file.
pub fn is_directive(name: &str) -> bool {
    ["include", "include_dir", "include_if_exists"].contains(&name.to_ascii_lowercase().as_str())
}

/// Whether this value lets commits return before the replication mode's guarantee holds.
pub fn weakens_durability(name: &str, value: &str) -> bool {
    name.eq_ignore_ascii_case("synchronous_commit")
        && !DURABLE_COMMIT_LEVELS.contains(&value.trim().to_ascii_lowercase().as_str())
}

/// Validates a parameter from any source and returns the error message if it is invalid.
pub fn problem(name: &str, value: &str) -> Option<String> {
    if is_directive(name) {
        return Some(
            "is a directive, not a parameter (set the included parameters instead)".to_owned(),
        );
    }
    stored_problem(name, value)
}

/// The part of [`problem`] that applies to stored settings. It must never become stricter, because
/// `apply` uses it on log entries that older versions accepted.
pub fn stored_problem(name: &str, value: &str) -> Option<String> {
    let lower = name.to_ascii_lowercase();
    if let Some(reason) = managed(name) {
        return Some(format!("is managed by clusterd: it {reason}"));
    }
    if !is_name(name) {
        return Some(
            "is not a valid name of a parameter (use letters, digits, _ and .)".to_owned(),
        );
    }
    if value.contains(['\n', '\r', '\0']) {
        return Some("the value must not contain a line break".to_owned());
    }
    if value.len() > MAX_VALUE_BYTES {
        return Some(format!(
            "the value is too long (at most {MAX_VALUE_BYTES} bytes)"
        ));
    }
    if lower == "wal_level" && !["replica", "logical"].contains(&value) {
        return Some("standbys require replica or logical".to_owned());
    }
    let value = value.trim().to_ascii_lowercase();
    if weakens_durability(name, &value) {
        return Some(
            "commits would be acknowledged before a standby has flushed them (use on or \
             remote_apply; a role or session that can tolerate data loss may set a lower \
             level for itself)"
                .to_owned(),
        );
    }
    if lower == "log_min_messages" && LEVELS_WITHOUT_WARNINGS.contains(&value.as_str()) {
        return Some(
            "must not suppress warnings, which are used to count cancelled waits for a \
             synchronous standby (use warning or below)"
                .to_owned(),
        );
    }
    None
}

/// Like [`problem`], with the additional restrictions for parameters set over the network.
pub fn remote_problem(name: &str, value: &str) -> Option<String> {
    problem(name, value).or_else(|| {
        // The collector could otherwise be made to append to a configuration file or a script.
        let is_log =
            !value.contains('/') && (value.contains(".log") || value.starts_with("postgresql-"));
        if name.eq_ignore_ascii_case("log_filename") && !is_log {
            return Some(
                "must be a file name that contains .log or begins with postgresql- (other names \
                 can be set in [postgres.parameters])"
                    .to_owned(),
            );
        }
        let lists = [super::libraries::PARAMETER, "output_plugin_libraries"];
        if lists.iter().any(|list| name.eq_ignore_ascii_case(list)) {
            return super::libraries::problem(value);
        }
        let cause = if executes_code(name) {
            "can execute code"
        } else if !is_harmless(name, value) {
            "is unrecognized, and its value could name code"
        } else {
            return None;
        };
        Some(format!(
            "{cause}, so it may be set only in a member's config file ([postgres.parameters])"
        ))
    })
}

fn is_name(name: &str) -> bool {
    name.len() <= 128
        && name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_sorted_and_has_no_duplicates() {
        assert!(MANAGED.windows(2).all(|pair| pair[0].0 < pair[1].0));
        assert!(CODE_PARAMETERS.windows(2).all(|pair| pair[0] < pair[1]));
    }

    #[test]
    fn rejected_parameters_report_the_reason() {
        for (name, value, expected) in [
            ("Fsync", "off", "acknowledged commits"),
            ("primary_conninfo", "x", "controls replication"),
            ("work mem", "1MB", "name of a parameter"),
            ("work_mem", "1MB\nfsync = off", "line break"),
            ("wal_level", "minimal", "replica or logical"),
            ("synchronous_commit", "REMOTE_WRITE", "on or remote_apply"),
            ("synchronous_commit", "local", "on or remote_apply"),
            ("Synchronous_Commit", " off", "on or remote_apply"),
            ("log_min_messages", "FATAL", "warning or below"),
        ] {
            let error = problem(name, value).unwrap_or_default();
            assert!(error.contains(expected), "{name}: {error}");
        }
        assert_eq!(problem("synchronous_commit", "Remote_Apply"), None);
        assert_eq!(problem("log_min_messages", "debug1"), None);
        assert_eq!(problem("work_mem", "64MB"), None);
        assert_eq!(problem("pg_stat_statements.max", "5000"), None);
    }

    #[test]
    fn code_executing_parameters_require_a_config_file() {
        for (name, value) in [
            ("Session_Preload_Libraries", "x"),
            ("jit_provider", "1"),
            ("extension_destdir", "tmp"),
            ("output_plugin_libraries", "pgoutput, /tmp/x"),
            ("hosts_file", "1/hosts"),
            ("plperl.on_init", "x"),
            ("pltcl.start_proc", "x"),
            ("pgsodium.getkey_script", "x"),
            ("later.directory", "/tmp"),
        ] {
            assert_eq!(problem(name, value), None);
            let error = remote_problem(name, value).unwrap_or_default();
            assert!(error.contains("config file"), "{name}: {error}");
        }
        for (name, value) in [
            ("work_mem", "lots"),
            ("DateStyle", "iso, dmy"),
            ("output_plugin_libraries", "pgoutput,wal2json"),
            ("later_limit", "64 MB"),
            ("later_switch", "on"),
            ("app.start_script", "/srv/start"),
            ("cron.host", "/run/postgresql"),
        ] {
            assert_eq!(remote_problem(name, value), None, "{name}");
        }
        let is_safe = |name| !executes_code(name) && managed(name).is_none();
        assert!(SAFE_PARAMETERS.split_whitespace().all(is_safe));
    }
}
