//! What the Raft leader's control loop remembers between decisions. The daemon and the simulation share
//! it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::progress::ProgressMemory;
use super::report::ReceivedReport;
use super::state::ClusterState;
use super::view::{ClusterView, FLAPPING_WINDOW};
use crate::base::lease::{BootTime, Granter};
use crate::base::{Epoch, MemberName, Phase, PostgresStatus, RequestId};
use crate::features::failover::callers::call_timeout;
use crate::features::planned_work::state::request::Step;
use crate::features::sites::state::SiteView;

/// The memory of one leadership. A `Duration` in it is a [`Granter::stamp`].
#[derive(Clone, Debug, Default)]
pub struct LeaderMemory {
    leading_since: Duration,
    listening_since: Duration,
    renewing_since: Duration,
    promoting_at: Option<Duration>,
    observed_at: BootTime,
    ended: Option<(Epoch, BootTime)>,
    requests: BTreeMap<RequestId, (Step, BootTime)>,
    progress: ProgressMemory,
    /// When another member was last asked to take over in the current epoch.
    pub elect_asked: Option<BootTime>,
    grants: Vec<BootTime>,
    newest_grant: Epoch,
    /// When a change of the lease's length was first seen.
    lease_changed: Option<Duration>,
    /// The revision of the site's state, and when this leader first saw it.
    site_changed: (u64, BootTime),
    /// The log index of the latest upgrade's stage, and when this leader first saw it.
    upgrade_changed: (u64, BootTime),
}

impl LeaderMemory {
    /// Begins a leadership. Only the recent grants are kept from the previous one.
    pub fn lead(&mut self, granter: &Granter, now: BootTime) {
        let stamp = granter.stamp();
        *self = LeaderMemory {
            leading_since: stamp,
            listening_since: stamp,
            renewing_since: stamp,
            observed_at: now,
            grants: std::mem::take(&mut self.grants),
            site_changed: (0, now),
            upgrade_changed: (0, now),
            ..LeaderMemory::default()
        };
    }

    /// Takes in the state before a decision. `quorum_age` is the time since a quorum acknowledged this
    /// leader, or `None` if no quorum calls it.
    pub fn observe(
        &mut self,
        state: &ClusterState,
        reports: &BTreeMap<MemberName, ReceivedReport>,
        granter: &Granter,
        quorum_age: Option<Duration>,
        now: BootTime,
    ) {
        let (stamp, limit) = (granter.stamp(), call_timeout(&state.settings.times()));
        let idle = now.since(std::mem::replace(&mut self.observed_at, now));
        let is_deaf = quorum_age.is_none_or(|age| age.max(idle) > limit);
        if is_deaf {
            self.listening_since = stamp;
        }
        let primary = state.granted().and_then(|it| reports.get(&it.holder));
        let is_stalled = primary
            .is_some_and(|it| matches!(it.report.postgres, PostgresStatus::Unresponsive { .. }));
        if is_deaf || is_stalled || granter.base_age() > limit {
            self.renewing_since = stamp;
        }
        if state.granted().is_some_and(|it| it.fork.is_none()) {
            self.promoting_at = Some(stamp);
        }
        self.progress.observe(state, reports, now);
        self.note_changes(state, stamp, now);
    }

    /// Records when this leader first saw each change of state.
    fn note_changes(&mut self, state: &ClusterState, stamp: Duration, at: BootTime) {
        if self.site_changed.0 != state.site.revision {
            self.site_changed = (state.site.revision, at);
        }
        let stage = state
            .upgrades
            .latest
            .as_ref()
            .map_or(0, |it| it.stage_index);
        if self.upgrade_changed.0 != stage {
            self.upgrade_changed = (stage, at);
        }
        let ended = state
            .latest_epoch
            .as_ref()
            .filter(|epoch_state| epoch_state.phase != Phase::Granted);
        // In a standby cluster, the time without a primary counts from when it stops following its
        // upstream. In a stopped cluster, it counts from the start.
        let follows = state.settings.standby_cluster.is_some();
        self.ended = match (ended, self.ended) {
            _ if follows || state.stops_standbys() => None,
            (Some(epoch_state), Some((epoch, since))) if epoch == epoch_state.epoch => {
                Some((epoch, since))
            }
            (Some(epoch_state), _) => Some((epoch_state.epoch, at)),
            (None, _) if state.latest_epoch.is_none() && state.system_identifier.is_some() => {
                Some(self.ended.unwrap_or((Epoch::NONE, at)))
            }
            (None, _) => None,
        };
        self.requests.retain(|id, _| {
            state
                .requests
                .get(id)
                .is_some_and(|request| request.is_open())
        });
        for request in state.open_requests() {
            let seen = self
                .requests
                .get(&request.id)
                .is_some_and(|(step, _)| *step == request.step);
            if !seen {
                self.requests
                    .insert(request.id.clone(), (request.step.clone(), at));
            }
        }
        if state.epoch() > self.newest_grant {
            if self.newest_grant != Epoch::NONE {
                self.grants.push(at);
                self.elect_asked = None;
            }
            self.newest_grant = state.epoch();
        }
        self.grants
            .retain(|grant| at.since(*grant) < FLAPPING_WINDOW);
        self.lease_changed = match (state.previous_lease, self.lease_changed) {
            (Some(_), None) => Some(stamp),
            (Some(_), known) => known,
            (None, _) => None,
        };
    }

    /// Completes `observed` with the ages that this leader has measured, and passes it to `query`.
    pub fn with_view<T>(
        &self,
        observed: ClusterView,
        granter: &Granter,
        now: BootTime,
        query: impl FnOnce(&ClusterView) -> T,
    ) -> T {
        let requests = self.requests.iter();
        let request_ages = requests
            .map(|(id, (_, at))| (id.clone(), now.since(*at)))
            .collect();
        let recent: Vec<Duration> = self.grants.iter().map(|at| now.since(*at)).collect();
        let since = |stamp| granter.stamp().saturating_sub(stamp);
        let previous = observed.state.previous_lease.zip(self.lease_changed);
        query(&ClusterView {
            leading_for: since(self.leading_since),
            listening_for: since(self.listening_since),
            renewing_for: since(self.renewing_since),
            promoted_for: self.promoting_at.map_or(Duration::MAX, since),
            base_age: granter.base_age(),
            grant_age: granter.grant_age(),
            lease_waited_out: granter.lease_waited_out(),
            wait_left: granter.wait_left(),
            ended_age: self.ended.map_or(Duration::ZERO, |(_, at)| now.since(at)),
            elect_asked_age: self.elect_asked.map(|at| now.since(at)),
            previous_lease_settled: previous
                .is_some_and(|(lease, at)| granter.has_led_for(at, lease)),
            recent_grants: &recent,
            request_ages: &request_ages,
            progress_ages: &self.progress.ages(now),
            upgrade_age: now.since(self.upgrade_changed.1),
            site: SiteView {
                unchanged_for: now.since(self.site_changed.1),
                ..observed.site
            },
            ..observed
        })
    }
}
