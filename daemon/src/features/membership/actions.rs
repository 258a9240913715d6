//! Creates or adopts the first data directory of a cluster, and records where it came from.

use cluster_backup::format::restore_messages::PROGRESS_INTERVAL;
use cluster_core::cluster::view::Marker;
use cluster_core::features::restore::configuration::RestoreSource;
use cluster_core::features::settings::role::Role;
use cluster_core::features::snapshots::note::RestoredNote;
use cluster_core::{ClusterState, Command, Settings};
use cluster_postgres::ConfigInputs;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::features::settings::tasks::parameters;
use crate::reconcile::actions::{ActionContext, ActionExecutor, ActionOutcome, Error, failed_to};

impl ActionExecutor {
    pub(crate) async fn initdb(&self, context: &ActionContext) -> Result<ActionOutcome, Error> {
        self.durable
            .change(|record| record.marker = Some(Marker::Initdb))
            .await?;
        let mut initdb = Box::pin(self.postgres.initdb());
        let initialized = loop {
            match timeout(PROGRESS_INTERVAL, &mut initdb).await {
                Ok(result) => break result,
                Err(_) => context.show(self.postgres.state_dir().bootstrap_progress()),
            }
        };
        initialized.map_err(failed_to("initialize the data directory"))?;
        // The data is complete. If the next step fails, the member loop repeats only that.
        self.durable.change(|record| record.marker = None).await?;
        self.adopt().await
    }

    /// Adopts an existing data directory. If it came from a restore, its origin and settings are
    /// recorded before any server starts. Recording them twice has no effect.
    pub(crate) async fn adopt(&self) -> Result<ActionOutcome, Error> {
        let state = self.applied.borrow().state.clone();
        if let Some(command) = self.origin(&state)? {
            self.proposer.propose(command).await?;
            let removed = self.postgres.data().remove_restored_note();
            removed.map_err(failed_to("remove the restore origin file"))?;
        }
        self.new_incarnation().await?;
        Ok(ActionOutcome::Plain)
    }

    fn hold_jobs(&self, settings: &mut Settings) {
        let mut inputs = ConfigInputs::default();
        parameters::for_member(&self.me, settings, Role::Primary).apply_to(&mut inputs);
        settings.hold_jobs = !self.postgres.config().schedulers(&inputs).is_empty();
    }

    fn origin(&self, state: &ClusterState) -> Result<Option<Command>, Error> {
        let (data, member) = (self.postgres.data(), self.me.clone());
        let invalid =
            |error| Error::Other(format!("could not parse the restore origin file: {error}"));
        if let Some(text) = data
            .restored_note()
            .map_err(failed_to("read the restore origin file"))?
        {
            let mut note: RestoredNote = serde_json::from_str(&text).map_err(invalid)?;
            // A snapshot must not decide where the new cluster sends its data.
            note.settings.recovery.set_backup_setup(Default::default());
            // Nor may a copy take the address of the original's applications.
            note.settings.endpoint = None;
            note.settings.webhooks.clear();
            note.settings.security = note.settings.security.portable();
            note.settings.defer_strict(state.databases().count());
            self.hold_jobs(&mut note.settings);
            let (origin, settings) = (Box::new(note.origin), Box::new(note.settings));
            return Ok(Some(Command::Restored {
                member,
                origin,
                settings,
            }));
        }
        let text = data
            .restore_source()
            .map_err(failed_to("read the restore origin file"))?;
        // Another member may have initialized the cluster while this one was unreachable.
        let Some(text) = text.filter(|_| state.system_identifier.is_none()) else {
            return Ok(None);
        };
        let source: RestoreSource = serde_json::from_str(&text).map_err(invalid)?;
        for note in &source.notes {
            tracing::warn!(note, "part of the configuration was not restored");
        }
        let missing = data.import_libraries(&source.configuration.parameters);
        for library in missing.map_err(failed_to("restore the preloaded libraries"))? {
            tracing::warn!(
                library,
                "the restored cluster preloaded a library that is not installed"
            );
        }
        let mut restored = source.configuration.settings;
        if self.postgres.options().bootstrap.has_own_encryption {
            restored.recovery.backup_recipients.clear();
        }
        let mut settings = Box::new(initial_settings(&restored, state).map_err(invalid)?);
        self.hold_jobs(&mut settings);
        Ok(Some(Command::RestoredBackup {
            member,
            origin: Box::new(source.origin),
            settings,
        }))
    }
}

/// The restored settings, overridden by those that were chosen for the new cluster.
fn initial_settings(restored: &Settings, state: &ClusterState) -> serde_json::Result<Settings> {
    let mut merged = json!(restored);
    overlay(
        &mut merged,
        &json!(state.settings),
        &json!(Settings::default()),
    );
    let mut settings: Settings = serde_json::from_value(merged)?;
    settings.recovery = restored.recovery.clone();
    for chosen in state.settings.recovery.changed() {
        settings.recovery.set(&chosen);
    }
    // Raft already runs with this timing.
    settings.preset = state.settings.preset;
    settings.defer_strict(state.databases().count());
    Ok(settings)
}

/// Copies to `base` what differs between `chosen` and `default`.
fn overlay(base: &mut Value, chosen: &Value, default: &Value) {
    match chosen.as_object().filter(|_| base.is_object()) {
        Some(fields) => {
            for (key, value) in fields.iter().filter(|(key, value)| **value != default[key]) {
                overlay(&mut base[key], value, &default[key]);
            }
        }
        None => *base = chosen.clone(),
    }
}
