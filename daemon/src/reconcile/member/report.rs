//! Publishes each iteration's results: the report to the leader, the local status, and the input
//! for callbacks.

use cluster_core::base::finding::Code;
use cluster_core::base::lease::LeaseTimes;
use cluster_core::cluster::feature_version::FEATURE_VERSION;
use cluster_core::cluster::report::LongOperation;
use cluster_core::cluster::view::DurableState;
use cluster_core::features::failover::state::flush_marks::FlushMarks;
use cluster_core::{MemberReport, MemberVerdict, MemberView, PostgresStatus};
use cluster_postgres::intact_links;

use cluster_host::clock::millis;

use super::MemberLoop;
use super::checks::omit_expected_failures;
use super::memory::LoopState;
use super::running::{RESTARTING, is_long};
use crate::features::notifications::callbacks::{ServerObservation, ServerState};
use crate::features::settings::tasks::parameters::{refusal, role};
use crate::fencing::host_clock::now;
use crate::fencing::lease::LeaseView;
use crate::raft::AppliedState;
use crate::reconcile::loop_status::LoopStatus;
use crate::reconcile::observe::Observation;
use crate::sys::tasks;

impl MemberLoop {
    /// Passes the observed state to the callbacks before any action is taken on it. Never blocks.
    pub(crate) fn notify_callbacks(&self, view: &MemberView<'_>) {
        // Without SQL the start time is approximate, and would look like a restart.
        let actor = self.executor.as_ref();
        if !self.callbacks.is_enabled()
            || actor.is_some_and(|actor| actor.postgres.sql_refusal().is_some())
        {
            return;
        }
        let epoch = view.state.epoch();
        let timeline = match view.postgres {
            PostgresStatus::Primary(primary) => Some(primary.timeline),
            PostgresStatus::Standby(standby) => Some(standby.timeline),
            _ => None,
        };
        self.callbacks.observe(&ServerObservation {
            server: server_state(view),
            is_restarting: view.busy.is_some_and(|busy| busy.with == RESTARTING),
            epoch,
            timeline,
        });
    }

    #[allow(clippy::too_many_arguments)]
    pub(crate) fn publish(
        &self,
        memory: &mut LoopState,
        observation: &Observation,
        durable: &DurableState,
        verdict: &MemberVerdict,
        busy: Option<LongOperation>,
        applied: &AppliedState,
        times: LeaseTimes,
    ) {
        memory.record_verdict(verdict);
        let holder = self.lease.holder();
        let left = holder.valid_until.before(times.stop_soft).since(now());
        if !self.identity.is_witness {
            self.update_checks(
                memory,
                &observation.postgres,
                &verdict.reason,
                &applied.state,
            );
            self.check_binaries(&applied.state);
            self.check_undo_binaries(&applied.state);
        }
        // The leader judges a restart by the first report that shows the new server.
        let is_new = role(&observation.postgres) != role(&self.outputs.postgres.borrow());
        if is_new && let Some(executor) = &self.executor {
            let found = refusal(&executor.postgres, &executor.me, &applied.state.settings);
            self.findings.set_refusal(found);
        }
        self.findings.set_check(Code::DaemonTasks, tasks::check());
        let mut health = self.findings.health();
        // A pooler that nothing drives may lead to a former primary.
        if let Some(endpoint) = &mut health.endpoint.pooler {
            endpoint.is_ready &= !tasks::is_down(Code::Endpoint.name());
        }
        health.membership.feature_version = Some(FEATURE_VERSION);
        health.membership.boot_id.clone_from(&self.identity.boot_id);
        health.failover.raft_election_ms = Some(millis(self.store.timers().election()));
        health.restore.keeps_previous_data = durable.intact_previous_data().cloned();
        health.endpoint.poolers = self
            .executor
            .as_ref()
            .and_then(|it| it.coordinator.report());
        health.membership.is_leaving = *self.leaving.borrow();
        health.sites.diverged_copies = memory.diverged_copies.get();
        if let Some(standbys) = &memory.standbys {
            health.replication.standby_progress_ms = standbys.progress_ms(now());
            if let PostgresStatus::Primary(primary) = &observation.postgres {
                health.replication.intact_links = intact_links(primary, standbys.stalling(now()));
            }
        }
        if let PostgresStatus::Primary(primary) = &observation.postgres
            && let Some(executor) = &self.executor
        {
            let standbys = applied.state.activated_quorum().into_iter();
            health
                .replication
                .intact_links
                .extend(memory.reconnections.waiting(
                    primary,
                    standbys.flat_map(|quorum| quorum.set.keys()),
                    executor.postgres.options().port,
                    times.lease,
                ));
        }
        health.failover.is_advancing =
            (self.executor.as_ref()).is_some_and(|it| it.postgres.is_advancing());
        health.failover.is_restarting =
            observation.set.armed.is_some() && self.lease.first_renewal().is_none();
        let mut report = MemberReport {
            member: self.identity.me.clone(),
            node: self.identity.node,
            daemon_start: self.identity.daemon_start.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            addresses: self.identity.addresses.clone(),
            tags: self.identity.tags.clone(),
            incarnation: durable.incarnation,
            system_identifier: memory.system_identifier,
            server_version: self.server_version(&observation.postgres),
            postgres: observation.postgres.clone(),
            min_epoch: durable.min_epoch,
            used: durable.used,
            seal: memory.reported_seal.clone(),
            set_is_empty: observation.set.is_empty,
            lease_left_ms: (!left.is_zero()).then(|| millis(left)),
            applied_index: applied.index,
            not_promotable: memory.promotion_blockers.clone(),
            health,
            busy: busy.filter(|busy| is_long(&busy.with)),
            hears: self.merged.borrow().keys().cloned().collect(),
            drained: memory.core.drained.clone(),
            done_request: memory.core.done_request.clone(),
            sync: memory.sync_report(
                &observation.postgres,
                &self.quorum_status.borrow(),
                &applied.state,
            ),
            checkpointed: self.findings.checkpointed(),
            verdict: verdict.reason.to_string(),
        };
        omit_expected_failures(&applied.state, &mut report);
        if let (None, Some(host)) = (&applied.state.site.pairing, &mut report.health.status.host) {
            host.file = None;
        }
        report.health.flush_marks = self.update_flush_marks(&report, applied);
        self.outputs.postgres.send_if_modified(|seen| {
            let is_new = *seen != observation.postgres;
            if is_new {
                *seen = observation.postgres.clone();
            }
            is_new
        });
        self.outputs.loop_status.send_replace(LoopStatus {
            line: memory.verdict.clone(),
            ran_at: Some(now()),
            answered_at: memory.answered_at,
        });
        self.outputs.report.send_replace(Some(report));
    }

