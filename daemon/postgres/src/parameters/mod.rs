//! Validates parameters with PostgreSQL's own parser before they are applied.

pub(crate) mod host;
mod overrides;
mod start_check;
mod startable;

use std::collections::BTreeMap;

use crate::conf::conf_file;
use crate::options::ConfigInputs;
use crate::{Error, Postgres, Sessions, Tools, durable_file, limits, sql};

pub use super::conf::config_files::unmanaged_auto_conf;
pub use overrides::Overrides;
pub use start_check::StartCheck;
pub use startable::LastPassed;

impl Postgres {
    /// Returns all problems with these parameters, merged with the member's own and the defaults.
    /// Empty if they are valid.
    ///
    /// `postgres` reads them from a scratch configuration file, so the running server is not
    /// affected. Whether the host has enough memory is checked only at the next start.
    pub async fn validate_parameters(&self, inputs: &ConfigInputs) -> Result<Vec<String>, Error> {
        let mut problems = self.config().disallowed_parameters(inputs);
        problems.extend(self.config().library_problems(inputs));
        if !problems.is_empty() {
            return Ok(problems);
        }
        let _lock = self.inner.validating.lock().await;
        let mut wanted = self.config().wanted_parameters(inputs);
        // PostgreSQL rejects a file with unknown names before it checks any value. Remove them and
        // retry, to report all problems at once.
        loop {
            let found = self.tools().parser_errors(&wanted).await?;
            let unknown: Vec<String> = found
                .iter()
                .filter_map(|message| unknown_name(message))
                .collect();
            problems.extend(found);
            let before = wanted.len();
            wanted.retain(|name, _| !unknown.iter().any(|other| other.eq_ignore_ascii_case(name)));
            if problems.is_empty() {
                problems.extend(self.config().new_start_problem(inputs).await?);
            }
            if wanted.len() == before {
                return Ok(problems);
            }
        }
    }

    /// Validates the values in `map` that are overridden on this member. They would take effect if
    /// the override were removed.
    ///
    /// # Errors
    /// `postgres` could not be run.
    pub async fn validate_overridden(
        &self,
        inputs: &ConfigInputs,
        map: &BTreeMap<String, String>,
    ) -> Result<Vec<String>, Error> {
        let wanted = self.config().wanted_parameters(inputs);
        let is_overridden = |(name, value): &(&String, &String)| {
            wanted.get(&name.to_ascii_lowercase()) != Some(*value)
        };
        let overridden = map.iter().filter(is_overridden);
        let overridden: Vec<_> = overridden
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        if overridden.is_empty() {
            return Ok(Vec::new());
        }
        let mut effective = inputs.clone();
        effective.member_parameters.extend(overridden);
        self.validate_parameters(&effective).await
    }
}

impl Sessions {
    /// Returns those of `names` that only a restart can change. Every server starts as a standby,
    /// so role-specific values of these never take effect.
    ///
    /// # Errors
    /// The server is not running.
    pub async fn restart_only_parameters(&self, names: &[String]) -> Result<Vec<String>, Error> {
        let rows = self
            .query(limits::STATEMENT, sql::REQUIRES_RESTART, &[&names])
            .await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }
}

impl Tools {
    /// The errors that PostgreSQL's parser reports for a file with these parameters.
    pub(crate) async fn parser_errors(
        &self,
        wanted: &BTreeMap<String, String>,
    ) -> Result<Vec<String>, Error> {
        let directory = self.state_dir.join("validate");
        durable_file::make_directory(&directory, self.owner)?;
        let file = directory.join("postgresql.conf");
        let text = conf_file::render(wanted);
        durable_file::write(&file, text.as_bytes(), self.owner)?;
        durable_file::write(&directory.join("postgresql.auto.conf"), b"", self.owner)?;
        let args: Vec<String> = vec![
            "-C".to_owned(),
            "port".to_owned(),
            "-D".to_owned(),
            directory.display().to_string(),
            "-c".to_owned(),
            format!("config_file={}", file.display()),
            "--log_destination=stderr".to_owned(),
        ];
        let output = self.read("postgres", &args).await?;
        let mut problems: Vec<String> = output.stderr.lines().filter_map(problem).collect();
        if !output.success && problems.is_empty() {
            problems.push(super::tool::tail(&output.stderr));
        }
        Ok(problems)
    }
}

/// The name in `unrecognized configuration parameter "x"`.
pub(crate) fn unknown_name(message: &str) -> Option<String> {
    let (_, rest) = message.split_once("unrecognized configuration parameter \"")?;
    rest.split('"').next().map(str::to_owned)
}

/// The message of a log line about a parameter, without timestamp, PID and file name.
fn problem(line: &str) -> Option<String> {
    let (_, message) = line
        .split_once("LOG:")
        .or_else(|| line.split_once("FATAL:"))?;
    let message = message.trim();
    let is_summary =
        message.starts_with("configuration file") && message.contains("contains errors");
    (!is_summary).then(|| {
        message
            .split(" in file \"")
            .next()
            .unwrap_or(message)
            .to_owned()
    })
}
