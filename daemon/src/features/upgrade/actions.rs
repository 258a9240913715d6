//! A member's steps in a major upgrade. Each is recorded durably before it changes a file, so that
//! the daemon can resume or discard it after a crash.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cluster_core::base::text::shortened;
use cluster_core::cluster::action::UpgradeStep;
use cluster_core::cluster::view::{DurableState, Marker, PreRestoreData};
use cluster_core::features::upgrade::commands::UpgradeCommand;
use cluster_core::features::upgrade::state::{
    Conversion, ConversionState, Converted, Upgrade, UpgradeStage,
};
use cluster_core::{Epoch, Incarnation};
use cluster_host::error_chain;
use cluster_postgres::Major;

use crate::features::restore::actions::DATA_DIR_REPLACED;
use crate::reconcile::actions::{ActionContext, ActionExecutor, ActionOutcome, Error, failed_to};

impl ActionExecutor {
    pub(crate) async fn upgrade(
        &self,
        step: UpgradeStep,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        let Some(upgrade) = &context.state.upgrades.latest else {
            return Ok(ActionOutcome::Plain);
        };
        let result = match step {
            UpgradeStep::Stop { epoch } => self.stop_for_upgrade(epoch, upgrade, context).await,
            UpgradeStep::Convert => self.convert(upgrade, context).await,
            UpgradeStep::Relink => self.relink(upgrade, context).await,
            UpgradeStep::Discard => return self.discard().await,
            UpgradeStep::MoveAside => return self.move_aside(upgrade).await,
            UpgradeStep::Install { incarnation } => {
                return self.install(upgrade, incarnation).await;
            }
            UpgradeStep::UseBinaries { major } => {
                return self.use_binaries(major).await.map(|()| DATA_DIR_REPLACED);
            }
        };
        // Clients are waiting, so a failed step is not repeated.
        if let Err(error @ (Error::Postgres { .. } | Error::Other(_))) = &result {
            let why = shortened(&error_chain(error));
            let failure = match step {
                UpgradeStep::Relink => UpgradeCommand::Declined(self.me.clone(), why),
                _ => UpgradeCommand::Fail(why),
            };
            self.propose_command(failure.of(&upgrade.id)).await?;
        }
        result
    }

    async fn record_conversion(
        &self,
        upgrade: &Upgrade,
        state: ConversionState,
    ) -> Result<(), Error> {
        let conversion = Conversion {
            upgrade: upgrade.id.clone(),
            state,
            is_moving: false,
        };
        self.record(move |record| record.conversion = Some(conversion))
            .await
    }

    async fn record(
        &self,
        change: impl FnOnce(&mut DurableState) + Send + 'static,
    ) -> Result<(), Error> {
        Ok(self.durable.change(change).await.map(drop)?)
    }

    async fn record_staged(&self, upgrade: &Upgrade, converted: Converted) -> Result<(), Error> {
        let state = ConversionState::Staged(Incarnation(rand::random()), converted);
        self.record_conversion(upgrade, state).await
    }

    async fn stop_for_upgrade(
        &self,
        epoch: Epoch,
        upgrade: &Upgrade,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        self.record_conversion(upgrade, ConversionState::Prepared)
            .await?;
        let prepared = self.postgres.prepare_upgrade(Major(upgrade.spec.to));
        context
            .cancellable(prepared)
            .await?
            .map_err(failed_to("create the new database"))?;
        let wait = self.begin_wait(None);
        context
            .cancellable(self.await_transactions(&wait))
            .await??;
        self.prepare_shutdown().await;
        let held = context.cancellable(self.hold_clients(&wait)).await??;
        context
            .cancellable(self.pause_configured(&held, &upgrade.id, Some(epoch)))
            .await?;
        self.stop_primary().await?;
        Ok(ActionOutcome::StoppedForUpgrade(epoch))
    }

    async fn convert(
        &self,
        upgrade: &Upgrade,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        self.record_conversion(upgrade, ConversionState::Converting)
            .await?;
        // `pg_upgrade` starts and stops the old server.
        context.appends_wal.store(true, Ordering::Relaxed);
        let spec = &upgrade.spec;
        let converted = self
            .postgres
            .convert(Major(spec.to), spec.keeper == self.me);
        let converted = context.cancellable(converted).await?;
        let converted = converted.map_err(failed_to("convert the database"))?;
        self.record_staged(upgrade, converted).await?;
        Ok(DATA_DIR_REPLACED)
    }

