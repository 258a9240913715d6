//! Builds the initial `LocalStatus` and publishes updates to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::lease::BootTime;
use cluster_core::cluster::feature_version::FEATURE_VERSION;
use cluster_core::cluster::pacing::is_significant_change;
use cluster_core::features::membership::health::MembershipHealth;
use cluster_core::{MemberKind, MemberName, MemberReport, NodeId, PostgresStatus, ReceivedReport};
use tokio::sync::watch;

use crate::config::Config;
use crate::features::notifications::callbacks::{self, Callbacks};
use crate::fencing::host_clock::now;
use crate::peer::messages::{MergedView, VerdictLine};
use crate::raft::{ClusterStore, membership};
use crate::reconcile::backend::Backend;
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::local_status::{Joiner, LocalStatus, RaftSummary, WebhookStats};
use crate::reconcile::loop_status::LoopStatus;
use crate::runtime::startup::Prepared;
use crate::sys::telemetry::Telemetry;
use crate::sys::timers;

/// Maximum interval between two updates.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);
/// The leader normally answers a report within this time. If the report has no significant change,
/// one update covers both the report and the answer.
const LEADER_ANSWER_WAIT: Duration = Duration::from_millis(20);

pub(super) fn initial_status(
    config: &Config,
    durable: &DurableRecord,
    prepared: &Prepared,
) -> LocalStatus {
    LocalStatus {
        me: config.name.clone(),
        state: Arc::default(),
        applied_index: 0,
        times: config.settings.times(),
        raft: RaftSummary::default(),
        own: initial_report(config, durable),
        refreshed_at: now(),
        postgres_answered_at: None,
        reports: Arc::default(),
        merged_at: now(),
        verdicts: Vec::new(),
        not_granted: prepared.not_granted.clone(),
        failovers: BTreeMap::new(),
        callbacks: Vec::new(),
        webhooks: Vec::new(),
        joiners: Vec::new(),
        leader_index: None,
        other_site: Arc::default(),
    }
}

