//! Keeps the primary's hot blocks in the shared buffers of a standby that may succeed it.

use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::{Incarnation, PostgresStatus};
use cluster_postgres::{PrewarmError, Upstream};
use tokio::time::sleep;

use crate::config::PrewarmConfig;
use crate::reconcile::background::BackgroundTasks;

/// The delay before a primary's first pass, so that reconnecting clients come first. A standby waits
/// twice as long, so that it finds the functions.
const START_DELAY: Duration = Duration::from_secs(10);

/// This member's part in prewarming.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Duty {
    /// Create the functions.
    Primary,
    /// Load the blocks of this server.
    Standby(Upstream),
}

impl BackgroundTasks {
    /// Runs until the runtime ends. A pass is dropped as soon as a role change begins, and nothing
    /// waits for it.
    pub async fn prewarm(mut self, config: PrewarmConfig) {
        let worker = self.clone();
        loop {
            let duty = self.prewarm_duty();
            let passes = Box::pin(worker.run_prewarm_passes(duty.clone(), config));
            let is_open = tokio::select! {
                biased;
                is_open = self.prewarm_duty_changed(duty) => is_open,
                () = passes => false,
            };
            self.findings.set_check(Code::Prewarm, None);
            if !is_open {
                return;
            }
        }
    }

    /// `None` during a role change, and on a member that cannot be promoted.
    fn prewarm_duty(&self) -> Option<Duty> {
        // One slow observation must not restart a long pass.
        let is_up = matches!(
            *self.postgres_status.borrow(),
            PostgresStatus::Primary(_)
                | PostgresStatus::Standby(_)
                | PostgresStatus::Unknown { .. }
                | PostgresStatus::Unresponsive { .. }
        );
        if !is_up || self.is_primary_moving() {
            return None;
        }
        let applied = self.state.borrow();
        let state = &applied.state;
        let epoch_state = state.granted().filter(|granted| granted.is_activated)?;
        if epoch_state.holder == self.me {
            // A standby leader receives the functions from its upstream cluster.
            let is_writable = state.settings.standby_cluster.is_none();
            return is_writable.then_some(Duty::Primary);
        }
        if state.tags_of(&self.me).priority() == 0 {
            return None;
        }
        // Not the configured upstream, which may be another standby.
        let holder = state.members.get(&epoch_state.holder)?;
        let address: Address = holder.addresses.postgres.parse().ok()?;
        Some(Duty::Standby(Upstream {
            member: epoch_state.holder.clone(),
            host: address.host().to_owned(),
            port: address.port(),
            epoch: epoch_state.epoch,
            // These concern only a replication connection.
            incarnation: Incarnation(0),
            slot: None,
            is_forward: false,
            only_named: false,
        }))
    }

    /// Waits for another duty. Returns false if the daemon is shutting down.
    async fn prewarm_duty_changed(&mut self, duty: Option<Duty>) -> bool {
        while self.prewarm_duty() == duty {
            let changed = tokio::select! {
                changed = self.state.changed() => changed,
                changed = self.postgres_status.changed() => changed,
            };
            if changed.is_err() {
                return false;
            }
        }
        true
    }

    /// Never returns.
    async fn run_prewarm_passes(&self, duty: Option<Duty>, config: PrewarmConfig) {
        let Some(duty) = duty else {
            return std::future::pending().await;
        };
        let delay = START_DELAY.min(config.interval);
        sleep(match duty {
            Duty::Primary => delay,
            Duty::Standby(_) => delay * 2,
        })
        .await;
        let mut previous = Vec::new();
        loop {
            let errors = self.run_prewarm_pass(&duty, config.rate).await;
            let errors = errors.unwrap_or_else(|error| vec![error]);
            self.findings
                .set_check(Code::Prewarm, check(&errors, &previous));
            previous = errors;
            sleep(config.interval).await;
        }
    }

    async fn run_prewarm_pass(
        &self,
        duty: &Duty,
        rate: u64,
    ) -> Result<Vec<PrewarmError>, PrewarmError> {
        let Duty::Standby(primary) = duty else {
            return Box::pin(self.postgres.prewarmer().install_functions()).await;
        };
        let outcome = Box::pin(self.postgres.prewarmer().load_from(primary, rate)).await?;
        tracing::info!(
            primary = %primary.member,
            wanted_blocks = outcome.wanted,
            loaded_blocks = outcome.loaded,
            incomplete_databases = outcome.errors.len(),
            "prewarmed shared buffers"
        );
        Ok(outcome.errors)
    }
}

/// A missing function fails the check only in the second pass, because the primary needs up to one
/// interval to notice a database. Until then there is no result.
fn check(errors: &[PrewarmError], previous: &[PrewarmError]) -> Option<CheckResult> {
    if errors.is_empty() {
        return Some(CheckResult::Passed);
    }
    let error = errors
        .iter()
        .find(|error| matches!(error, PrewarmError::Failed(_)) || previous.contains(*error))?;
    let remedy = match error {
        PrewarmError::NotInstalled { .. } => {
            "set postgres.prewarm on the primary too, and see its prewarm check"
        }
        PrewarmError::Failed(_) => {
            "fix the cause; every member needs PostgreSQL's pg_prewarm and pg_buffercache modules"
        }
    };
    let message = match errors.len() {
        1 => error.to_string(),
        count => format!("{error} ({count} databases are incomplete)"),
    };
    Some(CheckResult::failed(message, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missing(database: &str) -> Vec<PrewarmError> {
        vec![PrewarmError::NotInstalled {
            function: "f".to_owned(),
            database: database.to_owned(),
        }]
    }

    #[test]
    fn the_primary_gets_one_interval_to_create_a_function() {
        assert_eq!(check(&missing("a"), &[]), None);
        assert_eq!(check(&missing("a"), &missing("b")), None);
        let result = check(&missing("a"), &missing("a"));
        std::assert_matches!(result, Some(CheckResult::Failed(_)));
        assert_eq!(check(&[], &missing("a")), Some(CheckResult::Passed));
    }

    #[test]
    fn other_errors_are_reported_at_once() {
        let mut errors = missing("a");
        errors.push(PrewarmError::Failed("no library".to_owned()));
        let result = check(&errors, &[]).expect("a result");
        let problem = result.problem().expect("a problem");
        assert_eq!(problem.message, "no library (2 databases are incomplete)");
    }
}
