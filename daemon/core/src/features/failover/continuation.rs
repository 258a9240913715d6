//! When a new epoch may continue its primary's timeline instead of creating one.
//!
//! Recovery empties unlogged tables and cannot lower `max_connections`, so a primary that was shut
//! down cleanly starts again without it. That must never give a timeline a second history
//! (`docs/internals/design.md`, section 5).

use crate::base::{EpochState, LedgerEntry, PostgresStatus, SealReport};
use crate::cluster::state::ClusterState;
use crate::features::upgrade::state::UpgradeStage;

/// After this many failed starts, the server starts in recovery, which can be repeated without a
/// grant. The second start uses the last working parameters.
const ATTEMPTS: usize = 3;

/// Why a timeline can be continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuation {
    /// The member was the last primary.
    Restart,
    /// The database is new to the cluster, by adoption or a major upgrade, and has had no primary.
    FirstStart,
}

impl ClusterState {
    /// Whether the sealed data directory may continue its timeline, if it was shut down cleanly as a
    /// primary.
    ///
    /// An epoch has one postmaster, and so one shutdown checkpoint. If that lies after the start of
    /// the latest epoch, it is the end of the timeline. An older copy of the directory fails this test.
    pub fn continuation(&self, seal: &SealReport) -> Option<Continuation> {
        let is_own = |entry: &LedgerEntry| {
            (&entry.member, entry.incarnation, entry.timeline)
                == (&seal.member, seal.incarnation, seal.timeline)
        };
        let first_epoch = self.lineage.as_ref().map(|lineage| lineage.after);
        let newest_first = self.ledger.entries.iter().rev();
        let mut entries = newest_first.take_while(|entry| Some(entry.epoch) > first_epoch);
        // Nobody has followed a start that was never reported.
        let is_attempt = |it: &LedgerEntry| it.continues() && it.fork.is_none() && is_own(it);
        let attempts = entries.clone().take_while(|it| is_attempt(it)).count();
        if attempts >= ATTEMPTS || self.settings.standby_cluster.is_some() {
            return None;
        }
        match entries.nth(attempts) {
            Some(last) => (is_own(last) && last.fork.is_some_and(|fork| fork < seal.end))
                .then_some(Continuation::Restart),
            None => self
                .is_original(seal, attempts)
                .then_some(Continuation::FirstStart),
        }
    }

    /// Whether this is the directory from which the cluster's database came. A restored copy is not,
    /// because its source may have continued the timeline.
    fn is_original(&self, seal: &SealReport, attempts: usize) -> bool {
        let is_source = match self.upgrade_in(UpgradeStage::Starting) {
            Some(upgrade) => {
                upgrade.spec.source == seal.member
                    && upgrade.copies.get(&seal.member) == Some(&seal.incarnation)
            }
            None => {
                self.epoch().0 == attempts as u64
                    && self.initializer.as_ref() == Some(&seal.member)
                    && self.standby_leader.is_none()
                    && self.promoted_in().is_none()
                    && !self.is_restored()
            }
        };
        is_source && seal.timeline == self.ledger.base
    }

    /// Whether a grant to the sealed member would continue its timeline. The first primary of a
    /// database does so only for unlogged tables, because a new timeline tells the cluster's WAL from
    /// that of any copy.
    pub fn would_continue(&self, seal: &SealReport, postgres: &PostgresStatus) -> bool {
        let PostgresStatus::Stopped(stopped) = postgres else {
            return false;
        };
        let restartable = stopped.restartable.zip(self.continuation(seal));
        stopped.checkpoint_timeline == seal.timeline
            && restartable.is_some_and(|(it, why)| why == Continuation::Restart || it.has_unlogged)
    }
}

impl EpochState {
    /// Whether the epoch continues its primary's timeline.
    pub fn continues(&self, state: &ClusterState) -> bool {
        let entry = state.ledger.of_epoch(self.epoch);
        entry.is_some_and(LedgerEntry::continues)
    }
}

impl SealReport {
    /// Whether none of the `others` has more WAL on this timeline.
    pub fn is_last(&self, others: &[SealReport]) -> bool {
        let mut others = others.iter();
        others.all(|other| other.timeline != self.timeline || other.end <= self.end)
    }
}
