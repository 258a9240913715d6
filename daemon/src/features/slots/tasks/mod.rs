//! Maintains member slots, declared slots and the copies of logical slots.
//!
//! The core decides which slots are wanted; this module queries, executes and stores the result.

mod space;
mod staging;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::finding::Code;
use cluster_core::base::slot::SlotReport;
use cluster_core::features::settings::role::Role;
use cluster_core::features::slots::member::{
    SlotPlan, SlotStep, SlotsView, checks, permanent_slots,
};
use cluster_core::features::slots::state::{ObservedSlot, PermanentSlot, SlotListing, SlotRecords};
use cluster_core::{ClusterState, Epoch, Lsn, MemberName, PostgresStatus};
use cluster_postgres::{ConfigInputs, Slots, WantedSlot};
use tokio::time::Instant;

use super::primary_slots::PrimarySlots;
use super::records::{self, assume_created, read, write};
use super::source::listed_slots;
use crate::features::settings::tasks::parameters;
use crate::reconcile::background::BackgroundTasks;
use crate::reconcile::other_members::wanted_slots;
use crate::sys::timers::{interval, sleep};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// After a change of the settings or the primary, slots settle in several rounds of reports between
/// the members. These many checks follow each other at the shorter interval.
const QUICK_CHECKS: u32 = 10;
const QUICK_INTERVAL: Duration = Duration::from_millis(400);
/// A member whose report is older than this counts as unreachable; several times the report
/// interval.
const MAX_REPORT_AGE: Duration = Duration::from_secs(5);
/// The longest check: one that creates or advances a logical slot.
const LONGEST_CHECK: Duration = Duration::from_secs(60);
/// How often a primary looks for a new slot, which a failover loses until a standby has a copy.
const NEW_SLOT_INTERVAL: Duration = Duration::from_millis(250);
/// PostgreSQL's error text for missing WAL during decoding.
const WAL_IS_GONE: &str = "has already been removed";

/// A slot's `restart_lsn` and `catalog_xmin`.
type SlotPosition = (Option<Lsn>, Option<u32>);

fn role_of(status: &PostgresStatus) -> Option<Role> {
    match status {
        PostgresStatus::Primary(_) => Some(Role::Primary),
        PostgresStatus::Standby(_) => Some(Role::Standby),
        _ => None,
    }
}

/// Changes whenever the slots may have to.
fn generation(state: &ClusterState) -> (u64, Epoch, bool) {
    (
        state.settings_revision(),
        state.epoch(),
        state.moving_request().is_some(),
    )
}

/// Returns once the server has other slots than `known`.
async fn wait_for_other_slots(slots: &Slots, known: &mut Vec<String>) {
    loop {
        sleep(NEW_SLOT_INTERVAL).await;
        let mut names = slots.slots_on_disk().unwrap_or_default();
        names.sort();
        if std::mem::replace(known, names) != *known {
            return;
        }
    }
}

/// Since when each unreachable member has been unreachable.
#[derive(Default)]
struct UnreachableSince(BTreeMap<MemberName, Instant>);

impl UnreachableSince {
    fn durations(
        &mut self,
        tasks: &BackgroundTasks,
        state: &ClusterState,
    ) -> BTreeMap<MemberName, Duration> {
        let now = Instant::now();
        let merged = tasks.merged.borrow();
        let is_reachable = |name: &MemberName| {
            merged
                .get(name)
                .is_some_and(|seen| seen.age < MAX_REPORT_AGE)
        };
        for (name, _) in state.databases() {
            if is_reachable(name) {
                self.0.remove(name);
            } else {
                self.0.entry(name.clone()).or_insert(now);
            }
        }
        let since = self.0.iter();
        since
            .map(|(name, since)| (name.clone(), now - *since))
            .collect()
    }
}

impl BackgroundTasks {
    /// The server's role and the cluster state, once the server answers and the group has formed.
    fn role_and_state(&self) -> Option<(Role, Arc<ClusterState>)> {
        let role = role_of(&self.postgres_status.borrow())?;
        let state = Arc::clone(&self.state.borrow().state);
        state.identity.is_some().then_some((role, state))
    }

