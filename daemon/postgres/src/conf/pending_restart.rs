//! Finds the changes that are waiting for a restart.
//!
//! For parameters that recovery requires to be at least the primary's, PostgreSQL knows only the
//! value that it was started with. This module determines whether a lower value is configured, and
//! whether a restart is enough to apply it.

use cluster_core::model::cluster::member::{PendingRestart, PendingRestartReport, SERVER_VERSION};
use cluster_core::model::settings::secrets::mask_value;

use crate::datadir::control_data::{RECOVERY_PARAMETERS, RecoveryParameters};
use crate::{Error, Postgres, lock, sql, version};

impl Postgres {
    /// The parameters that wait for a restart, and a minor version that is installed but not yet
    /// running.
    pub async fn pending_restart(&self) -> Result<PendingRestartReport, Error> {
        let session = self.session().await?;
        let limit = self.limits().statement;
        let rows = session.query(limit, sql::PENDING_RESTART, &[]).await?;
        let wanted = self.user_parameters(&self.inputs());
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
        let runs_with = self.running_recovery_parameters().await?;
        self.store_recovery_parameters(&runs_with)?;
        self.add_lowered(&mut changes, &runs_with).await?;
        self.note_applied(|name| changes.iter().any(|change| change.name == name))?;
        let row = session.query_one(limit, sql::SERVER_START, &[]).await?;
        let running_version: String = row.get("version");
        if let Some(installed) = self.installed_version().await
            && installed != running_version
        {
            changes.push(PendingRestart {
                name: SERVER_VERSION.to_owned(),
                from: running_version,
                to: installed,
                is_held: false,
            });
        }
        changes.extend(self.slots_pending_restart());
        let started: i64 = row.get("started");
        Ok(PendingRestartReport {
            of_unix_ms: u64::try_from(started).unwrap_or_default(),
            what: changes,
            runs_with: runs_with
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
        })
    }

    /// The running server's values of the recovery parameters.
    pub(crate) async fn running_recovery_parameters(&self) -> Result<RecoveryParameters, Error> {
        let names = RECOVERY_PARAMETERS.map(|(name, _)| name);
        let session = self.session().await?;
        let queried: Vec<&str> = names.to_vec();
        let limit = self.limits().observe;
        let rows = session
            .query(limit, sql::RECOVERY_PARAMETERS_IN_FORCE, &[&queried])
            .await?;
        let values = rows.iter().filter_map(|row| {
            let (name, value): (String, i64) = (row.get("name"), row.get("value"));
            let name = names.into_iter().find(|known| *known == name)?;
            Some((name, u32::try_from(value).ok()?))
        });
        Ok(values.collect())
    }

    /// Adds the recovery parameters that are configured lower, noting whether a restart alone would
    /// lower them.
    async fn add_lowered(
        &self,
        changes: &mut Vec<PendingRestart>,
        runs_with: &RecoveryParameters,
    ) -> Result<(), Error> {
        let lowered = self.lowered_parameters(runs_with);
        if lowered.is_empty() {
            return Ok(());
        }
        let recorded = self.control_data().await?.recovery_parameters;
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

    /// The version of the installed binary, in the format of `server_version`. `None` if the binary
    /// does not report one, for example during a package upgrade.
    async fn installed_version(&self) -> Option<String> {
        let program = self.program("postgres");
        let modified = tokio::task::spawn_blocking(move || program.metadata()?.modified());
        let modified = modified.await.ok()?.ok()?;
        if let Some((cached_at, version)) = &*lock(&self.inner.installed)
            && *cached_at == modified
        {
            return Some(version.clone());
        }
        let output = self.read_tool("postgres", &["-V".to_owned()]).await.ok()?;
        let version = version::from_version_output(&output.stdout)?;
        *lock(&self.inner.installed) = Some((modified, version.clone()));
        Some(version)
    }
}
