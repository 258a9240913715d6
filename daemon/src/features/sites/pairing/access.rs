//! What admits the paired site's servers: the networks in the pairing or, in a pairing of feature
//! version 4, marked `hba` settings.

use cluster_core::features::settings::access::{AccessChange, AccessList};
use cluster_core::{ClusterState, Settings};

/// The comment that ends each `hba` setting of a pairing of feature version 4.
const MARKER: &str = " # paired site";

/// The names of the roles with which other servers log in to this member's PostgreSQL.
#[derive(Clone, Debug)]
pub struct ReplicationRoles {
    /// The role for streaming replication.
    pub replication: String,
    /// The role for `pg_rewind`.
    pub rewind: String,
}

fn marked_lines(settings: &Settings) -> impl Iterator<Item = (&u32, &String)> {
    let lines = settings.access.get(&AccessList::Hba).into_iter().flatten();
    lines.filter(|(_, line)| line.ends_with(MARKER))
}

/// The changes that remove the marked lines.
pub(super) fn remove_marked_lines(settings: &Settings) -> Vec<AccessChange> {
    let removal = |(number, _): (&u32, &String)| AccessChange {
        list: AccessList::Hba,
        number: Some(*number),
        line: None,
    };
    marked_lines(settings).map(removal).collect()
}

/// Why `next` must be refused: it lacks a marked line on which the pairing depends.
pub(crate) fn lockout_problem(state: &ClusterState, next: &Settings) -> Option<String> {
    let pairing = state.site.pairing.as_ref();
    let pairing = pairing.filter(|pairing| pairing.other_networks.is_empty())?;
    let is_kept = |line: &String| marked_lines(next).any(|(_, kept)| kept == line);
    let (number, _) = marked_lines(&state.settings).find(|(_, line)| !is_kept(line))?;
    Some(format!(
        "hba.{number}: this line admits the paired site {}; keep it, or first repeat `clusterctl \
         site pair`, which makes it unnecessary",
        pairing.other_name
    ))
}

#[cfg(test)]
mod tests {
    use cluster_core::SettingsChange;
    use cluster_core::features::sites::state::{Pairing, Side};

    use super::*;

    #[test]
    fn marked_lines_are_protected_until_the_pairing_has_networks() {
        let mut state = ClusterState::default();
        let own = (1, "host all all 10.0.0.0/8 scram-sha-256".to_owned());
        let marked = (2, format!("host replication r 10.2.0.1/32 md5{MARKER}"));
        let lines = [own.clone(), marked].into();
        state.settings.access.insert(AccessList::Hba, lines);
        let mut pairing = Pairing {
            id: String::new(),
            side: Side::First,
            slot: "other".to_owned(),
            other_name: "other".parse().expect("valid name"),
            other_key: String::new(),
            other_peers: Vec::new(),
            other_postgres: "db1:5432".parse().expect("valid address"),
            other_networks: Vec::new(),
            other_cas: Vec::new(),
            tracking: None,
        };
        state.site.pairing = Some(pairing.clone());
        let removal = SettingsChange {
            access: remove_marked_lines(&state.settings),
            ..SettingsChange::default()
        };
        let next = removal.applied_to(&state.settings);
        assert_eq!(next.access.get(&AccessList::Hba), Some(&[own].into()));
        assert_eq!(lockout_problem(&state, &state.settings), None);
        for lacking in [&next, &Settings::default()] {
            let problem = lockout_problem(&state, lacking).expect("refused");
            assert!(problem.starts_with("hba.2: "), "{problem}");
        }
        pairing.other_networks.push("10.2.0.1/32".to_owned());
        state.site.pairing = Some(pairing);
        assert_eq!(lockout_problem(&state, &next), None);
    }
}