    /// The version of the running server, or else the major version alone.
    fn server_version(&self, postgres: &PostgresStatus) -> Option<u32> {
        let is_running = matches!(
            postgres,
            PostgresStatus::Primary(_) | PostgresStatus::Standby(_)
        );
        let server = &self.executor.as_ref()?.postgres;
        let running = server
            .sessions()
            .server_version()
            .filter(|it| is_running && it / 10_000 == server.major().0);
        running.or(Some(server.major().0 * 10_000))
    }

    fn update_flush_marks(&self, own: &MemberReport, applied: &AppliedState) -> FlushMarks {
        let mut marks = self.flush_marks.marks();
        marks.learn(own);
        for seen in self.merged.borrow().values() {
            marks.learn(&seen.report);
        }
        // Just after startup the applied state may not contain the current incarnations yet.
        if *self.is_current.borrow() {
            marks.prune(&applied.state);
        }
        marks.clone()
    }
}

/// The server's state for the callbacks. A server out of recovery counts as a primary only while it
/// holds the lease of the current epoch, so a manual promotion triggers no callback.
fn server_state(view: &MemberView<'_>) -> ServerState {
    match view.postgres {
        PostgresStatus::Standby(standby) => ServerState::Standby {
            started_unix_ms: standby.started_unix_ms,
        },
        PostgresStatus::Primary(primary) => {
            let epoch = view.durable.promoted;
            let is_ours = view.state.granted().is_some_and(|epoch_state| {
                epoch_state.holder == *view.me && epoch_state.epoch == epoch
            });
            if is_ours && view.holder.may_serve(epoch, view.now, &view.times) {
                ServerState::Primary {
                    started_unix_ms: primary.started_unix_ms,
                    is_open: primary.is_open,
                }
            } else {
                ServerState::Unknown
            }
        }
        PostgresStatus::Stopped(_) | PostgresStatus::Empty | PostgresStatus::Unusable { .. } => {
            ServerState::Down
        }
        PostgresStatus::Unknown { .. }
        | PostgresStatus::Starting { .. }
        | PostgresStatus::Unresponsive { .. }
        | PostgresStatus::Stopping => ServerState::Unknown,
    }
}
