//! Makes this member the primary, at most once per epoch, and opens it to clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::cluster::feature_version;
use cluster_core::cluster::outcome::PRE_PROMOTE_REFUSED;
use cluster_core::cluster::view::DurableState;
use cluster_core::features::replication::standby_names::first_value;
use cluster_core::features::sites::origin::RoleSetup;
use cluster_core::features::upgrade::state::UpgradeStage;
use cluster_core::{ClusterState, Command, Epoch, Lsn, MemberName, Reason, TimelineId};
use cluster_postgres::{ConfigInputs, WantedSlot};
use clusterd_guard::clock::nanoseconds;
use clusterd_guard::protocol::FirstDeadline;
use tokio::time::{sleep, timeout};

use crate::features::failover::start_delay::RECONNECT_GRACE;
use crate::fencing::host_clock::now;
use crate::fencing::lease::LeaseView;
use crate::raft::AppliedState;
use crate::reconcile::actions::{
    ActionContext, ActionExecutor, ActionOutcome, Error, POLL_INTERVAL, failed_to,
};
use crate::reconcile::observe::process_set;
use crate::reconcile::other_members::wanted_slots;

/// The leader activates a new primary within this time if no synchronous standby is needed or one
/// is already connected.
const ACTIVATION_WAIT: Duration = Duration::from_millis(150);

/// Delay before retrying a failed `[bootstrap]` step, which an operator has to fix.
const BOOTSTRAP_RETRY_DELAY: Duration = Duration::from_secs(5);

/// A promotion that makes no progress for this long is aborted, and its epoch stays used.
const PROMOTION_STALL_LIMIT: Duration = Duration::from_secs(30);

impl ActionExecutor {
    /// The order is essential: mark the epoch as used on disk, arm the guard, and only then
    /// promote.
    pub(crate) async fn promote(
        &self,
        epoch: Epoch,
        timeline: TimelineId,
        start: Lsn,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        if context.state.replaces_other_primary(&self.me, epoch)
            && !context.cancellable(self.callbacks.pre_promote()).await?
        {
            return self.refuse(epoch).await;
        }
        let is_outdated = context.state.has_outdated_subscriptions(epoch);
        let held = self.postgres.config().hold_subscriptions(is_outdated);
        held.map_err(failed_to("hold back the subscriptions"))?;
        let used = self.use_grant(epoch);
        let inputs = self.primary_config(epoch, &context.state);
        let wanted = slots_of_new_primary(&self.me, &context.state);
        // Configuring a sealed standby and creating its slots promotes nothing, so neither waits
        // for the durable write.
        let (used, armed, configured, slots, dropped) = tokio::join!(
            used,
            self.wait_until_armed(epoch, context.times.lease),
            self.postgres.apply_config(&inputs),
            self.postgres.slots().apply(&wanted),
            self.postgres.slots().drop_unfinished(),
        );
        used?;
        armed?;
        configured.map_err(failed_to("configure PostgreSQL for the promotion"))?;
        // The epoch is used, so giving up because of a late renewal would cost another failover.
        let mut lease = self.lease.watch();
        let renewed = async {
            drop(
                lease
                    .wait_for(|it| it.may_promote(epoch, now(), &context.times))
                    .await,
            )
        };
        let _ = timeout(context.times.lost_after(), context.cancellable(renewed)).await;
        if !self
            .lease
            .holder()
            .may_promote(epoch, now(), &context.times)
        {
            return self
                .abort_promotion(format!("the lease of epoch {epoch} is too old to promote"))
                .await;
        }
        if self
            .applied
            .borrow()
            .state
            .settings
            .standby_cluster
            .is_some()
        {
            let reason = "this cluster has become a standby cluster".to_owned();
            return self.abort_promotion(reason).await;
        }
        let reports = Arc::clone(&self.merged.borrow());
        let archived = reports
            .values()
            .filter_map(|seen| seen.report.health.backups.archive_position);
        let archived = archived.max();
        match self
            .postgres
            .promote(epoch, timeline, archived, PROMOTION_STALL_LIMIT)
            .await
        {
            Ok(promotion) if promotion.fork == start => {
                // The standby may have refused SQL. No consumer can connect before the gate opens.
                if dropped.is_err()
                    && let Err(error) = self.postgres.slots().drop_unfinished().await
                {
                    tracing::error!(%error, "could not drop an incomplete logical slot; its consumer will miss changes");
                }
                self.take_over_slots(epoch, start, &context.state).await;
                let has_slots = slots.is_ok();
                // Run both concurrently: they take equally long, and clients wait for both.
                let (ended, (done, is_reported)) = tokio::join!(
                    self.postgres.end_standby_sessions(),
                    self.prepare_and_report(epoch, start, has_slots, &context.state),
                );
                if let Err(source) = ended {
                    return self.kill_after_failure(source).await;
                }
                if is_reported {
                    self.open_when_activated(epoch).await;
                }
                Ok(done)
            }
            Ok(promotion) => {
                self.abort_promotion(format!(
                    "the new timeline forked at {}, expected {start}",
                    promotion.fork
                ))
                .await
            }
            Err(source) => self.kill_after_failure(source).await,
        }
    }

