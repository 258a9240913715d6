//! What a replacement of all settings keeps. A document from the time when these lived in the hosts'
//! files does not mention them, and must not lock clients out or open the API.

use cluster_core::features::settings::access::{self, AccessChange, AccessList, INITIAL_NUMBERS};
use cluster_core::features::settings::libraries::PARAMETER;
use cluster_core::{Settings, SettingsChange};

/// Restores to `whole` each group of settings of which the document, `named`, mentions none. Returns
/// a note for each. A rollback has no document, and keeps only the endpoint, the webhooks and
/// the replication slots.
pub(super) fn keep_unnamed(
    before: &Settings,
    named: Option<&SettingsChange>,
    whole: &mut Settings,
) -> Vec<String> {
    let mut notes = Vec::new();
    if named.is_none_or(|it| it.endpoint.is_none()) && whole.endpoint != before.endpoint {
        whole.endpoint.clone_from(&before.endpoint);
        notes.push(
            "endpoint is kept; `clusterctl endpoint enable` and `disable` change it".to_owned(),
        );
    }
    if named.is_none_or(|it| it.webhooks.is_empty()) && whole.webhooks != before.webhooks {
        whole.webhooks.clone_from(&before.webhooks);
        notes.push("the webhooks are kept; `clusterctl webhook` changes them".to_owned());
    }
    let Some(named) = named else {
        // No later rollback could bring back the changes that a dropped slot retained.
        for (name, slot) in &before.slots {
            if whole.slots.insert(name.clone(), slot.clone()).as_ref() != Some(slot) {
                notes.push(format!(
                    "slot {name} is kept; `clusterctl settings set slots.{name}=` drops it"
                ));
            }
        }
        return notes;
    };
    let given = whole.rows();
    if named.security.is_empty() {
        whole.security.clone_from(&before.security);
    }
    if !named.parameters.contains_key(PARAMETER)
        && let Some(list) = before.parameters.get(PARAMETER)
    {
        whole.parameters.insert(PARAMETER.to_owned(), list.clone());
    }
    let names_initial = |it: &AccessChange| {
        it.list == AccessList::Hba && it.number.is_none_or(|it| INITIAL_NUMBERS.contains(&it))
    };
    if !named.access.iter().any(names_initial) {
        for (number, line) in before.access.get(&AccessList::Hba).into_iter().flatten() {
            if access::is_initial(&format!("hba.{number}"), line) {
                let lines = whole.access.entry(AccessList::Hba).or_default();
                lines.insert(*number, line.clone());
            }
        }
    }
    let kept = whole.rows().into_iter().filter(|row| !given.contains(row));
    notes.extend(
        kept.map(|(key, _)| format!("{key} is kept; `clusterctl settings set {key}=` removes it")),
    );
    notes
}

#[cfg(test)]
mod tests {
    use cluster_core::Assignment;

    use super::*;

    #[test]
    fn a_rollback_drops_no_slot() {
        let (mut before, mut whole) = (Settings::default(), Settings::default());
        let slot = "logical app pgoutput".parse().expect("a slot");
        before.slots.insert("cdc".to_owned(), slot);
        let notes = keep_unnamed(&before, None, &mut whole);
        assert_eq!((whole, notes.len()), (before, 1));
    }

    #[test]
    fn a_document_removes_only_what_it_knows() {
        let rows = [
            ("hba.9000", "host all all 10.0.0.0/24 scram-sha-256"),
            ("security.allow_join", "false"),
            ("parameters.shared_preload_libraries", "pg_cron"),
        ];
        let change = |is_set: bool| {
            let all = rows.map(|(key, value)| Assignment {
                key: key.to_owned(),
                value: if is_set { value } else { "" }.to_owned(),
                member: None,
            });
            SettingsChange::read(&all).0
        };
        let mut whole = Settings::default();
        let before = change(true).applied_to(&whole);
        keep_unnamed(&before, Some(&change(false)), &mut whole);
        keep_unnamed(&before, None, &mut whole);
        assert_eq!(whole, Settings::default());
        let notes = keep_unnamed(&before, Some(&SettingsChange::default()), &mut whole);
        assert_eq!((whole, notes.len()), (before, 3));
    }
}
