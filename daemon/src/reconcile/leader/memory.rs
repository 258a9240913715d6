//! State that the leader loop keeps between iterations.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::decide::Reason;
use cluster_core::model::cluster::lease::{BootTime, LeaderVote};
use cluster_core::model::cluster::view::FLAPPING_WINDOW;
use cluster_core::model::ids::RequestId;
use cluster_core::model::operations::request::Step;
use cluster_core::model::{ClusterState, Epoch, MemberName, Phase};
use tokio::task::JoinHandle;

use super::outage::OutageTimer;
use crate::fencing::lease::now;
use crate::status::model::VerdictLine;

/// State kept for the duration of one leadership.
pub(super) struct LeaderMemory {
    pub(super) vote: Option<LeaderVote>,
    pub(super) leading_since: BootTime,
    pub(super) ended: Option<(Epoch, BootTime)>,
    pub(super) requests: BTreeMap<RequestId, (Step, BootTime)>,
    pub(super) elect_asked: Option<(MemberName, BootTime)>,
    pub(super) grants: Vec<BootTime>,
    pub(super) newest_grant: Epoch,
    /// The granter's credited time when the changed lease was first seen.
    pub(super) lease_changed: Option<Duration>,
    pub(super) replacing: Option<JoinHandle<()>>,
    pub(super) verdict: Option<VerdictLine>,
    /// The text of the verdict that was logged when it was published and is not yet acted on.
    pub(super) logged_verdict: Option<String>,
    pub(super) outage: OutageTimer,
    /// The revision of the site's state, and when this leader first saw it.
    pub(super) site_changed: (u64, BootTime),
    /// The log index of the latest upgrade's stage, and when this leader first saw it.
    pub(super) upgrade_changed: (u64, BootTime),
}

impl LeaderMemory {
    pub(super) fn new() -> LeaderMemory {
        LeaderMemory {
            vote: None,
            leading_since: now(),
            ended: None,
            requests: BTreeMap::new(),
            elect_asked: None,
            grants: Vec::new(),
            newest_grant: Epoch::NONE,
            lease_changed: None,
            replacing: None,
            verdict: None,
            logged_verdict: None,
            outage: OutageTimer::default(),
            site_changed: (0, now()),
            upgrade_changed: (0, now()),
        }
    }

    /// Logs a decision that is about to be executed, unless it was logged when it was published.
    /// The two can differ: a more urgent wait is published in place of an action.
    pub(super) fn log_action(&mut self, rule: &str, reason: &Reason) {
        let text = reason.to_string();
        if self
            .logged_verdict
            .take_if(|logged| *logged == text)
            .is_none()
        {
            tracing::info!(rule, reason = reason.code(), "{text}");
        }
    }

    /// Records when this leader first saw each change of state; `stamp` is the granter's credited
    /// time.
    pub(super) fn update(&mut self, state: &ClusterState, stamp: Duration) {
        let at = now();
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
        // upstream.
        let follows = state.settings.standby_cluster.is_some();
        self.ended = match (ended, self.ended) {
            _ if follows => None,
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
}