    /// Keeps a slot for every other member on this server and advances it, so that a failover
    /// strands no standby.
    pub(crate) async fn maintain_member_slots(self) {
        let mut tick = interval(CHECK_INTERVAL);
        let mut unreachable = UnreachableSince::default();
        loop {
            tick.tick().await;
            let Some((_, state)) = self.role_and_state() else {
                continue;
            };
            let silent = unreachable.durations(&self, &state);
            let mut positions = self.member_positions();
            // PostgreSQL does not know of staged copies, so these slots retain their WAL.
            let oldest_staged = self.postgres.slots().oldest_staged();
            if let Some(needed) = oldest_staged {
                for (_, position) in &mut positions {
                    *position = needed.min(*position);
                }
            }
            let mut wanted = wanted_slots(&self.me, &state, &positions, &silent);
            // The only database member of a passive site has no other member's slot.
            if wanted.is_empty() && oldest_staged.is_some() {
                wanted.push(WantedSlot {
                    name: self.me.slot_name(),
                    reached: oldest_staged,
                    is_for_primary: false,
                });
            }
            if let Err(error) = self.postgres.slots().apply(&wanted).await {
                tracing::debug!(%error, "could not maintain the members' replication slots");
            }
            if let Err(error) = self
                .postgres
                .sessions()
                .prepare_switchover_statements()
                .await
            {
                tracing::debug!(%error, "could not prepare the statements for a switchover");
            }
        }
    }

    /// The replay position last reported by each standby, or the end of WAL if replay is held.
    /// For the primary, its oldest WAL, which includes all that a successor may have to archive.
    fn member_positions(&self) -> Vec<(MemberName, Lsn)> {
        let merged = self.merged.borrow();
        merged
            .iter()
            .filter_map(|(name, seen)| match &seen.report.postgres {
                PostgresStatus::Standby(standby) if standby.replay_is_held => {
                    Some((name.clone(), standby.end_of_wal()))
                }
                PostgresStatus::Standby(standby) => Some((name.clone(), standby.replayed)),
                PostgresStatus::Primary(primary) => Some((name.clone(), primary.oldest_wal?)),
                _ => None,
            })
            .collect()
    }

    /// Maintains the declared slots and the copies of logical slots.
    pub(crate) async fn maintain_permanent_slots(mut self) {
        self.findings
            .require_check(Code::ReplicationCapacity, CHECK_INTERVAL);
        let file = records::path(&self.postgres);
        let mut stored = read(&file)
            .inspect_err(|error| {
                tracing::warn!(
                    path = %file.display(),
                    %error,
                    "could not read the state of the permanent slots; \
                     missing logical slots will be reported as lost instead of being created"
                );
            })
            .ok();
        // A backup has no slots, but their consumers may have used them in the former cluster.
        if !self.postgres.options().bootstrap.restore.is_empty() && !file.exists() {
            stored = None;
        }
        let mut tick = interval(CHECK_INTERVAL);
        self.findings
            .require_check(Code::SlotUnusable, LONGEST_CHECK);
        let slots = self.postgres.slots().clone();
        slots.staged_names();
        self.findings.watch_slots(slots.clone());
        let (mut on_disk, mut listed, mut is_logical) = (Vec::new(), Vec::new(), false);
        let (mut seen, mut quick_checks, mut awaited) = (None, 0, Vec::new());
        loop {
            let role = role_of(&self.postgres_status.borrow());
            let is_news = |state: &ClusterState| {
                (is_logical || !state.settings.slots.is_empty()) && seen != Some(generation(state))
            };
            let (me, is_primary) = (&self.me, role == Some(Role::Primary));
            tokio::select! {
                _ = tick.tick() => {}
                () = sleep(QUICK_INTERVAL), if quick_checks > 0 => quick_checks -= 1,
                () = wait_for_other_slots(&slots, &mut on_disk), if is_logical && is_primary => {
                    quick_checks = QUICK_CHECKS;
                }
                Ok(_) = self.merged.wait_for(|all| listed_slots(me, all) != listed), if is_logical => {}
                Ok(_) = self.postgres_status.wait_for(|now| role_of(now) != role) => seen = None,
                Ok(applied) = self.state.wait_for(|applied| is_news(&applied.state)) => {
                    (seen, quick_checks) = (Some(generation(&applied.state)), QUICK_CHECKS);
                }
            }
            listed = listed_slots(&self.me, &self.merged.borrow());
            is_logical = self.postgres.config().has_logical_wal();
            let index = self.state.borrow().index;
            if self.state.borrow().state.moving_request().is_none() {
                slots.forget_final_slots();
            }
            let Some((role, state)) = self.role_and_state() else {
                for check in [
                    Code::DisabledSubscriptions,
                    Code::HeldJobs,
                    Code::ReplicationCapacity,
                    Code::SlotUnusable,
                    Code::SubscriptionDurability,
                    Code::UnmanagedSlots,
                ] {
                    self.findings.forget_check(check);
                }
                continue;
            };
            // A switchover waits for the copies of logical slots, and for nothing else here.
            if state.moving_request().is_some() {
                if !is_logical {
                    continue;
                }
                quick_checks = QUICK_CHECKS;
            }
            let known = stored.clone().unwrap_or_else(|| assume_created(&state));
            match self
                .reconcile_permanent_slots(role, (index, &state), &known, &mut awaited)
                .await
            {
                Ok(Some((plan, is_unfinished))) => {
                    quick_checks = quick_checks.max(u32::from(is_unfinished));
                    if stored.as_ref() != Some(&plan.known)
                        && let Err(error) = write(&file, &plan.known).await
                    {
                        tracing::warn!(%error, "could not store the state of the permanent slots");
                    }
                    stored = Some(plan.known);
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(%error, "could not maintain the permanent replication slots")
                }
            }
        }
    }