    /// Starts the cleanly stopped primary again. As in a promotion, the epoch is first marked as used,
    /// and the guard has the deadline before the server can write.
    pub(crate) async fn start_primary(
        &self,
        epoch: Epoch,
        (timeline, start): (TimelineId, Lsn),
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        self.use_grant(epoch).await?;
        let inputs = self.primary_config(epoch, &context.state);
        let lease = || {
            let holder = self.lease.holder();
            // The guard refuses a deadline that has passed.
            let until = (holder.epoch == epoch).then_some(holder.valid_until);
            let until = until.unwrap_or_default();
            FirstDeadline {
                epoch: epoch.0,
                valid_until_ns: nanoseconds(until.0),
                kill_at_ns: nanoseconds(until.before(context.times.stop_hard).0),
            }
        };
        let started = self
            .postgres
            .start_primary(&inputs, (timeline, start), lease);
        let started = context.cancellable(started).await?;
        started.map_err(failed_to("start PostgreSQL"))?;
        let (done, is_reported) = self
            .prepare_and_report(epoch, start, false, &context.state)
            .await;
        if is_reported {
            self.open_when_activated(epoch).await;
        }
        Ok(done)
    }

    async fn use_grant(&self, epoch: Epoch) -> Result<(), Error> {
        let used = self.durable.change(move |record| {
            record.used = record.used.max(epoch);
            record.promoted = epoch;
            record.line = record.line.max(Some(epoch));
        });
        Ok(used.await.map(drop)?)
    }

    /// The configuration of a primary that is not activated yet.
    fn primary_config(&self, epoch: Epoch, state: &ClusterState) -> ConfigInputs {
        let (rule, sync_names) = first_value(state, epoch, self.lease.newest_quorum(epoch));
        ConfigInputs {
            rule,
            sync_names,
            ..self.sealed_config(state)
        }
    }

    /// Tells the history if this promotion has emptied unlogged tables, so that it does not report that
    /// nothing was lost.
    async fn report_unlogged(&self, epoch: Epoch, state: &ClusterState) -> Result<(), Error> {
        let reports = Arc::clone(&self.merged.borrow());
        if state.granted().is_some_and(|it| it.continues(state))
            || feature_version::check(feature_version::PLAIN_DEFAULTS, state, &reports).is_err()
            || !self.postgres.has_unlogged().await.unwrap_or(true)
        {
            return Ok(());
        }
        let member = self.me.clone();
        let command = Command::RecordUnloggedReset { epoch, member };
        self.propose_command(command).await.map(drop)
    }

