//! The meaning of the keys and values of Patroni's dynamic configuration, shared by
//! `clusterctl import-patroni` and `PATCH /config`.

use crate::base::durability::Mode;
use crate::base::units;

/// Patroni's lists under `postgresql`, and the corresponding settings, whose lines are numbered.
pub const LISTS: [(&str, &str); 6] = [
    ("pg_hba", "hba"),
    ("pg_ident", "ident"),
    ("pg_hba_primary", "primary.hba"),
    ("pg_ident_primary", "primary.ident"),
    ("pg_hba_replica", "standby.hba"),
    ("pg_ident_replica", "standby.ident"),
];

/// The key of the permanent slots, and its older names.
pub const SLOT_KEYS: [&str; 3] = ["slots", "permanent_slots", "permanent_replication_slots"];

/// Parses `synchronous_mode`. `quorum` counts as on, because commits always wait for a quorum.
pub fn synchronous_mode(text: &str) -> Option<bool> {
    units::boolean(text).or_else(|| text.trim().eq_ignore_ascii_case("quorum").then_some(true))
}

/// The mode for `synchronous_mode` and `synchronous_mode_strict`.
pub fn mode(is_synchronous: bool, is_strict: bool) -> Mode {
    match (is_synchronous, is_strict) {
        (false, _) => Mode::Async,
        (true, false) => Mode::Sync,
        (true, true) => Mode::Strict,
    }
}

/// The value of `slots.NAME`. A slot without a type is logical if it has a database and a plugin.
pub fn slot(kind: Option<&str>, database: Option<&str>, plugin: Option<&str>) -> String {
    let implied = match database.and(plugin) {
        Some(_) => "logical",
        None => "physical",
    };
    let words = [kind.or(Some(implied)), database, plugin];
    words.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

/// The value of `member_slots_ttl`. A bare number counts seconds. Patroni's 0 drops a slot at once,
/// and becomes the shortest time that is allowed.
pub fn member_slots_ttl(text: &str) -> String {
    match text.trim().parse::<u64>() {
        Ok(0) => "1min".to_owned(),
        Ok(seconds) => format!("{seconds}s"),
        Err(_) => text.to_owned(),
    }
}

/// The value of `standby_cluster`.
pub fn remote_primary(host: &str, port: Option<&str>, slot: Option<&str>) -> String {
    let hosts: Vec<&str> = host.split(',').map(str::trim).collect();
    let address = format!("{}:{}", hosts.join(","), port.unwrap_or("5432"));
    match slot {
        Some(slot) => format!("{address} slot={slot}"),
        None => address,
    }
}

/// Why the key with this dotted path has no effect, or `None` if it is not such a key.
pub fn ignored(path: &str) -> Option<&'static str> {
    Some(match path {
        "ttl" | "loop_wait" | "retry_timeout" => "the setting preset determines the timing",
        "primary_race_backoff"
        | "primary_start_timeout"
        | "primary_stop_timeout"
        | "master_start_timeout"
        | "master_stop_timeout"
        | "postgresql.pg_ctl_timeout" => "clusterd uses its own timeouts",
        "failsafe_mode" => "there is no external DCS",
        "check_timeline" => "a failover always checks the timeline",
        "max_timelines_history" => "the length of the history is not configurable",
        "maximum_lag_on_syncnode" => "commits wait for the fastest standbys of a quorum",
        "ignore_slots" => "slots that clusterd did not create are never dropped",
        "postgresql.use_slots" => "members always use replication slots",
        "postgresql.use_pg_rewind"
        | "postgresql.remove_data_directory_on_rewind_failure"
        | "postgresql.remove_data_directory_on_diverged_timelines" => {
            "a diverged member is rewound, or cloned again if that fails"
        }
        "postgresql.use_unix_socket" | "postgresql.use_unix_socket_repl" | "postgresql.pgpass" => {
            "clusterd manages its own connections"
        }
        "postgresql.create_replica_methods"
        | "postgresql.basebackup"
        | "standby_cluster.create_replica_methods" => {
            "cloning is configured in each member's config file"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn synchronous_mode_is_read_in_every_spelling_and_never_guessed() {
        for text in ["true", "On", "YES", "1", "quorum", "Quorum"] {
            assert_eq!(synchronous_mode(text), Some(true), "{text}");
        }
        for text in ["false", "Off", "no", "0"] {
            assert_eq!(synchronous_mode(text), Some(false), "{text}");
        }
        for text in ["", "strict", "ture", "2"] {
            assert_eq!(synchronous_mode(text), None, "{text}");
        }
    }

    #[test]
    fn a_slot_without_a_type_is_logical_if_it_has_a_database_and_a_plugin() {
        assert_eq!(slot(None, None, None), "physical");
        assert_eq!(
            slot(None, Some("app"), Some("wal2json")),
            "logical app wal2json"
        );
    }
}
