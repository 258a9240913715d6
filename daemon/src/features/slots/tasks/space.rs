//! Protects the WAL volume from the WAL that slots retain, because PostgreSQL stops when it fills up.

use std::time::Duration;

use cluster_core::ClusterState;
use cluster_core::features::settings::role::Role;
use cluster_core::features::slots::member::SlotStep;
use cluster_core::features::slots::member::space::{WalVolumeSpace, slot_to_drop, wal_limit};
use cluster_core::features::slots::state::ObservedSlot;
use cluster_host::disk_space::FreeSpace;
use cluster_host::wal::segments_in;
use tokio::time::timeout;

use crate::reconcile::background::BackgroundTasks;
use crate::sys::timers::interval;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for querying a volume that may hang.
const DISK_SPACE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the checkpoint that removes the WAL of a slot.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(60);

/// Runs a query of the volume.
async fn measure<T: Send + 'static>(
    query: impl FnOnce() -> Option<T> + Send + 'static,
) -> Option<T> {
    let task = tokio::task::spawn_blocking(query);
    timeout(DISK_SPACE_TIMEOUT, task).await.ok()?.ok()?
}

impl BackgroundTasks {
    /// A task of its own, so that it never waits for a slot to be created, copied or advanced.
    pub(crate) async fn protect_wal_volume(self) {
        let mut tick = interval(CHECK_INTERVAL);
        loop {
            tick.tick().await;
            if let Some((role, state)) = self.role_and_state()
                && state.moving_request().is_none()
                && let Err(error) = self.free_wal_space(role, &state).await
            {
                tracing::debug!(%error, "could not check the WAL that replication slots retain");
            }
        }
    }

    pub(super) async fn wal_volume_space(&self) -> Option<WalVolumeSpace> {
        let volume = self.postgres.wal().path();
        let space = measure(move || FreeSpace::of(&volume).ok()).await?;
        Some(WalVolumeSpace {
            free: space.bytes,
            total: space.total_bytes,
        })
    }

    async fn free_wal_space(
        &self,
        role: Role,
        state: &ClusterState,
    ) -> Result<(), cluster_postgres::Error> {
        let Some(space) = self.wal_volume_space().await else {
            return Ok(());
        };
        // No slot retains more than the volume contains.
        let is_spacious =
            space.free >= space.total.saturating_sub(space.free) + space.reserve(role);
        let found = match is_spacious {
            true => Vec::new(),
            false => self.postgres.slots().list().await?,
        };
        if !space.is_tight(role, &found) {
            return self.postgres.limit_slot_wal(None).await.map(drop);
        }
        let directory = self.postgres.wal().path();
        let Some(segments) = measure(move || segments_in(&directory).ok()).await else {
            return Ok(());
        };
        let wal_bytes = segments.len() as u64 * self.postgres.control().segment_bytes().await?;
        let limit = wal_limit(role, space, wal_bytes);
        match self.postgres.limit_slot_wal(Some(limit)).await {
            Ok(false) => {}
            Ok(true) => tracing::info!(
                limit_bytes = limit,
                "limited the WAL that replication slots retain to what the volume can hold"
            ),
            // A full volume may prevent it. Dropping a slot needs no space.
            Err(error) => tracing::warn!(%error, "could not limit the WAL of replication slots"),
        }
        let exceeds = |slot: &&ObservedSlot| !slot.is_lost && slot.kept_bytes > limit;
        if let Some(slot) = slot_to_drop(state, &found, space) {
            tracing::warn!(
                slot = slot.name,
                kept_bytes = slot.kept_bytes,
                free_bytes = space.free,
                "the WAL volume is nearly full; dropping an unused replication slot"
            );
            let step = SlotStep::Drop(slot.name.clone());
            if let Err(error) = self.postgres.slots().apply_step(&step).await {
                let why = error.short_message();
                tracing::warn!(why, "could not drop the replication slot");
            }
        } else if let Some(slot) = found.iter().find(exceeds) {
            tracing::warn!(
                slot = slot.name,
                kept_bytes = slot.kept_bytes,
                free_bytes = space.free,
                "the WAL volume is nearly full; a checkpoint will invalidate a replication slot"
            );
        } else {
            return Ok(());
        }
        if let Err(error) = self.postgres.sessions().checkpoint(CHECKPOINT_LIMIT).await {
            tracing::warn!(%error, "could not run a checkpoint to remove the WAL of a slot");
        }
        Ok(())
    }
}
