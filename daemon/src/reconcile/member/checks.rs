//! Checks that report why the member loop cannot start, rejoin or stream.

use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::sites::status::is_warm_leader;
use cluster_core::features::upgrade::state::UpgradeStage;
use cluster_core::{ClusterState, MemberReport, PostgresStatus, Reason};
use cluster_postgres::{Major, Postgres};

use super::MemberLoop;
use super::memory::LoopState;
use crate::fencing::host_clock::now;

/// A standby that has not streamed for this long is reported. Longer than a failover with preset `lan`.
const DISCONNECTED_LIMIT_MS: u64 = 5000;

/// A server that has not reached a consistent state after this long is reported.
const STARTUP_LIMIT_MS: u64 = 20_000;

/// How often the server log is searched for the reason why a standby cannot stream.
const LOG_READ_INTERVAL: Duration = Duration::from_secs(2);

/// A warm site keeps trying a source that it is not meant to reach. It is judged by the age of its last
/// replayed commit instead. Sites that an upgrade separates report that as one problem.
pub(super) fn omit_expected_failures(state: &ClusterState, report: &mut MemberReport) {
    let source = report
        .health
        .sites
        .remote
        .as_ref()
        .and_then(|probe| probe.server);
    if source.is_some_and(|it| state.differs_by_upgrade(it.system_identifier)) {
        report.health.status.checks.remove(Code::Streaming.name());
    }
    if is_warm_leader(state, report) {
        for name in [
            Code::Streaming.name(),
            Code::ReplicationLogin.name(),
            Code::LastAction.name(),
        ] {
            report.health.status.checks.remove(name);
        }
    }
}

impl MemberLoop {
    pub(crate) fn update_checks(
        &self,
        memory: &mut LoopState,
        postgres: &PostgresStatus,
        reason: &Reason,
        state: &ClusterState,
    ) {
        let me = &self.identity.me;
        let is_slow = matches!(postgres, PostgresStatus::Starting { for_ms, .. } if *for_ms > STARTUP_LIMIT_MS);
        let has_source = state.settings.standby_cluster.is_some()
            || state
                .granted()
                .is_some_and(|it| it.is_activated && it.holder != *me);
        let remedy = match reason {
            Reason::RewindNeedsConsent(..) => Some(format!(
                "copy the missing rows from {me}, then discard its data with `clusterctl reinit {me}`"
            )),
            Reason::CorruptSource(_) => Some(format!(
                "repair the primary, or run `clusterctl reinit {me} --from-backup`"
            )),
            Reason::NoSpace(_) => Some(format!("free disk space on {me}")),
            Reason::Unusable(_) => Some(format!("repair or replace the data directory of {me}")),
            // Without another primary, this member may have the only copy of some commits.
            Reason::Starting if is_slow && !has_source => Some(
                "wait for recovery to finish; `clusterctl logs` on its host shows the progress"
                    .to_owned(),
            ),
            Reason::Starting if is_slow => Some(format!(
                "wait if its log shows recovery progress; if it waits for WAL, run `clusterctl reinit {me}`"
            )),
            _ => None,
        };
        let rejoin = remedy.map(|remedy| CheckResult::failed(reason.to_string(), remedy));
        let rejoin = memory.source_check.clone().or(rejoin);
        self.findings.set_check(Code::Rejoin, rejoin);
        let crashes = memory.crashes.observe(postgres, reason, now());
        self.findings.set_check(Code::RepeatedCrashes, crashes);
        self.findings
            .set_check(Code::CallbackFailed, self.callbacks.check());
        self.findings
            .set_check(Code::LastAction, Some(memory.core.retries.check()));
        let is_disconnected = matches!(postgres, PostgresStatus::Standby(standby)
            if !standby.replay_is_held
                && !standby.is_archive_only
                && standby.unattached_for_ms > Some(DISCONNECTED_LIMIT_MS));
        if !is_disconnected {
            memory.log_read_at = None;
            self.findings.set_check(Code::Streaming, None);
        } else if memory
            .log_read_at
            .is_none_or(|at| now().since(at) > LOG_READ_INTERVAL)
        {
            memory.log_read_at = Some(now());
            let error = self
                .executor
                .as_ref()
                .and_then(|actor| actor.postgres.log().receiver_error());
            let error = error.as_deref().unwrap_or("the server log shows no error");
            let failed = CheckResult::failed(
                format!("the standby cannot stream WAL: {error}"),
                "check the connection to its upstream server; PostgreSQL keeps retrying",
            );
            self.findings.set_check(Code::Streaming, Some(failed));
        }
    }

    /// Checks for the version that a passive site runs once the other's upgrade is confirmed.
    pub(super) fn check_binaries(&self, state: &ClusterState) {
        let major = state.awaited_database().and_then(|it| it.major);
        let result = major.zip(self.executor.as_ref()).map(|(major, actor)| {
            if actor.postgres.has_binaries(Major(major)) {
                return CheckResult::Passed;
            }
            CheckResult::failed(
                format!("PostgreSQL {major}, which the active site runs, is not installed"),
                format!(
                    "install it on {}, with the same extensions",
                    self.identity.me
                ),
            )
        });
        self.findings.set_check(Code::UpgradeBinaries, result);
    }

    /// The old version's package is easily removed too early.
    pub(super) fn check_undo_binaries(&self, state: &ClusterState) {
        let upgrade = state.upgrade_in(UpgradeStage::Unconfirmed);
        let old = upgrade.map(|it| Major(it.spec.from));
        let missing = old.zip(self.executor.as_ref());
        let missing = missing.filter(|(major, actor)| !actor.postgres.has_binaries(*major));
        let result = missing.map(|(major, _)| {
            CheckResult::failed(
                format!("PostgreSQL {major} is no longer installed"),
                "install it again, or run `clusterctl upgrade confirm`",
            )
        });
        self.findings.set_check(Code::UndoBinaries, result);
    }

    /// Adds the state of the volumes to an observation. A directory without its WAL is unusable, so
    /// that a failover does not wait for its seal.
    pub(super) async fn check_volumes(&self, postgres: &Postgres, status: &mut PostgresStatus) {
        let missing = postgres.volumes().missing(status.is_running()).await;
        let mut result = CheckResult::Passed;
        if let Some(missing) = &missing {
            let remedy = if missing.is_unmounted {
                let record = postgres.volumes().record_path();
                format!(
                    "mount it, and the member recovers by itself; if it was removed on purpose, delete {}",
                    record.display()
                )
            } else {
                let me = &self.identity.me;
                format!(
                    "mount its volume or repair the link; if its data is lost or outdated, make sure that \
                     its directory exists and belongs to PostgreSQL's user, and run `clusterctl reinit {me}`"
                )
            };
            result = CheckResult::failed(&missing.message, remedy);
            if !missing.has_wal
                && matches!(status, PostgresStatus::Empty | PostgresStatus::Stopped(_))
            {
                *status = PostgresStatus::Unusable {
                    why: missing.message.clone(),
                    clone_would_cure: false,
                };
            }
        }
        self.findings.set_check(Code::Volumes, Some(result));
        self.findings.set_missing_volume(missing);
    }

    /// `what`, followed by the last error in the server log.
    pub(crate) fn server_error(&self, what: &str) -> String {
        let actor = self.executor.as_ref();
        actor.map_or_else(
            || what.to_owned(),
            |actor| actor.postgres.log().describe_exit(what),
        )
    }
}