    /// Returns the plan and whether a copy is unfinished, or `None` if the previous plan stays in force.
    async fn reconcile_permanent_slots(
        &self,
        role: Role,
        (index, state): (u64, &ClusterState),
        known: &SlotRecords,
        awaited: &mut Vec<SlotPosition>,
    ) -> Result<Option<(SlotPlan, bool)>, cluster_postgres::Error> {
        let staged = self.postgres.slots().staged_names();
        let found = self.postgres.slots().list().await?;
        let PrimarySlots {
            slots: primary,
            is_current: is_primary_list_current,
        } = self.slots_of_primary(state);
        // Copies are judged against the primary's slots. A failover needs the last such judgment.
        let has_logical = found.iter().any(|slot| slot.logical.is_some());
        if role == Role::Standby
            && (has_logical || !staged.is_empty())
            && primary.is_empty()
            && (state.settings.standby_cluster.is_none() || state.site.pairing.is_some())
        {
            return Ok(None);
        }
        let capacity = self
            .postgres
            .slots()
            .capacity(self.postgres.config())
            .await?;
        let mut wanted = ConfigInputs::default();
        parameters::for_member(&self.me, &state.settings, role).apply_to(&mut wanted);
        let replayed = match &*self.postgres_status.borrow() {
            PostgresStatus::Standby(standby) => standby.replayed,
            _ => Lsn::ZERO,
        };
        let view = SlotsView {
            is_primary_list_current,
            has_logical_wal: self.postgres.config().has_logical_wal(),
            replayed,
            me: &self.me,
            has_native_sync: self.postgres.major().has_failover_slots(),
            state,
            role,
            found: &found,
            primary: &primary,
            members: &self.slots_of_members(),
            known,
            cannot_decode: self.postgres.config().logical_slot_problem(&wanted),
        };
        self.check_subscriptions(&view).await;
        self.check_held_jobs(role);
        let plugins = checks::output_plugins(&view);
        let allowed = self.postgres.allow_output_plugins(&plugins).await?;
        let mut plan = permanent_slots(&view);
        // A restart may install a copy before this check removes it, and it must still be known as one.
        for (name, record) in known.iter().filter(|(name, _)| staged.contains(name)) {
            plan.known.entry(name.clone()).or_insert(*record);
        }
        if let Some(allowed) = allowed {
            checks::require_plugins(&allowed, &mut plan);
        }
        let room = checks::reserve_capacity(&view, capacity, &mut plan);
        self.findings
            .set_check(Code::ReplicationCapacity, Some(room));
        let slots = self.postgres.slots();
        slots.mark_copies(&plan.convert_at_start, &plan.unfinished)?;
        // A new slot is copied first, because advancing the others can take long.
        let is_unfinished = self.stage_slots(&view, &mut plan).await?;
        self.execute_slot_steps(&mut plan).await;
        let is_holder = state.granted().is_some_and(|it| it.holder == self.me);
        let listing = (role == Role::Primary && is_holder).then(|| SlotListing {
            epoch: state.epoch(),
            after_index: index,
            has_logical_wal: has_logical || view.has_logical_wal,
        });
        self.findings.set_slots(plan.reports.clone(), listing);
        self.findings
            .set_check(Code::SlotUnusable, checks::unusable(&view, &plan));
        self.findings
            .set_check(Code::UnmanagedSlots, Some(checks::unmanaged(&view, &plan)));
        self.wake_slot_synchronization(&primary, (&plan, &found), awaited)
            .await;
        Ok(Some((plan, is_unfinished)))
    }

