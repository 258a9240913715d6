//! The records that this member has not appended through Raft yet.

use std::collections::VecDeque;

use cluster_core::features::security::commands::audit::MAX_BATCH_BYTES;
use cluster_core::features::security::state::audit::{AuditOutcome, AuditRecord};
use cluster_host::clock::now_unix_ms;
use serde::{Deserialize, Serialize};

const MAX_RUNNING: usize = 256;
const MAX_CHANGES: usize = 1000;
const MAX_REFUSALS: usize = 100;
/// Kinds of refusal that one window itemizes. Anonymous callers can occupy only half of them.
const MAX_GROUPS: usize = 16;
/// The actor and operation of the record that counts all further refusals.
const VARIOUS: &str = "various";

/// Returns a record of one request that arrives now.
pub fn new_record() -> AuditRecord {
    AuditRecord {
        id: format!("{:016x}", rand::random::<u64>()),
        at_unix_ms: now_unix_ms(),
        count: 1,
        ..AuditRecord::default()
    }
}

/// Returns a record that reports the loss of other records.
pub(super) fn loss(cause: &str) -> AuditRecord {
    AuditRecord {
        actor: "cluster".to_owned(),
        operation: "audit".to_owned(),
        outcome: AuditOutcome::Lost,
        status: cause.to_owned(),
        ..new_record()
    }
}

/// The content of `spool.json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Spool {
    /// Requests in progress, as they are recorded if the daemon stops.
    running: Vec<AuditRecord>,
    changes: VecDeque<AuditRecord>,
    /// Counts the changes that did not fit.
    lost: Option<AuditRecord>,
    /// Refusals that are still being counted.
    window: Vec<AuditRecord>,
    refusals: VecDeque<AuditRecord>,
}

impl Spool {
    /// Adds or replaces the record of a request in progress.
    pub(super) fn set_running(&mut self, record: AuditRecord) {
        self.remove_running(&record.id);
        if self.running.len() < MAX_RUNNING {
            self.running.push(record.bounded());
        }
    }

    pub(super) fn remove_running(&mut self, id: &str) {
        self.running.retain(|record| record.id != id);
    }

    /// Queues a change. A full spool keeps its older records and counts the loss.
    pub(super) fn push(&mut self, record: AuditRecord) {
        if self.changes.len() < MAX_CHANGES {
            self.changes.push_back(record.bounded());
        } else if let Some(lost) = &mut self.lost {
            lost.count = lost.count.saturating_add(record.count);
        } else {
            tracing::warn!("the audit spool is full; further records are only counted");
            self.lost = Some(AuditRecord {
                count: record.count,
                ..loss("the spool was full")
            });
        }
    }

    /// Counts a refusal in the current window.
    pub(super) fn refuse(&mut self, record: AuditRecord) {
        let mut record = record.bounded();
        let max_groups = if record.actor == "anonymous" {
            MAX_GROUPS / 2
        } else {
            MAX_GROUPS
        };
        if self.window.len() >= max_groups && self.group_of(&record).is_none() {
            record = AuditRecord {
                actor: VARIOUS.to_owned(),
                operation: VARIOUS.to_owned(),
                outcome: AuditOutcome::Refused,
                count: record.count,
                ..new_record()
            };
        }
        match self.group_of(&record) {
            Some(group) => group.count = group.count.saturating_add(record.count),
            None => self.window.push(record),
        }
    }

    fn group_of(&mut self, record: &AuditRecord) -> Option<&mut AuditRecord> {
        self.window.iter_mut().find(|group| {
            group.actor == record.actor
                && group.source == record.source
                && group.operation == record.operation
                && group.status == record.status
        })
    }

    /// Queues the counted refusals. While their queue is full, the window stays open.
    pub(super) fn close_window(&mut self) {
        if self.refusals.len() < MAX_REFUSALS {
            self.refusals.extend(self.window.drain(..));
        }
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(super) fn has_open_window(&self) -> bool {
        !self.window.is_empty()
    }

    /// The oldest records that fit in one command. Changes go first.
    pub(super) fn batch(&self) -> Vec<AuditRecord> {
        let mut bytes = 0;
        let all = self.changes.iter().chain(&self.refusals);
        let fitting = all.take_while(|record| {
            bytes += record.size();
            bytes <= MAX_BATCH_BYTES
        });
        fitting.cloned().collect()
    }

    /// Removes a batch that has been committed.
    pub(super) fn acknowledge(&mut self, batch: &[AuditRecord]) {
        let is_waiting = |record: &AuditRecord| batch.iter().all(|done| done.id != record.id);
        self.changes.retain(is_waiting);
        self.refusals.retain(is_waiting);
        if self.changes.len() < MAX_CHANGES {
            self.changes.extend(self.lost.take());
        }
    }

    /// The number of records that have ended but are not replicated.
    pub(super) fn waiting(&self) -> u64 {
        (self.changes.len() + self.window.len() + self.refusals.len()) as u64
    }

    /// Puts the records of the previous process before those of this one.
    pub(super) fn restore(&mut self, saved: Spool) {
        let newer = std::mem::take(&mut self.changes);
        let older = saved.changes.into_iter().chain(saved.lost);
        for record in older.chain(saved.running).chain(newer) {
            self.push(record);
        }
        for record in saved.refusals.into_iter().rev() {
            self.refusals.push_front(record.bounded());
        }
        for record in saved.window {
            self.refuse(record);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(spool: &mut Spool) -> Vec<AuditRecord> {
        let mut all = Vec::new();
        loop {
            let batch = spool.batch();
            if batch.is_empty() {
                return all;
            }
            spool.acknowledge(&batch);
            all.extend(batch);
        }
    }

    fn refusal(actor: &str, source: usize) -> AuditRecord {
        AuditRecord {
            actor: actor.to_owned(),
            source: source.to_string(),
            outcome: AuditOutcome::Refused,
            ..new_record()
        }
    }

    #[test]
    fn a_full_spool_records_how_much_it_lost() {
        let mut spool = Spool::default();
        for _ in 0..MAX_CHANGES + 7 {
            spool.push(new_record());
        }
        let all = drain(&mut spool);
        assert_eq!(all.len(), MAX_CHANGES + 1);
        let last = all.last().unwrap();
        assert_eq!((last.outcome, last.count), (AuditOutcome::Lost, 7));
    }

    #[test]
    fn an_anonymous_flood_is_counted_and_hides_no_authenticated_caller() {
        let mut spool = Spool::default();
        for source in 0..5000 {
            spool.refuse(refusal("anonymous", source));
        }
        spool.refuse(refusal("token:viewer", 1));
        spool.push(new_record());
        spool.close_window();
        let all = drain(&mut spool);
        assert_eq!(all[0].outcome, AuditOutcome::Unknown);
        assert!(all.len() <= MAX_GROUPS);
        assert_eq!(all.iter().map(|record| record.count).sum::<u64>(), 5002);
        assert!(all.iter().any(|record| record.actor == "token:viewer"));
    }

    #[test]
    fn a_request_in_progress_survives_a_restart() {
        let (mut old, running) = (Spool::default(), new_record());
        old.set_running(running.clone());
        let (mut spool, newer) = (Spool::default(), new_record());
        spool.push(newer.clone());
        spool.restore(serde_json::from_slice(&serde_json::to_vec(&old).unwrap()).unwrap());
        assert_eq!(drain(&mut spool), [running, newer]);
    }
}
