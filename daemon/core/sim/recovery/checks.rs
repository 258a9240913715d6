//! The properties of a quorum recovery.

use std::collections::{BTreeMap, BTreeSet};

use cluster_core::change::command::Grant;
use cluster_core::change::invariants;
use cluster_core::decide::quorum_recovery::{RecoveryPlan, Survivor};
use cluster_core::model::settings::Mode;
use cluster_core::model::{Epoch, MemberName, TimelineId};

use super::archive::Archive;
use crate::sites::member::{Record, Wal};

pub const LOST_COMMIT: &str = "no loss was reported, but an acknowledged commit is lost";
pub const ARCHIVE_IGNORED: &str = "archived WAL is left behind without consent";
pub const NUMBER_REUSED: &str = "an epoch or a timeline id is used twice";
pub const TWO_GENERATIONS: &str = "a survivor has joined two generations";
pub const LOST_HOST_GRANTS: &str = "the lost hosts chose a primary within reach of a survivor";

pub const LOSSLESS: &str = "no loss was reported";
pub const ADOPTED: &str = "an unknown timeline was replayed";
pub const ACCEPTED: &str = "the loss of archived WAL was accepted";
pub const FORCED: &str = "the first primary was forced";
pub const RESUMED: &str = "a recovery was resumed";
pub const RACED: &str = "a racing plan was refused";
pub const BLOCKED: &str = "mode strict blocked writes";
pub const CANCELLED: &str = "a request was cancelled";
pub const SPLIT: &str = "the lost hosts chose a primary behind a partition";
/// What the default schedules must reach.
pub const OUTCOMES: [&str; 9] = [
    LOSSLESS, ADOPTED, ACCEPTED, FORCED, RESUMED, RACED, BLOCKED, CANCELLED, SPLIT,
];

#[derive(Default)]
pub struct Checks {
    pub violation: Option<String>,
    pub outcomes: BTreeSet<&'static str>,
    /// The last commit that was acknowledged in the history of the latest primary.
    pub acknowledged: Option<Record>,
    /// The timeline of the latest promotion.
    promoted: Option<TimelineId>,
    epochs: BTreeSet<Epoch>,
    timelines: BTreeSet<TimelineId>,
}

impl Checks {
    pub fn fail(&mut self, text: String) {
        self.violation.get_or_insert(text);
    }

    fn require(&mut self, holds: bool, property: &str) {
        if !holds {
            self.fail(property.to_owned());
        }
    }

    pub fn on_grant(&mut self, grant: &Grant) {
        if !(self.epochs.insert(grant.epoch) && self.timelines.insert(grant.timeline)) {
            self.fail(format!(
                "{NUMBER_REUSED}: epoch {}, timeline {}",
                grant.epoch, grant.timeline
            ));
        }
    }

    /// An ordinary failover may lose commits in mode `async`, which is not the recovery's loss.
    pub fn on_promotion(&mut self, wal: &Wal, timeline: TimelineId) {
        self.acknowledged = self.acknowledged.filter(|record| wal.contains(*record));
        self.promoted = Some(timeline);
    }

    /// Checks a new plan against the reports that it was made from.
    pub fn on_plan(&mut self, plan: &RecoveryPlan, reports: &BTreeMap<MemberName, Survivor>) {
        let latest = reports.values().max_by_key(|report| report.last_entry);
        let (old, new) = (&latest.expect("a survivor").state, &plan.state);
        self.require(new.settings == old.settings, "the settings have changed");
        self.require(new.history.starts_with(&old.history), "history is lost");
        self.require(new.catalogue == old.catalogue, "the catalog has changed");
        self.require(new.open_requests().is_empty(), "a request is still open");
        self.require(new.members.keys().eq(reports.keys()), "wrong members");
        let needs_standby = old.settings.mode == Mode::Strict && new.databases().count() == 1;
        let warns = plan.warnings.iter().any(|text| text.contains("strict"));
        self.require(needs_standby == warns, "wrong warning about mode strict");
        for violation in invariants::check(new) {
            self.fail(violation);
        }
        if !old.open_requests().is_empty() {
            self.outcomes.insert(CANCELLED);
        }
    }

    /// Checks the WAL of the first primary of the new generation, unless an operator chose it.
    pub fn on_first_primary(
        &mut self,
        plan: &RecoveryPlan,
        chosen: &Wal,
        survivors: &[Record],
        archive: &Archive,
    ) {
        let is_best = survivors.iter().all(|other| other.end <= chosen.last().end);
        self.require(is_best, "a survivor has more WAL than the new primary");
        if plan.record.is_lossless {
            self.outcomes.insert(LOSSLESS);
            let is_kept = self.acknowledged.is_none_or(|last| chosen.contains(last));
            self.require(is_kept, LOST_COMMIT);
        }
        let mut warnings = plan.warnings.iter();
        let is_accepted = warnings.any(|text| text.starts_with("the WAL archive"));
        let latest = self.promoted.and_then(|id| archive.wal.get(&id));
        let is_replayed = latest.is_none_or(|archived| chosen.contains(archived.last()));
        self.require(is_accepted || is_replayed, ARCHIVE_IGNORED);
        let entry = plan.state.ledger.entry(chosen.last().end.timeline);
        if entry.is_some_and(|entry| entry.incarnation.0 == 0) {
            self.outcomes.insert(ADOPTED);
        }
    }
}