pub(super) fn initial_report(config: &Config, durable: &DurableRecord) -> MemberReport {
    let record = durable.get();
    MemberReport {
        member: config.name.clone(),
        node: NodeId(0),
        daemon_start: String::new(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        addresses: config.advertise.clone(),
        tags: config.tags.clone(),
        incarnation: record.incarnation,
        system_identifier: None,
        server_version: None,
        postgres: PostgresStatus::Unknown {
            why: "the Raft group has not formed yet".to_owned(),
        },
        min_epoch: record.min_epoch,
        used: record.used,
        seal: None,
        set_is_empty: false,
        lease_left_ms: None,
        applied_index: 0,
        not_promotable: Vec::new(),
        health: cluster_core::Health {
            membership: MembershipHealth {
                feature_version: Some(FEATURE_VERSION),
                ..MembershipHealth::default()
            },
            ..Default::default()
        },
        busy: None,
        hears: Vec::new(),
        drained: None,
        done_request: None,
        sync: None,
        checkpointed: Default::default(),
        verdict: "waiting for the Raft group to form".to_owned(),
    }
}

/// Publishes a new `LocalStatus` whenever one of its inputs changes.
pub(super) struct StatusPublisher {
    pub(super) store: ClusterStore,
    pub(super) backend: Arc<Backend>,
    pub(super) report: watch::Receiver<Option<MemberReport>>,
    pub(super) loop_status: watch::Receiver<LoopStatus>,
    pub(super) view: watch::Receiver<Option<Arc<MergedView>>>,
    pub(super) not_granted: Vec<String>,
    pub(super) callbacks: Callbacks,
    pub(super) webhooks: watch::Receiver<Vec<WebhookStats>>,
    pub(super) status: watch::Sender<Arc<LocalStatus>>,
    pub(super) telemetry: Telemetry,
}

impl StatusPublisher {
    pub(super) async fn run(mut self, mut shutdown: watch::Receiver<bool>) {
        let mut state = self.store.watch();
        let mut role = self.store.role();
        let mut other_site = self.backend.other_site.subscribe();
        let mut merged_at = now();
        let mut elections_won = 0;
        let mut was_leader = false;
        loop {
            let mut is_reported = false;
            tokio::select! {
                _ = shutdown.wait_for(|stop| *stop) => return,
                _ = state.changed() => {}
                _ = role.changed() => {}
                _ = other_site.changed() => {}
                _ = self.report.changed() => is_reported = true,
                changed = self.view.changed() => if changed.is_ok() { merged_at = now() },
                () = timers::sleep(PUBLISH_INTERVAL) => {}
            }
            if is_reported && !self.report_changed() {
                // If no answer arrives, publish the data already available.
                let answered = tokio::time::timeout(LEADER_ANSWER_WAIT, self.view.changed()).await;
                if matches!(answered, Ok(Ok(()))) {
                    merged_at = now();
                }
            }
            let is_leader = self.backend.is_ready_leader();
            if is_leader && !was_leader {
                elections_won += 1;
            }
            was_leader = is_leader;
            let status = self.build_status(merged_at, elections_won);
            self.telemetry.set_epoch(status.state.epoch().0);
            self.status.send_replace(Arc::new(status));
        }
    }

    /// Whether this member's report differs significantly from the published one.
    fn report_changed(&self) -> bool {
        let report = self.report.borrow();
        let status = self.status.borrow();
        report
            .as_ref()
            .is_some_and(|latest| is_significant_change(&status.own, latest))
    }

    fn build_status(&self, merged_at: BootTime, elections_won: u64) -> LocalStatus {
        let before = Arc::clone(&self.status.borrow());
        let applied = self.store.state();
        let role = self.store.role().borrow().clone();
        let view = self.view.borrow().clone();
        let LoopStatus {
            line,
            ran_at,
            answered_at,
        } = self.loop_status.borrow().clone();
        let mut verdicts: Vec<VerdictLine> = view
            .iter()
            .flat_map(|view| view.verdicts.clone())
            .map(|line| line.into_line(merged_at))
            .collect();
        let callback_results = self.callbacks.stats();
        verdicts.extend(callback_results.iter().filter_map(callback_line));
        verdicts.extend(line);
        // A host with an empty store sends no reports, so one that has reported since it asked has joined.
        let is_waiting = |joiner: &membership::Joiner| {
            let seen = view
                .as_ref()
                .and_then(|view| view.reports.get(&joiner.name));
            seen.is_none_or(|seen| {
                seen.report.addresses.peer != joiner.address
                    || seen.age + now().since(merged_at) > joiner.last_request.elapsed()
            })
        };
        LocalStatus {
            me: before.me.clone(),
            state: Arc::clone(&applied.state),
            applied_index: applied.index,
            times: match applied.state.identity {
                Some(_) => applied.state.settings.times(),
                None => before.times,
            },
            raft: RaftSummary {
                me: Some(NodeId(self.store.identity().node_id)),
                term: role.term,
                leader: role.leader,
                is_ready_leader: role.is_leader && role.is_ready,
                voters: self.store.voters().into_iter().map(NodeId).collect(),
                quorum_age: role.quorum_ack_age,
                leader_quorum_age: view.as_ref().and_then(|view| view.quorum_age),
                elections_won,
                renewals_refused: self
                    .backend
                    .renewals_refused
                    .load(std::sync::atomic::Ordering::Relaxed),
            },
            own: self
                .report
                .borrow()
                .clone()
                .unwrap_or_else(|| before.own.clone()),
            refreshed_at: ran_at.unwrap_or(before.refreshed_at),
            postgres_answered_at: answered_at,
            reports: view.as_ref().map_or_else(
                || Arc::clone(&before.reports),
                |view| Arc::new(with_recent_reports(view, &before, merged_at)),
            ),
            merged_at,
            verdicts,
            not_granted: self.not_granted.clone(),
            failovers: view
                .as_ref()
                .map(|view| view.failovers.clone())
                .unwrap_or_default(),
            callbacks: callback_results,
            leader_index: view.as_ref().map(|view| view.applied_index),
            other_site: Arc::clone(&self.backend.other_site.borrow()),
            webhooks: self.webhooks.borrow().clone(),
            joiners: self
                .store
                .joiners()
                .into_iter()
                .filter(is_waiting)
                .map(joiner)
                .collect(),
        }
    }
}

/// A new leader has no reports at first, which must not make the members look unreachable.
fn with_recent_reports(
    view: &MergedView,
    before: &LocalStatus,
    merged_at: BootTime,
) -> BTreeMap<MemberName, ReceivedReport> {
    let mut reports = view.reports.clone();
    for (name, seen) in &*before.reports {
        let age = seen.age + merged_at.since(before.merged_at);
        if age <= before.times.lease && !reports.contains_key(name) {
            reports.insert(
                name.clone(),
                ReceivedReport::new(Arc::clone(&seen.report), age),
            );
        }
    }
    reports
}

fn joiner(request: membership::Joiner) -> Joiner {
    let kind = match request.kind.as_str() {
        "witness" => MemberKind::Witness,
        _ => MemberKind::Database,
    };
    Joiner {
        name: request.name,
        peer: request.address,
        kind,
    }
}

/// A verdict for the latest run of a callback, as shown by `status` and `explain`.
fn callback_line(result: &callbacks::CallbackStats) -> Option<VerdictLine> {
    let last = result.last.as_ref()?;
    let code = if last.succeeded {
        "callback-done"
    } else {
        "callback-failed"
    };
    Some(VerdictLine {
        rule: result.kind.as_str().to_owned(),
        code: code.to_owned(),
        text: last.text.clone(),
        since: last.at,
    })
}
