//! Holds the faults of a round and watches the writers meanwhile.

use std::time::Duration;

use anyhow::Result;
use cluster_tests::clients::writer::clock;
use cluster_tests::{Baseline, Cluster};

use super::{Nemesis, Round};
use crate::checker::availability::{Condition, Observation, Situation};
use crate::nemesis::{Class, Fault, disks, partition};
use crate::observer::WriteWatch;

/// How long a fault is held after writes are overdue, to tell a slow recovery from none.
const OVERTIME: Duration = Duration::from_secs(15);
/// The default of the setting `probe_limit`.
const PROBE_LIMIT: Duration = Duration::from_secs(5);
/// Writes must resume within 2 s of a disturbance. The writers need up to another second to reconnect.
const DISTURBANCE_LIMIT: Duration = Duration::from_secs(3);

impl Nemesis<'_> {
    /// Lets the faults persist. In a held round, also waits for writes and returns what was seen.
    pub(super) fn hold(
        &mut self,
        cluster: &Cluster,
        round: &Round,
        situation: Situation,
    ) -> Result<Option<Observation>> {
        let (target, first, active) = &round.faults[0];
        let (since, lease) = (clock(), self.arguments.lease());
        let duration = round.plan.duration
            + self
                .arguments
                .control()
                .map_or(Duration::ZERO, Baseline::lease);
        match first.fault {
            Fault::Flap => partition::flap(cluster, *target, duration)?,
            Fault::SlowDisk if first.took_effect() => {
                disks::slow_down(&cluster.members[*target], duration)?
            }
            _ if !round.plan.is_held => std::thread::sleep(duration),
            _ => {}
        }
        // A fault must outlast the timeout that could turn it into an outage.
        let until = since
            + match first.fault.class() {
                Class::Loss => lease,
                Class::Disturbance => 2 * lease,
                Class::Volume => 3 * PROBE_LIMIT,
                _ if round.effects.needs_probe => duration.max(PROBE_LIMIT + lease),
                _ => duration.max(lease * 3 / 2),
            };
        let since = active.writes_due.unwrap_or(since);
        round
            .plan
            .is_held
            .then(|| self.observe(cluster, round, situation, since..until))
            .transpose()
    }

    /// Watches the writers throughout `period`, and then until they succeed or are long overdue.
    fn observe(
        &mut self,
        cluster: &Cluster,
        round: &Round,
        mut situation: Situation,
        period: std::ops::Range<Duration>,
    ) -> Result<Observation> {
        let (effects, lease) = (&round.effects, self.arguments.lease());
        situation.members.clone_from(&effects.members);
        situation.is_storage_bound = effects.is_storage_bound;
        // A replaced quorum still applies until its commits have reached the new one.
        let last_fault = round
            .faults
            .last()
            .map_or(period.start, |(_, injection, _)| injection.at);
        let quorums_since = last_fault.saturating_sub(lease / 2);
        let members = cluster.members.iter().zip(&effects.members);
        let candidates = members.filter(|(_, condition)| **condition == Condition::Working);
        let mut watch = WriteWatch::new(
            period.start,
            candidates.map(|(member, _)| member.host.clone()),
        );
        let detection = if effects.needs_probe {
            PROBE_LIMIT
        } else {
            Duration::ZERO
        };
        let limit = match round.plan.fault.class() {
            Class::Disturbance => DISTURBANCE_LIMIT,
            _ => lease + detection + Duration::from_secs(self.arguments.grace_seconds),
        };
        let mut seen = Observation {
            limit,
            ..Observation::default()
        };
        loop {
            watch.sample(self.workload);
            situation.quorums = self.quorums.since(quorums_since);
            (seen.outage, seen.exception) = (watch.worst, situation.exception());
            seen.has_resumed = watch.last_write > period.end;
            if seen.evidence.is_empty() && seen.violation().is_some() {
                seen.evidence.push(self.incidents.save(cluster)?);
            }
            let is_exempt = seen.exception.is_some() && clock() > period.end;
            if seen.has_resumed || is_exempt || seen.outage.unexplained() > limit + OVERTIME {
                return Ok(seen);
            }
        }
    }
}
