//! What the member loop keeps for its reports, its log and its pace. The core has what decisions need.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::lease::{BootTime, LeaseTimes};
use cluster_core::cluster::action::UpgradeStep;
use cluster_core::cluster::member_memory::MemberMemory;
use cluster_core::cluster::pacing::member_may_idle;
use cluster_core::cluster::view::DurableState;
use cluster_core::features::replication::standby_watch::StandbyWatch;
use cluster_core::features::replication::state::sync_standbys::SyncReport;
use cluster_core::{Action, ClusterState, Lsn, MemberVerdict, PostgresStatus, SealReport};
use cluster_postgres::Reconnections;
use tokio::time::Instant;

use super::crashes::Crashes;
use super::running::action_name;
use crate::features::replication::tasks::sync_quorum::QuorumStatus;
use crate::features::sites::diverged::DivergedCopies;
use crate::fencing::host_clock::now;
use crate::peer::messages::VerdictLine;
use crate::reconcile::observe::Observation;

/// Interval when nothing is happening except client writes.
const NORMAL_INTERVAL: Duration = Duration::from_millis(200);
/// Less WAL than this between two iterations counts as idle: a few commits, including the daemon's
/// own probe each second.
const IDLE_WAL_BYTES: u64 = 16 * 1024;
/// Interval during a state transition.
const FAST_INTERVAL: Duration = Duration::from_millis(10);
/// Interval while an action runs; its completion wakes the loop.
const ACTION_INTERVAL: Duration = Duration::from_millis(40);
/// Interval while a sync quorum change is open, which can last a long time.
pub(crate) const QUORUM_CHANGE_INTERVAL: Duration = Duration::from_millis(30);
/// State kept between iterations.
#[derive(Default)]
pub(crate) struct LoopState {
    pub(crate) core: MemberMemory,
    pub(crate) reported_seal: Option<SealReport>,
    /// In a standby cluster, the check that fails if the upstream cannot be followed.
    pub(crate) source_check: Option<CheckResult>,
    /// Why this member cannot be promoted.
    pub(crate) promotion_blockers: Vec<String>,
    pub(crate) diverged_copies: Arc<DivergedCopies>,
    pub(crate) system_identifier: Option<u64>,
    pub(crate) verdict: Option<VerdictLine>,
    pub(crate) answered_at: Option<BootTime>,
    /// The last error message, so that a persistent failure is logged only once.
    pub(crate) failure: Option<String>,
    /// When the server log was last searched for a streaming error.
    pub(crate) log_read_at: Option<BootTime>,
    pub(crate) crashes: Crashes,
    /// Observations of the standbys while this member is the primary.
    pub(crate) standbys: Option<StandbyWatch>,
    pub(crate) reconnections: Reconnections,
    /// The WAL position at the last iteration, and whether it had barely moved since the one
    /// before.
    wal: (Option<Lsn>, bool),
    /// The latest observation and its time; cleared when the server or its files may have changed.
    pub(crate) last_observation: Option<(Instant, Observation)>,
}

impl LoopState {
    /// Updates the state from an observation.
    pub(crate) fn update(&mut self, observation: &Observation, durable: &DurableState) {
        if observation.answered_at.is_some() {
            self.answered_at = observation.answered_at;
        }
        let wal = wal_of(&observation.postgres);
        self.wal = (
            wal,
            self.wal.0.is_some() == wal.is_some() && moved(self.wal.0, wal) < IDLE_WAL_BYTES,
        );
        match &observation.postgres {
            PostgresStatus::Primary(primary) => {
                let epoch = durable.promoted;
                let known = self.standbys.take();
                let known = known.filter(|known| known.belongs_to(epoch, primary));
                let mut standbys =
                    known.unwrap_or_else(|| StandbyWatch::new(epoch, primary, now()));
                standbys.observe(primary, now());
                self.standbys = Some(standbys);
            }
            PostgresStatus::Standby(_)
            | PostgresStatus::Stopped(_)
            | PostgresStatus::Stopping
            | PostgresStatus::Empty
            | PostgresStatus::Unusable { .. } => self.standbys = None,
            PostgresStatus::Unknown { .. }
            | PostgresStatus::Starting { .. }
            | PostgresStatus::Unresponsive { .. } => {}
        }
    }

