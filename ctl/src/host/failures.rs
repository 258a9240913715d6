//! Shows the failing checks of this host's member while `init` or `join` waits for it.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::finding::Code;
use cluster_proto::v1;
use tokio::time::Instant;

use crate::exit::{CliError, ExitKind};

/// Checks fail briefly during a normal start.
const SHOW_AFTER: Duration = Duration::from_secs(5);
/// An action that fails again after this time is not just waiting for the primary to admit the host.
const GIVE_UP_AFTER: Duration = Duration::from_secs(15);

/// The checks that are failing, by name.
#[derive(Default)]
pub(super) struct Failures(BTreeMap<String, Failure>);

struct Failure {
    since: Instant,
    message: String,
    is_shown: bool,
}

impl Failures {
    /// Prints each lasting failure of `member` once. Fails if one of its actions keeps failing.
    pub(super) fn update(
        &mut self,
        status: &v1::Status,
        member: &str,
        now: Instant,
    ) -> Result<(), CliError> {
        let mut before = std::mem::take(&mut self.0);
        let own = status.checks.iter().filter(|check| check.member == member);
        for check in own.filter(|check| check.result() == v1::CheckResult::Failed) {
            let v1::Check {
                name,
                message,
                remedy,
                ..
            } = check;
            let known = before.remove(name);
            let since = known.as_ref().map_or(now, |known| known.since);
            // The message counts the attempts. While it is unchanged, the next one may still succeed.
            let has_failed_again = known.as_ref().is_some_and(|it| it.message != *message);
            if name == Code::LastAction.name() && has_failed_again && now - since >= GIVE_UP_AFTER {
                let text = format!(
                    "{member} cannot start: {message}\nSee `clusterctl logs`. clusterd keeps trying, \
                     so correct the cause and repeat this command"
                );
                return Err(CliError::new(ExitKind::Failed, text));
            }
            let is_shown = now - since >= SHOW_AFTER;
            if is_shown && !known.is_some_and(|known| known.is_shown) {
                eprintln!("Still waiting for {member}: {message} ({remedy})");
            }
            let message = message.clone();
            self.0.insert(
                name.clone(),
                Failure {
                    since,
                    message,
                    is_shown,
                },
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_failure_after_the_grace_period_ends_the_wait() {
        let (mut failures, start) = (Failures::default(), Instant::now());
        for (seconds, attempts, continues) in
            [(0, 2, true), (3, 3, true), (60, 3, true), (61, 4, false)]
        {
            let check = v1::Check {
                name: Code::LastAction.name().to_owned(),
                member: "db2".to_owned(),
                result: v1::CheckResult::Failed.into(),
                message: format!("failed {attempts} times"),
                ..v1::Check::default()
            };
            let status = v1::Status {
                checks: vec![check],
                ..v1::Status::default()
            };
            let result = failures.update(&status, "db2", start + Duration::from_secs(seconds));
            assert_eq!(result.is_ok(), continues, "{seconds}");
        }
    }
}
