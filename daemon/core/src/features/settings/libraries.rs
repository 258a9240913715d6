//! Preloaded libraries, the only code that a setting can name.

use std::collections::BTreeMap;

/// The parameter that lists them.
pub const PARAMETER: &str = "shared_preload_libraries";

/// The entries of a list.
pub fn split(list: &str) -> Vec<&str> {
    let names = list.split(',').map(|name| name.trim().trim_matches('"'));
    names.filter(|name| !name.is_empty()).collect()
}

/// The libraries that these parameters preload.
pub fn listed(parameters: &BTreeMap<String, String>) -> Vec<&str> {
    split(parameters.get(PARAMETER).map_or("", String::as_str))
}

/// Whether a name has no directory or macro.
pub fn is_plain(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
}

/// Why a list is not accepted over the network.
pub(super) fn problem(list: &str) -> Option<String> {
    // Its parameter `basebackup_to_shell.command` would be a command that arrives over the network.
    if list.contains("basebackup_to_shell") {
        return Some(
            "basebackup_to_shell runs commands, so only a member's config file can preload it"
                .to_owned(),
        );
    }
    let name = split(list).into_iter().find(|name| !is_plain(name))?;
    Some(format!(
        "can execute code, so it takes only comma-separated names from PostgreSQL's library \
         directory, not `{name}` (a path can be set in a member's config file)"
    ))
}

/// A host's own list, followed by the cluster's libraries. Some must be loaded first, so the
/// cluster's order applies if it has them all.
pub fn combine(own: &str, cluster: &[&str]) -> String {
    let present = split(own);
    if present.iter().all(|name| cluster.contains(name)) {
        return cluster.join(",");
    }
    let mut all = vec![own];
    all.extend(
        cluster
            .iter()
            .copied()
            .filter(|name| !present.contains(name)),
    );
    all.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_names_are_accepted() {
        assert_eq!(problem("pg_cron, \"postgis-3\""), None);
        for list in [
            "/tmp/x",
            "a,../b",
            "$libdir/a",
            "a b",
            "..",
            "basebackup_to_shell",
        ] {
            assert!(problem(list).is_some(), "{list}");
        }
    }

    #[test]
    fn a_host_keeps_its_own_libraries() {
        assert_eq!(combine("citus, a", &["a", "b"]), "citus, a,b");
        assert_eq!(combine("a", &["citus", "a"]), "citus,a");
        assert_eq!(combine("a", &[]), "a");
    }
}
