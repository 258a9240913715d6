//! Finds the changes that are waiting for a restart.
//!
//! For parameters that recovery requires to be at least the primary's, PostgreSQL knows only the
//! value that it was started with. This module determines whether a lower value is configured, and
//! whether a restart is enough to apply it.

use cluster_core::features::settings::pending::{
    PendingRestart, PendingRestartReport, SERVER_VERSION,
};
use cluster_core::features::settings::secrets::mask_value;

use crate::datadir::control_data::{RECOVERY_PARAMETERS, RecoveryParameters};
use crate::{Error, Postgres, Sessions, limits, sql};

impl Postgres {
    /// The parameters that wait for a restart, and a minor version that is installed but not yet
    /// running.
    pub async fn pending_restart(&self) -> Result<PendingRestartReport, Error> {
        let session = self.sessions().shared().await?;
        let limit = limits::STATEMENT;
        let wanted = self.config().current_parameters();
        let is_loaded = self.inner.change_lock.try_lock().is_ok();
        let rows = session.query(limit, sql::PENDING_RESTART, &[]).await?;
        // PostgreSQL keeps reporting `pending_restart` after a change was removed before it took
        // effect.
        let pending = rows.iter().filter(|row| {
            let name: String = row.get("name");
            wanted.contains_key(&name) || !row.get::<_, bool>("is_default")
        });
        let mut changes: Vec<PendingRestart> = pending
            .map(|row| {
                let name: String = row.get("name");
                let default: Option<String> = row.get("default");
                let to = wanted.get(&name).cloned().or(default).unwrap_or_default();
                let from: String = row.get("value");
                PendingRestart {
                    from: mask_value(&name, &from).to_owned(),
                    to: mask_value(&name, &to).to_owned(),
                    name,
                    is_held: false,
                }
            })
            .collect();
        if let Some(libraries) = self.pending_libraries(&wanted).await?
            && changes.iter().all(|change| change.name != libraries.name)
        {
            changes.push(libraries);
        }
        let runs_with = self.sessions().running_recovery_parameters().await?;
        self.config().store_recovery_parameters(&runs_with)?;
        self.add_lowered(&mut changes, &runs_with).await?;
        // A value that the server had not read yet is not pending, but is not known to work either.
        if is_loaded && wanted == self.config().current_parameters() {
            self.config()
                .note_applied(|name| changes.iter().any(|change| change.name == name))?;
        }
        let row = session.query_one(limit, sql::SERVER_START, &[]).await?;
        let running_version: String = row.get("version");
        if let Some(installed) = self.tools().installed_version().await
            && installed != running_version
        {
            changes.push(PendingRestart {
                name: SERVER_VERSION.to_owned(),
                from: running_version,
                to: installed,
                is_held: false,
            });
        }
        changes.extend(self.slots().pending_restart());
        let started: i64 = row.get("started");
        Ok(PendingRestartReport {
            has_unlogged: false,
            of_unix_ms: u64::try_from(started).unwrap_or_default(),
            what: changes,
            after_index: None,
            runs_with: runs_with
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
        })
    }

    /// Adds the recovery parameters that are configured lower, noting whether a restart alone would
    /// lower them.
    async fn add_lowered(
        &self,
        changes: &mut Vec<PendingRestart>,
        runs_with: &RecoveryParameters,
    ) -> Result<(), Error> {
        let lowered = self.config().lowered_parameters(runs_with);
        if lowered.is_empty() {
            return Ok(());
        }
        let recorded = self.control().read().await?.recovery_parameters;
        for (name, to) in lowered {
            changes.retain(|change| change.name != name);
            changes.push(PendingRestart {
                name: name.to_owned(),
                from: runs_with[name].to_string(),
                to: to.to_string(),
                is_held: recorded.get(name).is_some_and(|recorded| to < *recorded),
            });
        }
        changes.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(())
    }
}

impl Sessions {
    /// The running server's values of the recovery parameters.
    pub(crate) async fn running_recovery_parameters(&self) -> Result<RecoveryParameters, Error> {
        let names = RECOVERY_PARAMETERS.map(|(name, _)| name);
        let queried: Vec<&str> = names.to_vec();
        let limit = limits::STATEMENT;
        let rows = self
            .query(limit, sql::RECOVERY_PARAMETERS_IN_FORCE, &[&queried])
            .await?;
        let values = rows.iter().filter_map(|row| {
            let (name, value): (String, i64) = (row.get("name"), row.get("value"));
            let name = names.into_iter().find(|known| *known == name)?;
            Some((name, u32::try_from(value).ok()?))
        });
        Ok(values.collect())
    }
}
