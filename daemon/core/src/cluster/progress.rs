//! When each member last made progress with slow work. The leader's time limits count from then.

use std::collections::BTreeMap;
use std::time::Duration;

use super::report::{MemberReport, ReceivedReport};
use super::retry::CANNOT_START;
use super::state::ClusterState;
use crate::base::finding::Code;
use crate::base::lease::BootTime;
use crate::base::{Incarnation, Lsn, MemberName, PostgresStatus};

/// The progress that one leader has seen. Only work that has an end counts.
#[derive(Clone, Debug, Default)]
pub struct ProgressMemory {
    advanced_at: BTreeMap<MemberName, BootTime>,
    /// The furthest replay position of each data directory, so that a crash loop does not count.
    replayed: BTreeMap<MemberName, (Option<Incarnation>, Lsn)>,
}

impl ProgressMemory {
    /// Takes in the latest reports.
    pub fn observe(
        &mut self,
        state: &ClusterState,
        reports: &BTreeMap<MemberName, ReceivedReport>,
        now: BootTime,
    ) {
        let lease = state.settings.times().lease;
        for (name, seen) in reports.iter().filter(|(_, seen)| seen.age <= lease) {
            if self.has_replayed(state, &seen.report) || is_working(&seen.report) {
                self.advanced_at.insert(name.clone(), now);
            }
        }
    }

    /// The time since each member last made progress.
    pub fn ages(&self, now: BootTime) -> BTreeMap<MemberName, Duration> {
        let members = self.advanced_at.iter();
        members
            .map(|(name, at)| (name.clone(), now.since(*at)))
            .collect()
    }

    fn has_replayed(&mut self, state: &ClusterState, report: &MemberReport) -> bool {
        let PostgresStatus::Standby(standby) = &report.postgres else {
            return false;
        };
        let position = (report.incarnation, standby.replayed);
        let furthest = self.replayed.entry(report.member.clone());
        let furthest = furthest.or_insert(position);
        let is_further = furthest.0 == position.0 && furthest.1 < position.1;
        if is_further || furthest.0 != position.0 {
            *furthest = position;
        }
        // A standby that follows a primary replays forever.
        let has_source = state.granted().is_some()
            || state.settings.standby_cluster.is_some() && state.site.confirmation().is_none();
        is_further && (standby.replay_is_slow || !has_source)
    }
}

/// Work that keeps failing and starting over does not count.
fn is_working(report: &MemberReport) -> bool {
    let cannot_start = report.not_promotable.iter().any(|it| it == CANNOT_START);
    report.health.failover.is_advancing && !cannot_start
        || report.busy.is_some() && !report.health.fails(Code::LastAction)
}
