//! Appends records to the chains of the audit log.

use crate::base::{MemberName, Rejected};
use crate::cluster::context::{Applied, EntryContext, changed};
use crate::cluster::state::ClusterState;
use crate::features::security::commands::audit::{AuditCommand, MAX_BATCH_BYTES};
use crate::features::security::state::audit::{AuditChain, AuditEntry, AuditRecord, AuditTail};

/// The sizes of the replicated tails. The cluster state is cloned for every log entry.
const CHANGES_TAIL_BYTES: usize = 32 * 1024;
const REFUSALS_TAIL_BYTES: usize = 16 * 1024;

pub(super) fn apply(
    state: &mut ClusterState,
    _at: EntryContext,
    command: &AuditCommand,
) -> Result<Applied, Rejected> {
    let AuditCommand::Append { member, records } = command;
    let bytes: usize = records.iter().map(AuditRecord::size).sum();
    if bytes > MAX_BATCH_BYTES {
        return Err(Rejected::Refused(format!(
            "a batch of audit records has {bytes} bytes; the limit is {MAX_BATCH_BYTES}"
        )));
    }
    let audit = &mut state.security.audit;
    let mut is_changed = false;
    for (chain, tail, max_bytes) in [
        (AuditChain::Changes, &mut audit.changes, CHANGES_TAIL_BYTES),
        (
            AuditChain::Refusals,
            &mut audit.refusals,
            REFUSALS_TAIL_BYTES,
        ),
    ] {
        let batch = records.iter().filter(|record| record.chain() == chain);
        if append(tail, member, &batch.collect::<Vec<_>>()) {
            trim(&mut tail.entries, max_bytes);
            tail.last_batches
                .retain(|name, _| name == member || state.members.contains_key(name));
            is_changed = true;
        }
    }
    Ok(changed(is_changed))
}

/// Returns whether any record was new.
fn append(tail: &mut AuditTail, member: &MemberName, batch: &[&AuditRecord]) -> bool {
    let length = tail.entries.len();
    for &record in batch {
        let last_batch = tail.last_batches.get(member);
        let is_repeated = last_batch.is_some_and(|ids| ids.contains(&record.id))
            || (tail.entries.iter()).any(|entry| entry.record.id == record.id);
        if !is_repeated {
            let entry = AuditEntry::after(tail.entries.last(), member.clone(), record.clone());
            tail.entries.push(entry);
        }
    }
    if tail.entries.len() == length {
        return false;
    }
    let ids = batch.iter().map(|record| record.id.clone()).collect();
    tail.last_batches.insert(member.clone(), ids);
    true
}

fn trim(entries: &mut Vec<AuditEntry>, max_bytes: usize) {
    let mut bytes = 0;
    let newest_excess = entries.iter().rposition(|entry| {
        bytes += entry.record.size();
        bytes > max_bytes
    });
    if let Some(index) = newest_excess {
        entries.drain(..=index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::security::state::audit::AuditOutcome;

    fn record(id: u32, outcome: AuditOutcome) -> AuditRecord {
        AuditRecord {
            id: id.to_string(),
            outcome,
            ..AuditRecord::default()
        }
    }

    fn submit(state: &mut ClusterState, records: Vec<AuditRecord>) -> Result<Applied, Rejected> {
        let at = EntryContext {
            index: 1,
            unix_ms: 0,
        };
        let member = "a".parse().unwrap();
        apply(state, at, &AuditCommand::Append { member, records })
    }

    #[test]
    fn a_repeated_batch_is_appended_once() {
        let mut state = ClusterState::default();
        let batch = |count: u32| -> Vec<AuditRecord> {
            let ids = 0..count;
            ids.map(|id| record(id, AuditOutcome::Failed)).collect()
        };
        assert_eq!(submit(&mut state, batch(2)), Ok(Applied::Changed));
        assert_eq!(submit(&mut state, batch(2)), Ok(Applied::Unchanged));
        assert_eq!(submit(&mut state, batch(3)), Ok(Applied::Changed));
        assert_eq!(submit(&mut state, batch(1)), Ok(Applied::Unchanged));
        assert!(submit(&mut state, batch(100)).is_err());
        let tail = state.security.audit.tail(AuditChain::Changes);
        assert_eq!(tail.len(), 3);
        assert_eq!(tail[2].previous, tail[1].hash);
        assert!(state.history.is_empty());
    }

    #[test]
    fn refusals_are_bounded_and_displace_no_change() {
        let mut state = ClusterState::default();
        submit(&mut state, vec![record(0, AuditOutcome::Succeeded)]).unwrap();
        for id in 1..=500 {
            submit(&mut state, vec![record(id, AuditOutcome::Refused)]).unwrap();
        }
        let audit = &state.security.audit;
        assert_eq!(audit.tail(AuditChain::Changes).len(), 1);
        assert_eq!(audit.length(AuditChain::Refusals), 500);
        assert!(audit.tail(AuditChain::Refusals).len() < 100);
    }

    #[test]
    fn the_largest_bounded_record_fits_in_a_batch() {
        let text = "é\u{1b}".repeat(5000);
        let record = AuditRecord {
            id: text.clone(),
            actor: text.clone(),
            claimed_actor: text.clone(),
            source: text.clone(),
            operation: text.clone(),
            details: text.clone(),
            reason: text.clone(),
            status: text,
            ..AuditRecord::default()
        };
        let record = record.bounded();
        assert!(!record.reason.contains(char::is_control));
        assert!(submit(&mut ClusterState::default(), vec![record]).is_ok());
    }
}