    /// Prepares the primary and proposes `Promoted` without waiting for the next iteration, because
    /// clients are waiting. If a step fails, the loop repeats it. Also returns whether `Promoted`
    /// was applied.
    async fn prepare_and_report(
        &self,
        epoch: Epoch,
        start: Lsn,
        has_slots: bool,
        state: &ClusterState,
    ) -> (ActionOutcome, bool) {
        let is_outdated = state.has_outdated_subscriptions(epoch) || state.has_unsafe_slot_copies();
        let prepared = if has_slots && !is_outdated && state.role_setup(epoch) == RoleSetup::Nothing
        {
            self.prepared(epoch, state).await
        } else {
            self.prepare(epoch, state).await
        };
        let Ok(prepared) = prepared else {
            return (ActionOutcome::Plain, false);
        };
        let proposal = self.propose_command(Command::Promoted {
            epoch,
            member: self.me.clone(),
            fork: start,
        });
        let proposal = proposal.await;
        if let Err(error) = &proposal {
            tracing::debug!(%error, "could not report the promotion to the Raft leader; will retry");
        }
        (prepared, proposal.is_ok())
    }

    /// Kills the server, whose state is unknown after a failed promotion.
    async fn kill_after_failure(
        &self,
        source: cluster_postgres::Error,
    ) -> Result<ActionOutcome, Error> {
        tracing::warn!(error = %source, "promotion failed; killing PostgreSQL");
        let _ = self.postgres.kill("the promotion failed").await;
        Err(Error::Postgres {
            operation: "promote PostgreSQL",
            source,
        })
    }

    /// Admits clients as soon as the epoch is activated; going through the loop would double the
    /// time. If activation is slow or a step fails, the loop takes over.
    async fn open_when_activated(&self, epoch: Epoch) {
        let mut applied = self.applied.clone();
        let is_activated = |applied: &Arc<AppliedState>| {
            let epoch_state = applied.state.granted();
            epoch_state
                .is_some_and(|epoch_state| epoch_state.epoch == epoch && epoch_state.is_activated)
        };
        let activated = applied.wait_for(is_activated);
        if !matches!(timeout(ACTIVATION_WAIT, activated).await, Ok(Ok(_))) {
            return;
        }
        // Remaining bootstrap steps may be slow and run as a separate action.
        if !matches!(self.postgres.has_pending_bootstrap_steps().await, Ok(false)) {
            return;
        }
        let reason = Reason::AdmitClients(epoch);
        tracing::info!(reason = reason.code(), "{reason}");
        if let Err(error) = self.postgres.open_gate().await {
            tracing::debug!(%error, "could not admit clients; will retry");
        }
    }

    /// Runs any remaining bootstrap steps, then admits clients.
    pub(crate) async fn open(&self) -> Result<ActionOutcome, Error> {
        if let Err(source) = self.postgres.run_post_bootstrap_steps().await {
            // An immediate retry would fail again.
            sleep(BOOTSTRAP_RETRY_DELAY).await;
            let operation = "run the [bootstrap] steps";
            return Err(Error::Postgres { operation, source });
        }
        let opened = self.postgres.open_gate().await;
        opened.map_err(failed_to("admit clients"))?;
        Ok(ActionOutcome::Plain)
    }

    /// Marks the epoch as used before killing PostgreSQL, so that it can never be promoted in that
    /// epoch.
    async fn refuse(&self, epoch: Epoch) -> Result<ActionOutcome, Error> {
        tracing::warn!(%epoch, "pre_promote refused the promotion; another member may be promoted");
        let used = move |record: &mut DurableState| record.used = record.used.max(epoch);
        self.durable.change(used).await?;
        let killed = self.postgres.kill(PRE_PROMOTE_REFUSED).await;
        killed.map_err(failed_to("stop PostgreSQL"))?;
        Ok(ActionOutcome::Refused(epoch))
    }

    async fn abort_promotion(&self, reason: String) -> Result<ActionOutcome, Error> {
        let _ = self.postgres.kill(&reason).await;
        Err(Error::Other(reason))
    }

