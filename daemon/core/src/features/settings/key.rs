//! Normalizes and classifies the keys of assignments.

use super::secrets::KNOWN_EXTENSIONS;
use super::table::{self, KEY_PATTERNS, MEMBER_SETTINGS};
use crate::features::replication::archive_only;

/// PostgreSQL's own parameters without an underscore, in versions 14 to 18.
const ONE_WORD_PARAMETERS: &[&str] = &[
    "autovacuum",
    "bonjour",
    "datestyle",
    "fsync",
    "geqo",
    "intervalstyle",
    "jit",
    "port",
    "ssl",
    "timezone",
    "xmlbinary",
    "xmloption",
];

/// The key in lower case, except for the name of a tag, a slot or a member.
pub fn canonical(key: &str) -> String {
    let key = key.trim();
    let lower = key.to_ascii_lowercase();
    match lower.split_once('.') {
        // This setting is stored as a tag, and `settings show` lists it as one.
        Some(("tags", _)) if key["tags.".len()..] == *archive_only::KEY => {
            archive_only::KEY.to_owned()
        }
        Some((head @ ("tags" | "slots" | "zones"), _)) => format!("{head}{}", &key[head.len()..]),
        Some(_) | None => lower,
    }
}

/// The PostgreSQL parameter that a canonical key sets.
pub fn parameter(key: &str) -> Option<&str> {
    ["parameters.", "primary.parameters.", "standby.parameters."]
        .into_iter()
        .find_map(|prefix| key.strip_prefix(prefix))
}

/// The member and the rest of a key that begins with `members.NAME.`.
pub fn of_member(key: &str) -> Option<(&str, &str)> {
    key.strip_prefix("members.")?.split_once('.')
}

/// Whether a canonical key names a line of `pg_hba.conf` or `pg_ident.conf`.
pub fn is_access_line(key: &str) -> bool {
    let of_role = key.strip_prefix("primary.");
    let key = of_role.or(key.strip_prefix("standby.")).unwrap_or(key);
    key.starts_with("hba.") || key.starts_with("ident.")
}

/// Whether a canonical key takes arbitrary text, in which `#`, commas and lone quotes are common.
pub fn is_free_text(key: &str) -> bool {
    match parameter(key) {
        Some("application_name" | "log_line_prefix") => true,
        Some(name) => name.contains('.') && !is_bare_parameter(name),
        None => key.starts_with("tags."),
    }
}

/// Whether a canonical key, or its part before the first dot, is one of ours.
pub fn is_known(key: &str) -> bool {
    let head = key.split('.').next().unwrap_or(key);
    let mut patterns = KEY_PATTERNS.iter().chain(MEMBER_SETTINGS);
    table::find(key).is_some()
        || matches!(head, "members" | "security")
        || patterns.any(|(pattern, ..)| pattern.split('.').next() == Some(head))
}

/// Whether a canonical key looks like a PostgreSQL parameter that lacks `parameters.`.
///
/// PostgreSQL rejects an unknown name without a dot, but accepts any name with one. Such a name
/// must therefore belong to a known extension, or `zone.db1` would silently become a parameter.
pub fn is_bare_parameter(key: &str) -> bool {
    match key.split_once('.') {
        Some((extension, _)) => KNOWN_EXTENSIONS.contains(&extension),
        None => !is_known(key) && (key.contains('_') || ONE_WORD_PARAMETERS.contains(&key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_chosen_by_the_user_keep_their_case() {
        for (key, expected) in [
            (" Mode ", "mode"),
            ("Standby.Parameters.TimeZone", "standby.parameters.timezone"),
            ("Tags.Rack", "tags.Rack"),
            ("slots.CDC", "slots.CDC"),
            ("tags.nostream", "nostream"),
        ] {
            assert_eq!(canonical(key), expected);
        }
    }

    #[test]
    fn our_keys_and_their_misspellings_are_not_taken_for_parameters() {
        for key in ["work_mem", "timezone", "pg_stat_statements.max"] {
            assert!(is_bare_parameter(key), "{key}");
        }
        for key in ["k_min", "seal_timeout", "sync_priority", "zone.db1", "mod"] {
            assert!(!is_bare_parameter(key), "{key}");
        }
    }
}
