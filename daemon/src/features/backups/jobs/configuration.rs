//! Stores the cluster's configuration in the repository, for a rebuild after the loss of every host.

use std::sync::Arc;
use std::time::Duration;

use cluster_backup::storage::configuration;
use cluster_core::features::restore::configuration::SavedConfiguration;
use cluster_core::features::settings::secrets::{mask_line, mask_value};
use cluster_host::error_chain;
use cluster_postgres::PostgresOptions;

use crate::features::backups::error::BackupError;
use crate::features::backups::identity::RepositoryVerifier;
use crate::reconcile::local_status::LocalStatus;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until it is dropped. A change of the config file restarts it.
pub(crate) async fn save_changes(verifier: Arc<RepositoryVerifier>) {
    let version = |status: &LocalStatus| {
        let state = &status.state;
        let own = state
            .granted()
            .filter(|it| it.holder == status.me && it.is_activated)?;
        // A state that is still being replayed has outdated settings.
        let is_current = status.applied_index >= status.leader_index?
            && status.own.health.backups.setup.is_some();
        // The repository may have been emptied before the latest backup.
        let backup = state.catalogue.last().map(|it| it.ended_unix_ms);
        is_current.then(|| (own.epoch, state.settings_revision(), backup))
    };
    let mut statuses = verifier.status.clone();
    let (mut saved, mut is_failing) = (None, false);
    loop {
        // The configuration is stored, or another member is the primary now.
        if version(&statuses.borrow()).is_none_or(|now| Some(now) == saved) {
            verifier.unsaved.send_replace(None);
        }
        let changed = statuses.wait_for(|it| version(it).is_some_and(|now| Some(now) != saved));
        let Ok(status) = changed.await.map(|it| Arc::clone(&it)) else {
            return;
        };
        match Box::pin(save(&verifier, &status)).await {
            Ok(()) => (saved, is_failing) = (version(&status), false),
            Err(error) => {
                let why = error_chain(&error);
                if std::mem::replace(&mut is_failing, true) {
                    verifier.unsaved.send_replace(Some(why));
                } else {
                    tracing::warn!(
                        why,
                        "could not store the configuration in the repository; will retry"
                    );
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

async fn save(verifier: &RepositoryVerifier, status: &LocalStatus) -> Result<(), BackupError> {
    let database = status
        .state
        .system_identifier
        .ok_or(BackupError::NotBootstrapped)?;
    let repository = verifier.repository().await?;
    let mut current = describe(status, verifier.postgres.options());
    // Elsewhere, the settings are as well protected as the database.
    if repository.stanza().is_some() {
        current.settings = current.settings.without_secrets();
    }
    Ok(configuration::save(&repository, database, &current).await?)
}

/// Secrets in the config file stay on this host.
fn describe(status: &LocalStatus, options: &PostgresOptions) -> SavedConfiguration {
    let (state, mut settings) = (&status.state, status.state.settings.clone());
    if let Some(running) = &status.own.health.backups.setup {
        settings
            .recovery
            .set_backup_setup(settings.recovery.backup_setup().or(&running.setup));
    }
    if let Some(pairing) = &state.site.pairing {
        settings.slots.remove(&pairing.slot);
    }
    let mut names = vec![
        ("superuser", &options.superuser),
        ("replication_user", &options.replication.name),
        ("rewind_user", &options.rewind.name),
    ];
    if let Some(app) = &options.app {
        names.extend([
            ("app_database", &app.database),
            ("app_user", &app.owner.name),
        ]);
    }
    let parameters = options
        .parameters
        .iter()
        .map(|(name, value)| (name.clone(), mask_value(name, value).to_owned()));
    SavedConfiguration {
        cluster: state
            .identity
            .iter()
            .map(|it| it.name.to_string())
            .collect(),
        settings,
        port: options.port,
        reach: options.reach(),
        hba: options
            .hba_lines
            .iter()
            .map(|line| mask_line(line).to_owned())
            .collect(),
        parameters: parameters.collect(),
        names: names
            .into_iter()
            .map(|(key, name)| (key.to_owned(), name.clone()))
            .collect(),
    }
}