    async fn relink(
        &self,
        upgrade: &Upgrade,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        self.record_conversion(upgrade, ConversionState::Relinking)
            .await?;
        self.stop_for_swap().await?;
        let mut applied = self.applied.clone();
        let state = async {
            let ended =
                applied.wait_for(|it| it.state.upgrade_stage() != Some(UpgradeStage::Converting));
            Some(Arc::clone(&ended.await.ok()?.state))
        };
        let state = context.cancellable(state).await?;
        let relinking = state
            .as_ref()
            .and_then(|it| it.upgrade_in(UpgradeStage::Relinking));
        let Some(converted) = relinking.and_then(|it| it.converted) else {
            return Ok(ActionOutcome::Plain);
        };
        let fetched = self
            .wal_source
            .fetch_package(&upgrade.spec.source, self.postgres.data());
        context.cancellable(fetched).await?.map_err(Error::Other)?;
        let relinked = self.postgres.relink(Major(upgrade.spec.to)).await;
        relinked.map_err(failed_to("link the relation files"))?;
        self.record_staged(upgrade, converted).await?;
        Ok(ActionOutcome::Plain)
    }

    async fn discard(&self) -> Result<ActionOutcome, Error> {
        let state = self.durable.get().conversion.map(|it| it.state);
        let discarded = self
            .postgres
            .discard_upgraded(state == Some(ConversionState::Converting));
        discarded
            .await
            .map_err(failed_to("discard the converted data directory"))?;
        self.record(|record| record.conversion = None).await?;
        Ok(DATA_DIR_REPLACED)
    }

    async fn move_aside(&self, upgrade: &Upgrade) -> Result<ActionOutcome, Error> {
        let conversion = self.durable.get().conversion.map(|it| it.state);
        let state = conversion.unwrap_or(ConversionState::Prepared);
        let is_staged = matches!(state, ConversionState::Staged(..));
        let moving = Conversion {
            upgrade: upgrade.id.clone(),
            state,
            is_moving: true,
        };
        self.record(move |record| record.conversion = Some(moving))
            .await?;
        self.stop_for_swap().await?;
        let moved = self.postgres.move_to_pre_restore().await;
        let was_unfinished = moved.map_err(failed_to("move the data directory aside"))?;
        let is_linked = is_staged && upgrade.spec.keeper != self.me;
        if is_linked {
            let disabled = self.postgres.data().disable_previous();
            disabled.map_err(failed_to("disable the old data directory"))?;
        }
        let major = self.postgres.major().0;
        let id = upgrade.id_for_data_of(major);
        let is_unusable = was_unfinished || id.is_none();
        let id = id.unwrap_or_else(|| upgrade.id.clone());
        self.record(move |record| {
            record.previous_data = Some(PreRestoreData {
                restore: id,
                incarnation: record.incarnation.take(),
                promoted: std::mem::take(&mut record.promoted),
                line: record.line.take(),
                marker: record
                    .marker
                    .take()
                    .or(is_unusable.then_some(Marker::Clone)),
                is_returning: false,
                major: Some(major),
                is_linked,
            });
            record.conversion = record.conversion.take().filter(|_| is_staged);
            if let Some(conversion) = &mut record.conversion {
                conversion.is_moving = false;
            }
        })
        .await?;
        let cleared = self.postgres.state_dir().clear_markers();
        cleared.map_err(failed_to("clear the marker of an interrupted operation"))?;
        Ok(DATA_DIR_REPLACED)
    }

    async fn install(
        &self,
        upgrade: &Upgrade,
        incarnation: Incarnation,
    ) -> Result<ActionOutcome, Error> {
        self.use_binaries(upgrade.spec.to).await?;
        let installed = self.postgres.activate_upgraded().await;
        installed.map_err(failed_to("move the converted data directory into place"))?;
        self.record(move |record| {
            (record.incarnation, record.conversion) = (Some(incarnation), None)
        })
        .await?;
        Ok(DATA_DIR_REPLACED)
    }

    /// Changes the binaries, also for the next start of the daemon.
    pub(crate) async fn use_binaries(&self, major: u32) -> Result<(), Error> {
        let changed = self.postgres.use_binaries(Major(major)).await;
        changed.map_err(failed_to("change the PostgreSQL binaries"))?;
        self.record(move |record| record.major = Some(major)).await
    }
}
