//! Validates the `pg_hba.conf` and `pg_ident.conf` lines from the cluster settings on the running
//! server before they are loaded.
//!
//! When PostgreSQL cannot parse new rules it keeps the old ones and only logs the error. A list
//! with an invalid line is therefore rejected as a whole, and the last valid list stays in use.

use std::collections::BTreeMap;

use cluster_core::features::settings::access_tokens::words;
use cluster_core::features::settings::pending::{ParameterRefusal, RefusedParameter};
use serde::{Deserialize, Serialize};

use super::config_files::HBA;
use super::hba_order::COPY_MARK;
use crate::options::{AccessLines, ConfigInputs, Gate};
use crate::{ConfigFiles, Error, Postgres, Sessions, durable_file, limits, sql};

/// Stores [`AccessValidation`] in the state directory.
pub(super) const FILE: &str = "access-trials.json";

/// The last rules that this server accepted, and the last that it rejected.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AccessValidation {
    accepted: Option<AccessLines>,
    refused: Option<(AccessLines, ParameterRefusal)>,
}

impl ConfigFiles {
    /// The rules to write for `inputs`: the last accepted ones if those of `inputs` were rejected.
    pub(crate) fn access_lines(&self, inputs: &ConfigInputs) -> AccessLines {
        let access = self.access.lock();
        match &access.refused {
            Some((lines, _)) if *lines == inputs.access => {
                access.accepted.clone().unwrap_or_default()
            }
            Some(_) | None => inputs.access.clone(),
        }
    }

    /// Why the configured rules are not in effect, if the server rejected them.
    pub(crate) fn access_refusal(&self) -> Option<ParameterRefusal> {
        let current = self.inputs().access;
        let access = self.access.lock();
        let refused = access.refused.as_ref();
        refused
            .filter(|(lines, _)| *lines == current)
            .map(|(_, refusal)| refusal.clone())
    }

    async fn write_hba(&self, text: String) -> Result<(), Error> {
        let (path, owner) = (self.state_dir.join(HBA), self.owner);
        let write = move || durable_file::replace(&path, text.as_bytes(), owner);
        durable_file::blocking(write).await?
    }

    /// Does not wait for the write: a result lost in a crash is validated again.
    fn store_access(&self, access: AccessValidation) {
        let json = serde_json::to_vec(&access).unwrap_or_default();
        *self.access.lock() = access;
        let (path, owner) = (self.state_dir.join(FILE), self.owner);
        drop(tokio::task::spawn_blocking(move || {
            durable_file::replace(&path, &json, owner)
        }));
    }
}

impl Postgres {
    /// Validates `lines` on the running server, and returns each problem with its settings key.
    /// Returns none while the server is closed to clients, because the lines cannot be tested then.
    ///
    /// # Errors
    /// The server does not respond, or `pg_hba.conf` cannot be written.
    pub async fn access_problems(&self, lines: &AccessLines) -> Result<Vec<String>, Error> {
        // The untested lines are briefly on disk; the lock prevents a reload meanwhile.
        let _lock = self.inner.change_lock.lock().await;
        let current = self.config().inputs();
        let is_accepted = self.config().access.lock().accepted.as_ref() == Some(lines);
        if current.gate == Gate::Closed || is_accepted {
            return Ok(Vec::new());
        }
        let tried = ConfigInputs {
            access: lines.clone(),
            ..current.clone()
        };
        let text = self.config().hba_with(&tried, lines);
        self.config().write_hba(text.clone()).await?;
        let found = self.sessions().access_errors(&text, lines).await;
        self.config().write_hba(self.config().hba(&current)).await?;
        let from_settings = found?
            .into_iter()
            .filter_map(|(key, message)| Some((key?, message)));
        Ok(from_settings
            .map(|(key, message)| format!("{key}: {message}"))
            .collect())
    }

