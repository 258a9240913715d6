//! PostgreSQL parameters and values that were renamed or removed, and would keep a server from
//! starting.

/// Stands for an unknown major version: the oldest supported one.
const OLDEST_MAJOR: u32 = 13;

/// The segment size that Patroni assumes for `wal_keep_segments`. Unit: MB.
const SEGMENT_MB: u64 = 16;

/// Each parameter with the first major version that lacks it. Source: the release notes; 9.x is 9.
const REMOVED: [(&str, u32); 19] = [
    ("checkpoint_segments", 9),
    ("krb_srvname", 9),
    ("pause_at_recovery_target", 9),
    ("ssl_renegotiation_limit", 9),
    ("min_parallel_relation_size", 10),
    ("sql_inheritance", 10),
    ("replacement_sort_tuples", 11),
    ("default_with_oids", 12),
    ("standby_mode", 12),
    ("trigger_file", 12),
    ("operator_precedence_warning", 14),
    ("vacuum_cleanup_index_scale_factor", 14),
    ("stats_temp_directory", 15),
    ("promote_trigger_file", 16),
    ("vacuum_defer_cleanup_age", 16),
    ("db_user_namespace", 17),
    ("old_snapshot_threshold", 17),
    ("trace_recovery_messages", 17),
    ("unix_socket_directory", 9),
];

/// Why a parameter has no current form.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obsolete {
    /// This major version and later ones lack the parameter.
    #[error("does not exist in PostgreSQL {0} and later")]
    Removed(u32),
    /// The value of `wal_keep_segments` is not a count.
    #[error("`{0}` is not a number of WAL segments")]
    Segments(String),
}

/// Returns the lower-case name and the value by which PostgreSQL `major` knows a parameter.
///
/// # Errors
/// The parameter was removed, or its value cannot be converted.
pub fn current(name: &str, value: &str, major: Option<u32>) -> Result<(String, String), Obsolete> {
    let major = major.unwrap_or(OLDEST_MAJOR).max(OLDEST_MAJOR);
    let name = name.to_ascii_lowercase();
    let removed = REMOVED.iter().find(|(removed, _)| *removed == name);
    if let Some((_, since)) = removed.filter(|(_, since)| *since <= major) {
        return Err(Obsolete::Removed((*since).max(10)));
    }
    let lower = value.trim().to_ascii_lowercase();
    let (name, value) = match (name.as_str(), lower.as_str()) {
        ("wal_keep_segments", count) => {
            let count: u32 = count
                .parse()
                .map_err(|_| Obsolete::Segments(value.to_owned()))?;
            let megabytes = u64::from(count) * SEGMENT_MB;
            ("wal_keep_size", format!("{megabytes}MB"))
        }
        ("wal_level", "archive" | "hot_standby") => ("wal_level", "replica".to_owned()),
        ("wal_level", level) => ("wal_level", level.to_owned()),
        ("password_encryption", "on" | "true" | "yes" | "1") => {
            ("password_encryption", "md5".to_owned())
        }
        ("force_parallel_mode", _) if major >= 16 => ("debug_parallel_query", value.to_owned()),
        (name, _) => (name, value.to_owned()),
    };
    Ok((name.to_owned(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_get_the_form_of_the_given_version() {
        for (name, value, major, expected) in [
            ("WAL_keep_segments", "10", None, "wal_keep_size=160MB"),
            ("wal_level", "Hot_Standby", None, "wal_level=replica"),
            ("password_encryption", "on", None, "password_encryption=md5"),
            (
                "force_parallel_mode",
                "on",
                Some(15),
                "force_parallel_mode=on",
            ),
            (
                "force_parallel_mode",
                "on",
                Some(16),
                "debug_parallel_query=on",
            ),
            (
                "stats_temp_directory",
                "/A",
                Some(14),
                "stats_temp_directory=/A",
            ),
        ] {
            let (name, value) = current(name, value, major).expect("has a current form");
            assert_eq!(format!("{name}={value}"), expected);
        }
        let removed = current("stats_temp_directory", "/a", Some(15));
        assert_eq!(removed, Err(Obsolete::Removed(15)));
        let unreadable = current("wal_keep_segments", "many", None);
        assert_eq!(unreadable, Err(Obsolete::Segments("many".to_owned())));
    }
}
