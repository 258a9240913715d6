//! Builds the `ClusterView` that the leader decides on.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_core::cluster::leader::summarize;
use cluster_core::features::history::leader::presence_change;
use cluster_core::{
    ClusterState, ClusterView, Command, MemberName, NodeId, ReceivedReport, RuleVerdict,
    decide_cluster,
};
use cluster_host::clock::now_unix_ms;

use super::LeaderLoop;
use super::memory::LoopState;
use crate::fencing::host_clock::now;

impl LeaderLoop {
    pub(super) fn decide(&self, memory: &mut LoopState, state: &Arc<ClusterState>) -> RuleVerdict {
        let reports = self.backend.reports.with_ages();
        self.with_view(memory, state, &reports, decide_cluster)
    }

    /// Returns the verdict to act on, the verdict to report, and what the history lacks about a member.
    pub(super) fn decide_and_summarize(
        &self,
        memory: &mut LoopState,
        state: &Arc<ClusterState>,
    ) -> (RuleVerdict, RuleVerdict, Option<Command>) {
        let reports = self.backend.reports.with_ages();
        self.with_view(memory, state, &reports, |view| {
            (decide_cluster(view), summarize(view), presence_change(view))
        })
    }

    /// Builds a view and passes it to `query`. The lease facts are read in one critical section.
    fn with_view<T>(
        &self,
        memory: &mut LoopState,
        state: &Arc<ClusterState>,
        reports: &BTreeMap<MemberName, ReceivedReport>,
        query: impl FnOnce(&ClusterView) -> T,
    ) -> T {
        let at = now();
        let voters: Vec<NodeId> = self.store.voters().into_iter().map(NodeId).collect();
        let granter = self.store.granter(|granter, _| granter.clone());
        let is_called_by_quorum = self.store.is_called_by_quorum();
        let quorum_age = self
            .store
            .role()
            .borrow()
            .quorum_ack_age
            .unwrap_or_default();
        memory.core.observe(
            state,
            reports,
            &granter,
            is_called_by_quorum.then_some(quorum_age),
            at,
        );
        let other_site = Arc::clone(&self.backend.other_site.borrow());
        let no_requests = BTreeMap::new();
        let observed = ClusterView {
            is_called_by_quorum,
            wall_unix_ms: Some(now_unix_ms()).filter(|ms| *ms > 0),
            site: self.backend.site_view(&other_site, state, at),
            ..ClusterView::settled(self.me, state, reports, &voters, &no_requests)
        };
        memory.core.with_view(observed, &granter, at, query)
    }
}