    /// Waits until the guard is armed for `epoch`. The lease thread arms it on each confirmed
    /// renewal, before publishing the lease.
    async fn wait_until_armed(&self, epoch: Epoch, limit: Duration) -> Result<(), Error> {
        let mut lease = self.lease.watch();
        let armed = async {
            loop {
                let status = self.guard.fresh_status().await;
                if status.is_ok_and(|status| process_set(&status).armed == Some(epoch)) {
                    return;
                }
                let _ = timeout(POLL_INTERVAL, lease.changed()).await;
            }
        };
        timeout(limit, armed).await.map_err(|_| Error::TimedOut {
            what: "arming the guard",
            limit,
        })
    }

    /// Creates the roles on the cluster's first primary, and a slot for each member on every
    /// primary.
    pub(crate) async fn prepare(
        &self,
        epoch: Epoch,
        state: &ClusterState,
    ) -> Result<ActionOutcome, Error> {
        // After the activation, an operator may have enabled them again.
        let is_new = state.granted().is_some_and(|it| !it.is_activated);
        if is_new && state.has_outdated_subscriptions(epoch) {
            let disabled = self.postgres.disable_subscriptions().await;
            for subscription in disabled.map_err(failed_to("disable the subscriptions"))? {
                tracing::warn!(
                    subscription,
                    "disabled a subscription, because its publisher does not resend the changes that this data lacks"
                );
            }
        }
        if is_new && state.has_unsafe_slot_copies() {
            let dropped = self
                .postgres
                .slots()
                .drop_copies(&self.known_slots(state))
                .await;
            dropped.map_err(failed_to("drop the logical slots of the replaced site"))?;
        }
        let roles = self.postgres.roles();
        let created = match state.role_setup(epoch) {
            RoleSetup::Nothing => Ok(()),
            RoleSetup::MemberRoles => roles.apply().await,
            RoleSetup::AllRoles => roles.create().await,
        };
        created.map_err(failed_to("create the roles"))?;
        let wanted = slots_of_new_primary(&self.me, state);
        self.postgres
            .slots()
            .apply(&wanted)
            .await
            .map_err(failed_to("create the replication slots"))?;
        if is_new && state.upgrade_in(UpgradeStage::Starting).is_some() {
            let rebuilt = self.postgres.reindex_unlogged_gist().await;
            rebuilt.map_err(failed_to("rebuild the unlogged GiST indexes"))?;
        }
        self.prepared(epoch, state).await
    }

    async fn prepared(&self, epoch: Epoch, state: &ClusterState) -> Result<ActionOutcome, Error> {
        self.report_unlogged(epoch, state).await?;
        if let Some(epoch_state) = state.granted() {
            // Copies a WAL segment, so it runs in the background. A member that is fenced meanwhile
            // must leave its files alone.
            let (postgres, timeline) = (self.postgres.clone(), epoch_state.timeline);
            let applied = self.applied.clone();
            tokio::spawn(async move {
                sleep(RECONNECT_GRACE).await;
                let current_timeline = applied
                    .borrow()
                    .state
                    .granted()
                    .map(|epoch_state| epoch_state.timeline);
                if current_timeline == Some(timeline) {
                    let _ = postgres.wal().spawn_parent_segment_copy(timeline).await;
                }
            });
        }
        Ok(ActionOutcome::Prepared(epoch))
    }
}

/// The slots that must exist before the first checkpoint: those of the members, and that of the
/// paired site, which has yet to follow this primary.
fn slots_of_new_primary(me: &MemberName, state: &ClusterState) -> Vec<WantedSlot> {
    let mut wanted = wanted_slots(me, state, &[], &BTreeMap::new());
    let of_site = state.site.pairing.as_ref().map(|pairing| &pairing.slot);
    let of_site = of_site.filter(|name| state.settings.slots.contains_key(*name));
    wanted.extend(of_site.map(|name| WantedSlot {
        name: name.clone(),
        reached: None,
        is_for_primary: false,
    }));
    wanted
}
