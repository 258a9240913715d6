//! Maintains member slots and permanent slots, and protects the disk from the WAL that they retain.
//!
//! The core decides which slots are wanted; this module queries, executes and stores the result.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::decide::member::slot_checks;
use cluster_core::decide::member::slots::WalVolumeSpace;
use cluster_core::decide::member::slots::{
    SlotPlan, SlotStep, SlotsView, permanent_slots, slot_to_drop,
};
use cluster_core::model::cluster::finding::Code;
use cluster_core::model::replication::slots::{
    ObservedSlot, PermanentSlot, SlotRecord, SlotRecords, SlotReport,
};
use cluster_core::model::settings::Role;
use cluster_core::model::{ClusterState, Epoch, Lsn, MemberName, PostgresStatus};
use cluster_host::atomic_file::{self, Options};
use cluster_host::disk_space::FreeSpace;
use cluster_postgres::ConfigInputs;
use tokio::time::{Instant, timeout};

use crate::sys::timers::{interval, sleep};

use super::BackgroundTasks;
use super::parameters;
use crate::reconcile::other_members::wanted_slots;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// After a change of the settings or the primary, slots settle in several rounds of reports between
/// the members. These many checks follow each other at the shorter interval.
const QUICK_CHECKS: u32 = 10;
const QUICK_INTERVAL: Duration = Duration::from_millis(400);
/// A member whose report is older than this counts as unreachable; several times the report
/// interval.
const MAX_REPORT_AGE: Duration = Duration::from_secs(5);
/// Timeout for querying the free space of a volume that may hang.
const DISK_SPACE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the checkpoint that removes the WAL of a dropped slot.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(60);
/// PostgreSQL's error text for missing WAL during decoding.
const WAL_IS_GONE: &str = "has already been removed";
/// File in the state directory that stores the state of the permanent slots.
const FILE: &str = "permanent-slots.json";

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
            let wanted = wanted_slots(&self.me, &state, &self.member_positions(), &silent);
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

    /// Maintains the permanent slots, and frees disk space if slots retain too much WAL.
    pub(crate) async fn maintain_permanent_slots(mut self) {
        self.findings
            .require_check(Code::ReplicationCapacity, CHECK_INTERVAL);
        let file = self.records_file();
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
        // A pass may wait this long for a checkpoint, or for the creation of a slot.
        self.findings
            .require_check(Code::SlotUnusable, CHECKPOINT_LIMIT);
        let (mut seen, mut quick_checks, mut awaited) = (None, 0, Vec::new());
        loop {
            let role = role_of(&self.postgres_status.borrow());
            let is_news = |state: &ClusterState| {
                !state.settings.slots.is_empty() && seen != Some(generation(state))
            };
            tokio::select! {
                _ = tick.tick() => {}
                () = sleep(QUICK_INTERVAL), if quick_checks > 0 => quick_checks -= 1,
                Ok(_) = self.postgres_status.wait_for(|now| role_of(now) != role) => seen = None,
                Ok(applied) = self.state.wait_for(|applied| is_news(&applied.state)) => {
                    (seen, quick_checks) = (Some(generation(&applied.state)), QUICK_CHECKS);
                }
            }
            let Some((role, state)) = self.role_and_state() else {
                for check in [
                    Code::DisabledSubscriptions,
                    Code::ReplicationCapacity,
                    Code::SlotUnusable,
                    Code::SubscriptionDurability,
                    Code::UnmanagedSlots,
                ] {
                    self.findings.forget_check(check);
                }
                continue;
            };
            // Slot maintenance must not delay a switchover.
            if state.moving_request().is_some() {
                continue;
            }
            let known = stored.clone().unwrap_or_else(|| assume_created(&state));
            match self
                .reconcile_permanent_slots(role, &state, &known, &mut awaited)
                .await
            {
                Ok(Some(plan)) if stored.as_ref() != Some(&plan.known) => {
                    if let Err(error) = write(&file, &plan.known).await {
                        tracing::warn!(%error, "could not store the state of the permanent slots");
                    }
                    stored = Some(plan.known);
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%error, "could not maintain the permanent replication slots")
                }
            }
        }
    }

    /// Returns `None` if the previous plan stays in force.
    async fn reconcile_permanent_slots(
        &self,
        role: Role,
        state: &ClusterState,
        known: &SlotRecords,
        awaited: &mut Vec<SlotPosition>,
    ) -> Result<Option<SlotPlan>, cluster_postgres::Error> {
        let found = self.postgres.slots().list().await?;
        self.free_wal_space(state, &found).await;
        let primary = self.slots_of_primary(state);
        // Copies are judged against the primary's slots. A failover needs the last such judgment.
        let has_logical = found.iter().any(|slot| slot.logical.is_some());
        if role == Role::Standby
            && has_logical
            && primary.is_empty()
            && state.settings.standby_cluster.is_none()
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
        let awaits_copy = |slot: &SlotReport| {
            slot.is_permanent
                && slot.state.is_some()
                && found.iter().all(|own| own.name != slot.name)
        };
        let oldest_wal = if primary.iter().any(awaits_copy) {
            let control = self.postgres.control().read().await?;
            self.postgres
                .start_of_wal(control.wal_segment_bytes)
                .await?
        } else {
            None
        };
        let view = SlotsView {
            oldest_wal,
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
        let mut plan = permanent_slots(&view);
        let room = slot_checks::reserve_capacity(&view, capacity, &mut plan);
        self.findings
            .set_check(Code::ReplicationCapacity, Some(room));
        let slots = self.postgres.slots();
        if slots.stage_copies(
            &plan.install_at_start,
            &plan.convert_at_start,
            &plan.unfinished,
        )? {
            self.findings.invalidate_pending();
        }
        self.execute_slot_steps(&mut plan).await;
        self.findings.set_slots(plan.reports.clone());
        self.findings
            .set_check(Code::SlotUnusable, slot_checks::unusable(&view, &plan));
        self.findings.set_check(
            Code::UnmanagedSlots,
            Some(slot_checks::unmanaged(&view, &plan)),
        );
        self.wake_slot_synchronization(&primary, &plan, awaited)
            .await;
        Ok(Some(plan))
    }

    /// PostgreSQL's worker sleeps for up to 30 s, and a minute after an error. A reload wakes it,
    /// which helps when a slot that is unusable here has appeared or moved on the primary.
    async fn wake_slot_synchronization(
        &self,
        primary: &[SlotReport],
        plan: &SlotPlan,
        awaited: &mut Vec<SlotPosition>,
    ) {
        let is_awaited = |slot: &&SlotReport| {
            let mut own = plan.reports.iter();
            slot.has_failover && own.any(|own| own.name == slot.name && own.trouble.is_some())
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
                // recreated at a later one.
                let drop = SlotStep::Drop(name.clone());
                let _ = self.postgres.slots().apply_step(&drop).await;
            }
            let (SlotStep::Create(name, _)
            | SlotStep::Advance(name, _)
            | SlotStep::Decode(name, ..)
            | SlotStep::Drop(name)) = step;
            tracing::debug!(
                slot = name.as_str(),
                error,
                "replication slot operation failed; will retry"
            );
            if let Some(report) = plan.reports.iter_mut().find(|slot| slot.name == *name) {
                report.trouble = Some(error);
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
        let file = self.records_file();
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

    fn records_file(&self) -> PathBuf {
        self.postgres.options().state_dir.join(FILE)
    }

    fn slots_of_members(&self) -> BTreeMap<MemberName, Vec<SlotReport>> {
        let merged = self.merged.borrow();
        merged
            .iter()
            .map(|(name, seen)| (name.clone(), seen.report.health.slots.clone()))
            .collect()
    }

    fn slots_of_primary(&self, state: &ClusterState) -> Vec<SlotReport> {
        let merged = self.merged.borrow();
        let holder = state.granted().map(|epoch_state| &epoch_state.holder);
        let report = holder
            .filter(|holder| **holder != self.me)
            .and_then(|holder| merged.get(holder))
            .map(|seen| &*seen.report);
        let report = report.filter(|report| matches!(report.postgres, PostgresStatus::Primary(_)));
        report.map_or_else(Vec::new, |report| report.health.slots.clone())
    }

    /// Drops an unused slot if the WAL volume is nearly full, because PostgreSQL stops when it
    /// fills up.
    async fn free_wal_space(&self, state: &ClusterState, found: &[ObservedSlot]) {
        let volume = self.postgres.wal().path();
        let task = tokio::task::spawn_blocking(move || FreeSpace::of(&volume));
        let Ok(Ok(Ok(space))) = timeout(DISK_SPACE_TIMEOUT, task).await else {
            return;
        };
        let room = WalVolumeSpace {
            free: space.bytes,
            total: space.total_bytes,
        };
        let Some(slot) = slot_to_drop(state, found, room) else {
            return;
        };
        tracing::warn!(
            slot = slot.name,
            kept_bytes = slot.kept_bytes,
            free_bytes = room.free,
            "the WAL volume is nearly full; dropping an unused replication slot"
        );
        let step = SlotStep::Drop(slot.name.clone());
        if let Err(error) = self.postgres.slots().apply_step(&step).await {
            let why = error.short_message();
            tracing::warn!(why, "could not drop the replication slot");
            return;
        }
        if let Err(error) = self.postgres.sessions().checkpoint(CHECKPOINT_LIMIT).await {
            tracing::warn!(%error, "could not run a checkpoint to remove the dropped slot's WAL");
        }
    }
}

/// A missing file means that this member has never had a permanent slot.
fn read(file: &Path) -> io::Result<SlotRecords> {
    match std::fs::read(file) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(SlotRecords::new()),
        Err(error) => Err(error),
    }
}

/// Replaces unreadable records. Any configured slot may have existed, and recreating a lost logical
/// slot would hide the gap from its consumer.
fn assume_created(state: &ClusterState) -> SlotRecords {
    let record = SlotRecord {
        revision: state.settings_revision(),
        was_made: true,
        ..SlotRecord::default()
    };
    let names = state.settings.slots.keys();
    names.map(|name| (name.clone(), record)).collect()
}

/// Stores the state of the permanent slots, which changes when the settings do.
async fn write(file: &Path, known: &SlotRecords) -> io::Result<()> {
    let (file, text): (PathBuf, _) = (file.to_owned(), serde_json::to_vec(known));
    let written = tokio::task::spawn_blocking(move || {
        atomic_file::replace(&file, &text?, Options::default())
    });
    written.await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_damaged_file_is_not_read_as_empty() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(FILE);
        assert_eq!(read(&file).unwrap(), SlotRecords::new());
        let known = SlotRecords::from([("cdc".to_owned(), SlotRecord::default())]);
        write(&file, &known).await.unwrap();
        assert_eq!(read(&file).unwrap(), known);
        std::fs::write(&file, "").unwrap();
        assert!(read(&file).is_err());
    }

    #[test]
    fn without_records_every_configured_slot_counts_as_created() {
        let mut state = ClusterState::default();
        let slot: PermanentSlot = "logical app pgoutput".parse().unwrap();
        state.settings.slots.insert("cdc".to_owned(), slot);
        assert!(assume_created(&state)["cdc"].was_made);
    }
}
