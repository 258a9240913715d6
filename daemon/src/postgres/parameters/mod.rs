//! Checks parameters with the server's own parser before anything is applied (hazards L2).

pub(super) mod conf_file;
mod host;
mod start_check;
mod startable;

use std::collections::BTreeMap;

use super::options::ConfigInputs;
use super::{Error, Postgres, durable_file, sql};

pub use super::config_files::unmanaged_auto_conf;
pub use start_check::StartCheck;
pub(super) use start_check::blocking;
pub use startable::LastPassed;

impl Postgres {
    /// Every problem with these parameters as this server would get them, with the member's own and the
    /// defaults; empty means good.
    ///
    /// The programs read them as a configuration file of a server that does not exist, so nothing
    /// running is touched. Whether the host has enough memory is left to the next start.
    pub async fn validate_parameters(&self, inputs: &ConfigInputs) -> Result<Vec<String>, Error> {
        let mut problems = self.refuse_managed(inputs);
        if !problems.is_empty() {
            return Ok(problems);
        }
        let _turn = self.inner.validating.lock().await;
        let mut wanted = self.wanted_parameters(inputs);
        // A file with unknown names is given up before any value is looked at: leave them out and
        // read again, so that one answer holds everything.
        loop {
            let found = self.read_as_config(&wanted).await?;
            let unknown: Vec<String> = found.iter().filter_map(|said| unknown_name(said)).collect();
            problems.extend(found);
            let before = wanted.len();
            wanted.retain(|name, _| !unknown.iter().any(|other| other.eq_ignore_ascii_case(name)));
            if problems.is_empty() {
                problems.extend(self.new_start_problem(inputs).await?);
            }
            if wanted.len() == before {
                return Ok(problems);
            }
        }
    }

    /// The same for values of `map` that something else wins over here: they are not in force, and will be when that is
    /// taken away.
    ///
    /// # Errors
    /// The program that reads them cannot be run.
    pub async fn validate_hidden(
        &self,
        inputs: &ConfigInputs,
        map: &BTreeMap<String, String>,
    ) -> Result<Vec<String>, Error> {
        let wanted = self.wanted_parameters(inputs);
        let is_hidden = |(name, value): &(&String, &String)| {
            wanted.get(&name.to_ascii_lowercase()) != Some(*value)
        };
        let hidden = map.iter().filter(is_hidden);
        let hidden: Vec<_> = hidden
            .map(|(it, value)| (it.clone(), value.clone()))
            .collect();
        if hidden.is_empty() {
            return Ok(Vec::new());
        }
        let mut shown = inputs.clone();
        shown.member_parameters.extend(hidden);
        self.validate_parameters(&shown).await
    }

    /// Which of these parameters only a start can change. Every server starts as a standby, so those of a role
    /// never take effect.
    ///
    /// # Errors
    /// The server does not run.
    pub async fn need_a_start(&self, names: &[String]) -> Result<Vec<String>, Error> {
        let session = self.session().await?;
        let limit = self.limits().statement;
        let rows = session.query(limit, sql::NEEDS_A_START, &[&names]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// What the server's parser says about a file with these parameters.
    async fn read_as_config(
        &self,
        wanted: &BTreeMap<String, String>,
    ) -> Result<Vec<String>, Error> {
        let place = self.state_path("validate");
        durable_file::make_directory(&place, self.owner())?;
        let file = place.join("postgresql.conf");
        let text = conf_file::render(wanted);
        durable_file::write(&file, text.as_bytes(), 0o600, self.owner())?;
        durable_file::write(
            &place.join("postgresql.auto.conf"),
            b"",
            0o600,
            self.owner(),
        )?;
        let args: Vec<String> = vec![
            "-C".to_owned(),
            "port".to_owned(),
            "-D".to_owned(),
            place.display().to_string(),
            "-c".to_owned(),
            format!("config_file={}", file.display()),
            "--log_destination=stderr".to_owned(),
        ];
        let output = self.read_tool("postgres", &args).await?;
        let mut problems: Vec<String> = output.stderr.lines().filter_map(problem).collect();
        if !output.success && problems.is_empty() {
            problems.push(super::tool::tail(&output.stderr));
        }
        Ok(problems)
    }
}

/// The name in `unrecognized configuration parameter "x"`.
fn unknown_name(said: &str) -> Option<String> {
    let (_, rest) = said.split_once("unrecognized configuration parameter \"")?;
    rest.split('"').next().map(str::to_owned)
}

/// The sentence of a log line about a parameter, without time, process and file.
fn problem(line: &str) -> Option<String> {
    let (_, said) = line
        .split_once("LOG:")
        .or_else(|| line.split_once("FATAL:"))?;
    let said = said.trim();
    let is_summary = said.starts_with("configuration file") && said.contains("contains errors");
    (!is_summary).then(|| said.split(" in file \"").next().unwrap_or(said).to_owned())
}