    /// Replaces rules that the server cannot parse with the last valid ones. Call this between
    /// writing the files and reloading them.
    pub(crate) async fn revert_invalid_access_lines(
        &self,
        inputs: &ConfigInputs,
    ) -> Result<(), Error> {
        let is_settled = {
            let access = self.config().access.lock();
            access.accepted.as_ref() == Some(&inputs.access)
                || access
                    .refused
                    .as_ref()
                    .is_some_and(|(lines, _)| *lines == inputs.access)
        };
        if inputs.gate == Gate::Closed || is_settled {
            return Ok(());
        }
        let found = self
            .sessions()
            .access_errors(&self.config().hba(inputs), &inputs.access)
            .await?;
        let mut invalid = Vec::new();
        for (key, message) in found {
            match key {
                Some(key) => invalid.push((key, message)),
                None => tracing::error!(
                    message,
                    "invalid postgres.hba line in the config file; new client connections \
                     are rejected until it is fixed"
                ),
            }
        }
        let mut access = self.config().access.lock().clone();
        if invalid.is_empty() {
            access.accepted = Some(inputs.access.clone());
            access.refused = None;
            self.config().store_access(access);
            return Ok(());
        }
        let refusal = refusal(&inputs.access, access.accepted.as_ref(), &invalid);
        tracing::warn!(%refusal, "rejected invalid access rules; keeping the last valid ones");
        access.refused = Some((inputs.access.clone(), refusal));
        self.config().store_access(access);
        let (postgres, inputs) = (self.clone(), inputs.clone());
        durable_file::blocking(move || postgres.config().write(&inputs)).await?
    }
}

impl Sessions {
    /// The server's errors for the `pg_hba.conf` on disk, whose content is `text`, and for the
    /// ident patterns. An error has a settings key if its line comes from the settings.
    async fn access_errors(
        &self,
        text: &str,
        lines: &AccessLines,
    ) -> Result<Vec<(Option<String>, String)>, Error> {
        let session = self.shared().await?;
        let limit = limits::STATEMENT;
        let mut found = Vec::new();
        for row in session.query(limit, sql::HBA_PROBLEMS, &[]).await? {
            let (number, message): (i32, String) = (row.get("line_number"), row.get("error"));
            let index = usize::try_from(number).unwrap_or(0).saturating_sub(1);
            let line = text.lines().nth(index).unwrap_or_default();
            let key = lines.hba.iter().find(|(_, candidate)| candidate == line);
            if key.is_none() && line.ends_with(COPY_MARK) {
                // The original has the same error.
                continue;
            }
            found.push(match key {
                Some((key, _)) => (Some(key.clone()), message),
                None => {
                    let line = cluster_core::features::settings::secrets::mask_line(line);
                    (None, format!("`{line}`: {message}"))
                }
            });
        }
        for (key, line) in &lines.ident {
            for word in words(line) {
                let Some(pattern) = word.strip_prefix('/') else {
                    continue;
                };
                if let Err(error) = session.query(limit, sql::CHECK_REGEX, &[&pattern]).await {
                    // This statement reads no rows, so its message is safe to show.
                    let cause = match &error {
                        Error::Sql { source } => source.as_db_error().map(|it| it.message()),
                        _ => None,
                    };
                    let cause = cause.map_or_else(|| error.short_message(), str::to_owned);
                    found.push((Some(key.clone()), cause));
                }
            }
        }
        Ok(found)
    }
}

/// Lists the invalid lines with their previous values.
fn refusal(
    wanted: &AccessLines,
    before: Option<&AccessLines>,
    invalid: &[(String, String)],
) -> ParameterRefusal {
    let lines: BTreeMap<&String, &String> = wanted.all().map(|(key, line)| (key, line)).collect();
    let known: BTreeMap<&String, &String> = before
        .into_iter()
        .flat_map(AccessLines::all)
        .map(|(key, line)| (key, line))
        .collect();
    let parameters = invalid.iter().map(|(key, _)| RefusedParameter {
        name: key.clone(),
        wanted: lines.get(key).map(|line| (*line).clone()),
        kept: known.get(key).map(|line| (*line).clone()),
    });
    let message: Vec<&str> = invalid
        .iter()
        .map(|(_, message)| message.as_str())
        .collect();
    ParameterRefusal {
        parameters: parameters.collect(),
        why: message.join("; "),
    }
}
