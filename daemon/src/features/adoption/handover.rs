//! Performs the takeover of a primary: waits until the cluster selects this member, stops the old
//! server, and measures the downtime.
//!
//! The member loop and the background tasks are held back until the old server has exited, because
//! they use the guard and write to the data directory. Meanwhile a single report announces that
//! this member has data, so that the cluster decides before the downtime begins.

use std::time::Duration;

use anyhow::{Context, bail};
use cluster_core::{Incarnation, MemberReport, NodeId, PostgresStatus};
use cluster_host::clock::millis;
use cluster_postgres::StopMode;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::context::{RuntimeHold, TakeoverContext};
use super::first_start::{OPEN_LIMIT, STOP_LIMIT, StartGuard, replace_server, save_rollback_files};
use super::{Inspection, preflight, standby};
use crate::config::Config;
use crate::raft::{ClusterStore, DataDir};

/// The timeout of the checkpoint before the shutdown. It can be slow on a large server, but clients
/// are still served.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(3600);
/// The Raft leader must respond within this time after the checkpoint.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// A takeover that the operator has confirmed.
pub struct TakeOver {
    inspection: Inspection,
    start_guard: StartGuard,
}

/// What now runs under the guard.
#[derive(Clone, Copy, Debug)]
pub enum HandedOver {
    /// The old primary, with the timings so far.
    Primary(Downtime),
    /// An old standby.
    Standby,
}

/// The timings of the downtime so far.
#[derive(Clone, Copy, Debug)]
pub struct Downtime {
    began: Instant,
    checkpoint: Duration,
    stop: Duration,
}

impl TakeOver {
    pub(super) fn new(inspection: Inspection, start_guard: StartGuard) -> TakeOver {
        TakeOver {
            inspection,
            start_guard,
        }
    }

    /// How this member describes its data directory while the Raft group forms.
    pub fn data_dir(&self) -> DataDir {
        let system_identifier = self.inspection.facts.system_identifier;
        if self.inspection.is_standby() {
            DataDir::Standby { system_identifier }
        } else {
            DataDir::Adoptable { system_identifier }
        }
    }

    /// Waits for the cluster, then replaces the old server. A standby waits until its primary has
    /// been taken over. `initial_report` is this member's report so far.
    ///
    /// # Errors
    /// The takeover was refused or failed; the old data directory is unchanged.
    pub async fn hand_over(
        &self,
        context: &TakeoverContext<'_>,
        initial_report: MemberReport,
    ) -> anyhow::Result<HandedOver> {
        let initial_report = MemberReport {
            node: NodeId(context.store.identity().node_id),
            ..initial_report
        };
        if self.inspection.is_standby() {
            standby::hand_over(&self.inspection, context, initial_report, self.start_guard).await?;
            return Ok(HandedOver::Standby);
        }
        let TakeoverContext {
            config,
            store,
            hold,
            ..
        } = *context;
        self.wait_until_chosen(config, store, hold, initial_report)
            .await?;
        let downtime = self.stop_old(context).await?;
        adopt(context).await?;
        Ok(HandedOver::Primary(downtime))
    }

    /// Waits until the cluster state names this member as the bootstrap source. That also proves
    /// that the Raft group has formed, has a ready leader, and can commit.
    async fn wait_until_chosen(
        &self,
        config: &Config,
        store: &ClusterStore,
        hold: &RuntimeHold,
        initial_report: MemberReport,
    ) -> anyhow::Result<()> {
        hold.report.send_replace(Some(MemberReport {
            system_identifier: Some(self.inspection.facts.system_identifier),
            postgres: PostgresStatus::Unknown {
                why: "the server to be taken over is still running".to_owned(),
            },
            verdict: "waiting to be taken over".to_owned(),
            ..initial_report
        }));
        let mut applied = store.watch();
        let chosen = applied
            .wait_for(|applied| applied.state.initializer.is_some())
            .await
            .context("Raft has shut down")?
            .state
            .initializer
            .clone();
        if let Some(other) = chosen.filter(|chosen| *chosen != config.name) {
            bail!(
                "cannot take over: the cluster is being bootstrapped from {other}; the old \
                 server was not changed"
            );
        }
        tracing::info!(
            reason = "take-over",
            "the cluster has selected this member's server for the takeover"
        );
        Ok(())
    }

