//! Builds the `ClusterView` that the leader decides on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::decide::leader::summarize;
use cluster_core::decide::{RuleVerdict, decide_cluster};
use cluster_core::model::cluster::view::{ClusterView, ReceivedReport};
use cluster_core::model::site::SiteView;
use cluster_core::model::{ClusterState, MemberName, NodeId};
use cluster_host::clock::now_unix_ms;
use clusterd_guard::mutants::{self, Mutant};

use crate::fencing::lease::now;

use super::LeaderLoop;
use super::memory::LeaderMemory;

impl LeaderLoop {
    pub(super) fn decide(&self, memory: &LeaderMemory, state: &Arc<ClusterState>) -> RuleVerdict {
        let reports = self.backend.reports.with_ages();
        self.with_view(memory, state, &reports, decide_cluster)
    }

    /// Returns the verdict to act on and the verdict to report.
    pub(super) fn decide_and_summarize(
        &self,
        memory: &LeaderMemory,
        state: &Arc<ClusterState>,
    ) -> (RuleVerdict, RuleVerdict) {
        let reports = self.backend.reports.with_ages();
        self.with_view(memory, state, &reports, |view| {
            (decide_cluster(view), summarize(view))
        })
    }

    /// Builds a view and passes it to `query`. The lease facts are read in one critical section.
    fn with_view<T>(
        &self,
        memory: &LeaderMemory,
        state: &Arc<ClusterState>,
        reports: &BTreeMap<MemberName, ReceivedReport>,
        query: impl FnOnce(&ClusterView) -> T,
    ) -> T {
        let at = now();
        let voters: Vec<NodeId> = self.store.voters().into_iter().map(NodeId).collect();
        let request_ages = memory
            .requests
            .iter()
            .map(|(id, (_, since))| (id.clone(), at.since(*since)))
            .collect();
        let recent: Vec<Duration> = memory.grants.iter().map(|grant| at.since(*grant)).collect();
        let facts = self.store.granter(|granter, _| LeaseFacts {
            base_age: granter.base_age(),
            grant_age: granter.grant_age(),
            lease_waited_out: granter.lease_waited_out(),
            wait_left: granter.wait_left(),
            settled: match (state.previous_lease, memory.lease_changed) {
                (Some(before), Some(since)) => granter.has_led_for(since, before),
                _ => false,
            },
        });
        let other_site = Arc::clone(&self.backend.other_site.borrow());
        let primary_seen_at = *self.backend.primary_seen_at.borrow();
        let view = ClusterView {
            me: self.me,
            state,
            times: state.settings.times(),
            reports,
            leading_for: at.since(memory.leading_since),
            is_called_by_quorum: self.store.is_called_by_quorum(),
            base_age: facts.base_age,
            grant_age: facts.grant_age,
            lease_waited_out: facts.lease_waited_out,
            wait_left: facts.wait_left,
            ended_age: memory
                .ended
                .map_or(Duration::ZERO, |(_, since)| at.since(since)),
            voters: &voters,
            learners: &[],
            elect_asked_age: memory.elect_asked.as_ref().map(|(_, when)| at.since(*when)),
            previous_lease_settled: facts.settled,
            recent_grants: &recent,
            request_ages: &request_ages,
            wall_unix_ms: Some(now_unix_ms()).filter(|ms| *ms > 0),
            upgrade_age: at.since(memory.upgrade_changed.1),
            site: SiteView {
                contact: other_site.contact(state, at),
                unchanged_for: at.since(memory.site_changed.1),
                without_primary_for: mutants::instead(
                    Mutant::ReturningSiteDoesNotAsk,
                    Some(Duration::ZERO),
                    primary_seen_at.map(|seen| at.since(seen)),
                ),
            },
        };
        query(&view)
    }
}

struct LeaseFacts {
    base_age: Duration,
    grant_age: Option<Duration>,
    lease_waited_out: bool,
    wait_left: Duration,
    settled: bool,
}
