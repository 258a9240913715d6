//! Falls back to the last working parameters when PostgreSQL fails to start with new ones.
//!
//! If a start with untested parameters ends with an error from PostgreSQL, the next start uses
//! those of the last successful one. The new parameters are reported as rejected only if that
//! fallback start succeeds. They are tried again when one of them changes, or on a requested restart.

use std::collections::{BTreeMap, BTreeSet};

use cluster_core::features::settings::pending::{ParameterRefusal, RefusedParameter};
use serde::{Deserialize, Serialize};

use crate::datadir::control_data::RecoveryParameters;
use crate::options::ConfigInputs;
use crate::{ConfigFiles, Error, ServerLog};

/// Stores [`StartTrials`] in the state directory.
pub(super) const FILE: &str = "parameter-trials.json";

type Parameters = BTreeMap<String, String>;

/// Which parameters the server did and did not start with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StartTrials {
    /// The parameters of the last successful start.
    good: Option<Parameters>,
    /// The start in progress, until the server responds.
    tried: Option<StartAttempt>,
    /// The parameters with which the server failed to start.
    refused: Option<RejectedParameters>,
    /// The recovery parameters of the last server that responded.
    ran_with: BTreeMap<String, u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StartAttempt {
    parameters: Parameters,
    /// Whether these are the last working parameters, used because the configured ones failed.
    is_fallback: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RejectedParameters {
    parameters: Parameters,
    why: String,
    /// Whether a later start with the last working parameters succeeded.
    is_proven: bool,
}

impl StartTrials {
    /// The changes with which a start failed, as long as `wanted` still has all of them.
    fn suspects(&self, wanted: &Parameters) -> Vec<RefusedParameter> {
        let (Some(refused), Some(good)) = (&self.refused, &self.good) else {
            return Vec::new();
        };
        let failed = &refused.parameters;
        let mut names: BTreeSet<&String> = failed.keys().chain(good.keys()).collect();
        names.retain(|name| failed.get(*name) != good.get(*name));
        if names
            .iter()
            .any(|name| wanted.get(*name) != failed.get(*name))
        {
            return Vec::new();
        }
        let suspects = names.into_iter().map(|name| RefusedParameter {
            name: name.clone(),
            wanted: wanted.get(name).cloned(),
            kept: good.get(name).cloned(),
        });
        suspects.collect()
    }

    /// The parameters to use: `wanted`, with the last working values in place of rejected ones.
    fn effective(&self, mut wanted: Parameters) -> Parameters {
        for suspect in self.suspects(&wanted) {
            match suspect.kept {
                Some(value) => wanted.insert(suspect.name, value),
                None => wanted.remove(&suspect.name),
            };
        }
        wanted
    }

    /// Evaluates the previous start before another one with `wanted`. `startup_error` returns the
    /// error with which that start failed, if any.
    fn evaluate_last_start(
        &mut self,
        wanted: &Parameters,
        startup_error: impl FnOnce() -> Option<String>,
    ) {
        let Some(tried) = self.tried.take() else {
            return;
        };
        if tried.is_fallback {
            // The fallback failed too, so the parameters are not the cause.
            self.refused = None;
            return;
        }
        let has_fallback = self.good.as_ref().is_some_and(|good| good != wanted);
        if tried.parameters == *wanted
            && has_fallback
            && let Some(why) = startup_error()
        {
            self.refused = Some(RejectedParameters {
                parameters: tried.parameters,
                why,
                is_proven: false,
            });
        }
    }

    /// Records that a start is beginning with `wanted` or its fallback.
    fn begin(&mut self, wanted: Parameters) {
        let parameters = self.effective(wanted.clone());
        self.tried = Some(StartAttempt {
            is_fallback: parameters != wanted,
            parameters,
        });
    }

    /// Records that the server responded. A server that was started before any record existed is
    /// assumed to run with `current`.
    fn record_success(&mut self, current: Parameters) {
        let Some(tried) = self.tried.take() else {
            self.good.get_or_insert(current);
            return;
        };
        if tried.is_fallback {
            if let Some(refused) = &mut self.refused {
                refused.is_proven = true;
            }
        } else {
            self.good = Some(tried.parameters);
            self.refused = None;
        }
    }

    /// Records that the running server has applied `wanted`, except for the parameters pending a
    /// restart.
    fn record_applied(&mut self, wanted: &Parameters, is_pending: impl Fn(&str) -> bool) {
        if self.tried.is_some() || self.effective(wanted.clone()) != *wanted {
            return;
        }
        let good = self.good.get_or_insert_default();
        good.retain(|name, _| is_pending(name) || wanted.contains_key(name));
        for (name, value) in wanted.iter().filter(|(name, _)| !is_pending(name)) {
            good.insert(name.clone(), value.clone());
        }
    }

    /// The parameters of `wanted` that prevent a start.
    fn refusal(&self, wanted: &Parameters) -> Option<ParameterRefusal> {
        let refused = self.refused.as_ref().filter(|refused| refused.is_proven)?;
        let parameters = self.suspects(wanted);
        (!parameters.is_empty()).then(|| ParameterRefusal {
            parameters,
            why: refused.why.clone(),
        })
    }
}

impl ConfigFiles {
    /// The merged parameters for `inputs` or, if PostgreSQL failed to start with them, those of the
    /// last successful start.
    pub(crate) fn user_parameters(&self, inputs: &ConfigInputs) -> Parameters {
        let wanted = self.wanted_parameters(inputs);
        self.trials.lock().effective(wanted)
    }

    /// The parameters or access rules that the server rejected and that are not in effect. `start`
    /// is the configuration for a start: every server starts with a standby's parameters, whatever
    /// its current role.
    pub fn refusal(&self, start: &ConfigInputs) -> Option<ParameterRefusal> {
        let has_failed = self.trials.lock().refused.is_some();
        let wanted = has_failed.then(|| self.wanted_parameters(start));
        let refused = wanted.and_then(|wanted| self.trials.lock().refusal(&wanted));
        refused.or_else(|| self.access_refusal())
    }

    /// Makes the next start try the rejected parameters again, because the cause may be gone.
    pub fn retry_refused(&self) {
        self.trials.lock().refused = None;
    }

    /// The recovery parameters of the last server that responded.
    pub(crate) fn last_recovery_parameters(&self) -> BTreeMap<String, u32> {
        self.trials.lock().ran_with.clone()
    }

    /// Records the recovery parameters of the running server.
    pub(crate) fn store_recovery_parameters(
        &self,
        values: &RecoveryParameters,
    ) -> Result<(), Error> {
        let values = values
            .iter()
            .map(|(name, value)| ((*name).to_owned(), *value));
        let values: BTreeMap<String, u32> = values.collect();
        let mut trials = self.trials.lock();
        if trials.ran_with == values {
            return Ok(());
        }
        trials.ran_with = values;
        self.store_trials(&trials)
    }

    /// Evaluates the previous start. Must be called before the configuration for the next one is
    /// written.
    pub(crate) fn review_last_start(&self, inputs: &ConfigInputs) {
        let wanted = self.wanted_parameters(inputs);
        let mut trials = self.trials.lock();
        trials.evaluate_last_start(&wanted, || self.log.last_startup_error());
        if let Some(refused) = &trials.refused {
            tracing::warn!(
                why = refused.why,
                "PostgreSQL failed to start with the configured parameters; using those of \
                 the last successful start"
            );
        }
    }

    /// Called just before the process is started.
    pub(crate) fn note_start(&self, inputs: &ConfigInputs) -> Result<(), Error> {
        let wanted = self.wanted_parameters(inputs);
        self.log.prepare()?;
        let mut trials = self.trials.lock();
        trials.begin(wanted);
        self.store_trials(&trials)
    }

    /// Whether the server has not responded since its start.
    pub(crate) fn is_on_trial(&self) -> bool {
        let trials = self.trials.lock();
        trials.tried.is_some() || trials.good.is_none()
    }

    /// Records that the started server has responded.
    pub(crate) fn note_start_succeeded(&self) -> Result<(), Error> {
        let current = self.wanted_parameters(&self.inputs());
        let mut trials = self.trials.lock();
        trials.record_success(current);
        self.store_trials(&trials)
    }

    /// Records the parameters applied by a reload as working, so that the next start does not blame
    /// them.
    pub(crate) fn note_applied(&self, is_pending: impl Fn(&str) -> bool) -> Result<(), Error> {
        let wanted = self.wanted_parameters(&self.inputs());
        let mut trials = self.trials.lock();
        let before = trials.good.clone();
        trials.record_applied(&wanted, is_pending);
        if trials.good == before {
            return Ok(());
        }
        self.store_trials(&trials)
    }

    fn store_trials(&self, trials: &StartTrials) -> Result<(), Error> {
        let json = self.state_dir.encode(FILE, trials)?;
        // Not durable: the next start rediscovers anything lost in a power failure.
        self.state_dir.replace(FILE, &json)
    }

    /// The parameters of users in the files that were last written.
    pub(crate) fn current_parameters(&self) -> Parameters {
        self.user_parameters(&self.inputs())
    }
}

impl ServerLog {
    /// Why the last start failed, if its parameters may be the cause.
    fn last_startup_error(&self) -> Option<String> {
        let cause = self.parameter_failure()?;
        fatal_message(&cause).or(Some(cause))
    }
}

/// The message of the first FATAL line in the output.
fn fatal_message(output: &str) -> Option<String> {
    let (_, message) = output.lines().find_map(|line| line.split_once("FATAL: "))?;
    Some(cluster_core::features::settings::secrets::mask_message(
        message.trim(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters(buffers: &str) -> Parameters {
        BTreeMap::from([("shared_buffers".to_owned(), buffers.to_owned())])
    }

    fn started_well(buffers: &str) -> StartTrials {
        let mut trials = StartTrials::default();
        trials.begin(parameters(buffers));
        trials.record_success(Parameters::new());
        trials
    }

    fn start(trials: &mut StartTrials, buffers: &str, startup_error: Option<&str>) -> Parameters {
        let wanted = parameters(buffers);
        trials.evaluate_last_start(&wanted, || startup_error.map(str::to_owned));
        trials.begin(wanted.clone());
        trials.effective(wanted)
    }

    #[test]
    fn parameters_are_blamed_only_after_fallback_start_succeeds() {
        let mut trials = started_well("128MB");
        let wanted = parameters("1PB");
        assert_eq!(start(&mut trials, "1PB", None), wanted);
        let got = start(&mut trials, "1PB", Some("could not map memory"));
        assert_eq!(got, parameters("128MB"));
        assert_eq!(
            trials.refusal(&wanted),
            None,
            "not blamed before the fallback start succeeds"
        );
        trials.record_success(Parameters::new());
        let refusal = trials.refusal(&wanted).expect("a refusal");
        assert_eq!(
            refusal.to_string(),
            "shared_buffers = 1PB: could not map memory"
        );
        assert_eq!(refusal.parameters[0].kept.as_deref(), Some("128MB"));
        // The rejection persists across a restart, and ends when the parameters change.
        assert_eq!(start(&mut trials, "1PB", None), parameters("128MB"));
        trials.record_success(Parameters::new());
        assert!(trials.refusal(&wanted).is_some());
        assert_eq!(start(&mut trials, "256MB", None), parameters("256MB"));
        trials.record_success(Parameters::new());
        assert_eq!(trials.refusal(&wanted), None);
    }

    #[test]
    fn only_parameters_pending_restart_are_blamed() {
        let mut trials = started_well("128MB");
        let mut wanted = parameters("1PB");
        wanted.insert("work_mem".to_owned(), "8MB".to_owned());
        trials.record_applied(&wanted, |name| name == "shared_buffers");
        trials.begin(wanted.clone());
        trials.evaluate_last_start(&wanted, || Some("could not map memory".to_owned()));
        trials.begin(wanted.clone());
        trials.record_success(Parameters::new());
        let refusal = trials.refusal(&wanted).expect("a refusal");
        let blamed: Vec<&str> = refusal
            .parameters
            .iter()
            .map(|parameter| parameter.name.as_str())
            .collect();
        assert_eq!(blamed, ["shared_buffers"]);
        assert_eq!(trials.effective(wanted.clone())["work_mem"], "8MB");
        // A later change of another parameter applies, and does not end the fallback.
        wanted.insert("work_mem".to_owned(), "9MB".to_owned());
        assert_eq!(trials.refusal(&wanted), Some(refusal));
        assert_eq!(trials.effective(wanted)["work_mem"], "9MB");
    }

    #[test]
    fn parameters_are_not_blamed_if_fallback_start_also_fails() {
        let mut trials = started_well("128MB");
        start(&mut trials, "256MB", None);
        let got = start(
            &mut trials,
            "256MB",
            Some("could not create any TCP/IP sockets"),
        );
        assert_eq!(got, parameters("128MB"));
        let got = start(
            &mut trials,
            "256MB",
            Some("could not create any TCP/IP sockets"),
        );
        assert_eq!(
            got,
            parameters("256MB"),
            "the configured parameters are tried again"
        );
        trials.record_success(Parameters::new());
        assert_eq!(trials.refusal(&parameters("256MB")), None);
    }

    #[test]
    fn killed_start_blames_no_parameter() {
        let mut trials = started_well("128MB");
        start(&mut trials, "256MB", None);
        assert_eq!(start(&mut trials, "256MB", None), parameters("256MB"));
        let mut first = StartTrials::default();
        start(&mut first, "1PB", None);
        let got = start(&mut first, "1PB", Some("could not map memory"));
        assert_eq!(
            got,
            parameters("1PB"),
            "there are no working parameters to fall back to"
        );
    }
}