    /// Stops the old server and starts the new one. The data directory is not modified before the
    /// stop signal.
    async fn stop_old(&self, context: &TakeoverContext<'_>) -> anyhow::Result<Downtime> {
        let TakeoverContext {
            config,
            store,
            postgres,
            hold,
            ..
        } = *context;
        // Forming the cluster may have taken days, so inspect the server again.
        let inspection = preflight::inspect(config, &store.state().state.settings).await?;
        inspection.ensure_no_blockers()?;
        anyhow::ensure!(
            !inspection.is_standby(),
            "cannot take over: the old server has become a standby; nothing was changed"
        );
        let superuser = &postgres.options().superuser;
        let old = &inspection.old;
        let checkpoint = old.checkpoint(superuser, CHECKPOINT_LIMIT).await?;
        old.checkpoint(superuser, CHECKPOINT_LIMIT).await?;
        let mut leader_view = hold.leader_view.clone();
        leader_view.mark_unchanged();
        match timeout(LEADER_TIMEOUT, leader_view.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) | Err(_) => {
                bail!("cannot take over: the Raft leader is unreachable; nothing was changed")
            }
        }
        save_rollback_files(config, postgres, &inspection)?;
        tracing::info!(
            reason = "take-over",
            pid = old.pid,
            checkpoint_ms = millis(checkpoint),
            "stopping the old server"
        );
        let began = Instant::now();
        let stop = replace_server(&inspection, context, self.start_guard).await?;
        Ok(Downtime {
            began,
            checkpoint,
            stop,
        })
    }

    /// Waits until the member is serving in its role, and logs the result.
    pub async fn report_completion(
        self,
        handed_over: HandedOver,
        status_updates: watch::Receiver<PostgresStatus>,
    ) {
        match handed_over {
            HandedOver::Primary(downtime) => self.report_downtime(downtime, status_updates).await,
            HandedOver::Standby => standby::report_streaming(status_updates).await,
        }
    }

    /// Waits until clients are admitted, and logs the downtime.
    async fn report_downtime(
        self,
        downtime: Downtime,
        mut status_updates: watch::Receiver<PostgresStatus>,
    ) {
        let is_open = |status: &PostgresStatus| matches!(status, PostgresStatus::Primary(primary) if primary.is_open);
        match timeout(OPEN_LIMIT, status_updates.wait_for(is_open)).await {
            Ok(Ok(_)) => {
                let total = downtime.began.elapsed();
                tracing::info!(
                    reason = "taken-over",
                    gap_ms = millis(total),
                    stop_ms = millis(downtime.stop),
                    checkpoint_ms = millis(downtime.checkpoint),
                    "takeover completed with one restart; downtime was {:.3} s",
                    total.as_secs_f64()
                );
            }
            Ok(Err(_)) | Err(_) => tracing::warn!(
                reason = "take-over",
                "the server does not accept clients {OPEN_LIMIT:?} after the old server \
                 stopped (see `clusterctl status`)"
            ),
        }
    }

    /// Logs the old server's state when the daemon is stopped before the takeover completes.
    pub fn report_interruption(&self) {
        let state = if self.inspection.old.is_alive() {
            "the old server is still running; nothing was changed"
        } else {
            "the old server is stopped; follow taken-over/way-back.txt in the state directory"
        };
        tracing::warn!(reason = "take-over", "takeover interrupted: {state}");
    }
}

/// Records the data of the running server as this member's.
async fn adopt(context: &TakeoverContext<'_>) -> anyhow::Result<()> {
    if context.postgres.data().restored_note()?.is_some() {
        // The member loop reports the origin of restored data when it adopts a stopped server.
        return Ok(context.postgres.stop(StopMode::Fast, STOP_LIMIT).await?);
    }
    let incarnation = Incarnation(rand::random());
    context
        .durable
        .change(move |record| record.incarnation = Some(incarnation))
        .await
        .context("could not record the data directory as this member's")?;
    Ok(())
}