    /// PostgreSQL's worker sleeps for up to 30 s, and a minute after an error. A reload wakes it,
    /// which helps when a slot that it has not copied yet has appeared or moved on the primary.
    async fn wake_slot_synchronization(
        &self,
        primary: &[SlotReport],
        (plan, found): (&SlotPlan, &[ObservedSlot]),
        awaited: &mut Vec<SlotPosition>,
    ) {
        let is_awaited = |slot: &&SlotReport| {
            let mut own = plan.reports.iter();
            slot.has_failover
                && own.any(|own| own.name == slot.name && !own.needs_restart)
                && !found
                    .iter()
                    .any(|own| own.name == slot.name && own.is_copy && !own.is_unfinished)
        };
        let positions: Vec<_> = primary
            .iter()
            .filter(is_awaited)
            .map(|slot| (slot.restart, slot.catalog_xmin))
            .collect();
        if positions.iter().any(|position| !awaited.contains(position))
            && let Err(error) = self.postgres.edit_config(|_| {}).await
        {
            tracing::debug!(%error, "could not wake the slot synchronization worker");
        }
        *awaited = positions;
    }

    /// A step that fails becomes the problem of its slot.
    async fn execute_slot_steps(&self, plan: &mut SlotPlan) {
        for step in &plan.steps {
            match step {
                SlotStep::Create(name, kind) => {
                    tracing::info!(slot = name.as_str(), %kind, "creating a replication slot");
                }
                SlotStep::Drop(name) => {
                    tracing::info!(slot = name.as_str(), "dropping a replication slot");
                }
                SlotStep::Advance(..) | SlotStep::Decode(..) => {}
                SlotStep::Stage { .. } => continue,
                SlotStep::EnableFailover(name, database) => {
                    self.enable_failover(name, database).await;
                    continue;
                }
            }
            let result = if let SlotStep::Create(name, PermanentSlot::Logical { .. }) = step {
                self.create_logical_slot(step, name, &mut plan.known).await
            } else {
                let result = self.postgres.slots().apply_step(step).await;
                result.map_err(|error| error.short_message())
            };
            let Err(error) = result else {
                continue;
            };
            if let SlotStep::Decode(name, ..) = step
                && error.contains(WAL_IS_GONE)
            {
                // This server's WAL starts after the slot's position; drop the slot so that it is
                // copied again, with its WAL.
                let drop = SlotStep::Drop(name.clone());
                let _ = self.postgres.slots().apply_step(&drop).await;
            }
            let name = step.slot();
            tracing::debug!(
                slot = name,
                error,
                "replication slot operation failed; will retry"
            );
            if let Some(report) = plan.reports.iter_mut().find(|slot| slot.name == name) {
                report.trouble = Some(error);
            }
        }
    }

    /// A failure is no problem of the slot, whose copies stay usable.
    async fn enable_failover(&self, slot: &str, database: &str) {
        match Box::pin(self.postgres.enable_slot_failover(slot, database)).await {
            Ok(()) => tracing::info!(slot, "set the failover option of a logical slot"),
            Err(error) => {
                tracing::warn!(slot, %error, "could not set the failover option of a logical slot");
            }
        }
    }

    /// Records the slot before creating it, so that after a crash this member never reports that a
    /// slot which a consumer has used was not created.
    async fn create_logical_slot(
        &self,
        step: &SlotStep,
        name: &str,
        known: &mut SlotRecords,
    ) -> Result<(), String> {
        let file = records::path(&self.postgres);
        let describe = |error| format!("could not write {}: {error}", file.display());
        let mut created = known.clone();
        created.entry(name.to_owned()).or_default().was_made = true;
        write(&file, &created).await.map_err(describe)?;
        if let Err(error) = self.postgres.slots().apply_step(step).await {
            write(&file, known).await.map_err(describe)?;
            return Err(error.short_message());
        }
        *known = created;
        Ok(())
    }

    fn slots_of_members(&self) -> BTreeMap<MemberName, Vec<SlotReport>> {
        let merged = self.merged.borrow();
        merged
            .iter()
            .map(|(name, seen)| (name.clone(), seen.report.health.slots.observed.clone()))
            .collect()
    }
}