    /// The synchronous replication report; `None` unless the observation and `quorum_status`
    /// describe the same server process.
    pub(crate) fn sync_report(
        &self,
        postgres: &PostgresStatus,
        quorum_status: &QuorumStatus,
        state: &ClusterState,
    ) -> Option<SyncReport> {
        let PostgresStatus::Primary(primary) = postgres else {
            return None;
        };
        let standbys = self.standbys.as_ref()?;
        if !standbys.belongs_to(quorum_status.epoch, primary)
            || quorum_status.started_unix_ms != primary.started_unix_ms
        {
            return None;
        }
        let mut rules = state.live_quorums.iter().rev();
        let newest = rules.find(|quorum| quorum.epoch == quorum_status.epoch);
        Some(SyncReport {
            epoch: quorum_status.epoch,
            started_unix_ms: quorum_status.started_unix_ms,
            given: quorum_status.given,
            proven: quorum_status.proven,
            unusable: None,
            standbys: standbys.standbys(newest, now()),
        })
    }

    /// Stores a verdict, and logs it only if it has changed.
    pub(crate) fn record_verdict(&mut self, verdict: &MemberVerdict) {
        let (code, text) = (verdict.reason.code(), verdict.reason.to_string());
        // The running action was logged when it started.
        if code == "busy" && self.verdict.is_some() {
            return;
        }
        let is_same = self.verdict.as_ref().is_some_and(|line| line.code == code);
        if is_same {
            if let Some(line) = &mut self.verdict {
                line.text = text;
            }
            return;
        }
        tracing::info!(
            reason = code,
            action = action_name(&verdict.action),
            "{text}"
        );
        self.verdict = Some(VerdictLine {
            rule: "member".to_owned(),
            code: code.to_owned(),
            text,
            since: now(),
        });
    }

    /// Whether this member is waiting for the next confirmed renewal.
    pub(crate) fn waits_for_lease(&self) -> bool {
        self.verdict
            .as_ref()
            .is_some_and(|line| matches!(line.code.as_str(), "waiting-for-lease" | "suspended"))
    }

    /// The delay until the next iteration when there is no action to run. `is_awaited`: the paired
    /// site is changing its role, and waits for this one's WAL position.
    pub(crate) fn next_delay(&self, state: &ClusterState, is_awaited: bool) -> Duration {
        let verdict = self.verdict.as_ref().map(|line| line.code.as_str());
        // During a switchover, state changes wake the members that wait; polling would take CPU
        // from those doing the work.
        let is_woken = state.moving_request().is_some()
            && matches!(verdict, Some("sealed" | "serving" | "following"));
        let is_awaited = is_awaited && state.settings.standby_cluster.is_some();
        if is_awaited || !is_woken && !member_may_idle(state, verdict) {
            return FAST_INTERVAL;
        }
        // During a sync quorum change, every flush by a standby matters.
        let is_changing = self.standbys.is_some() && state.live_quorums.len() > 1;
        match self.wal {
            _ if is_changing => QUORUM_CHANGE_INTERVAL,
            (_, true) => idle_interval(state.settings.times()),
            (_, false) => NORMAL_INTERVAL,
        }
    }
}

/// The delay until the next iteration while `action` runs. During a promotion with synchronous
/// replication, activation waits for the standbys to be observed, so poll faster.
pub(crate) fn delay_during(action: &Action, state: &ClusterState) -> Duration {
    match action {
        Action::Promote { .. } if state.live_quorums.iter().any(|rule| rule.k > 0) => FAST_INTERVAL,
        Action::Upgrade(UpgradeStep::Convert | UpgradeStep::Relink) => NORMAL_INTERVAL,
        _ => ACTION_INTERVAL,
    }
}

/// The interval when almost no WAL is written, which halves the cost of an idle cluster. A report
/// stays fresh for four renewal intervals, so two of three may be late.
pub(crate) fn idle_interval(times: LeaseTimes) -> Duration {
    (times.renew * 2).clamp(NORMAL_INTERVAL, NORMAL_INTERVAL * 2)
}

fn moved(before: Option<Lsn>, now: Option<Lsn>) -> u64 {
    before
        .unwrap_or_default()
        .bytes_behind(now.unwrap_or_default())
}

fn wal_of(postgres: &PostgresStatus) -> Option<Lsn> {
    match postgres {
        PostgresStatus::Primary(primary) => Some(primary.flushed),
        PostgresStatus::Standby(standby) => standby.received.max(Some(standby.replayed)),
        _ => None,
    }
}
