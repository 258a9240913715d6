//! Backoff for failed actions, and the next method to try.

use std::collections::BTreeMap;
use std::time::Duration;

use super::action::{Action, MemberVerdict, act, idle};
use super::command::Command;
use super::reason::Reason;
use super::view::MemberView;
use crate::base::check::CheckResult;
use crate::base::lease::BootTime;
use crate::base::{Epoch, PostgresStatus, RequestId};
use crate::features::planned_work::state::request::RequestOutcome;
use crate::features::replication::cloning;

/// The entry of `not_promotable` once the last working parameters have failed too.
pub const CANNOT_START: &str = "cannot start PostgreSQL";

/// After this many failures a member cannot start, or its rewind is replaced by a clone. The second
/// start uses the last working parameters, so two failures are not conclusive.
const ATTEMPTS: u32 = 3;
/// A requested clone fails after this many attempts. An automatic one is retried indefinitely.
const REQUESTED_CLONE_ATTEMPTS: u32 = 6;
/// A command is resent to the Raft leader this many times without backoff, which covers an election.
const PROMPT_NOTIFICATIONS: u32 = 64;
/// How long other candidates are preferred after a failed promotion or fast-forward.
const FAILURE_PENALTY: Duration = Duration::from_secs(10);

/// Actions whose failures are counted together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Operation {
    Initdb,
    Clone,
    Rewind,
    Keep,
    Start,
    FastForward,
    Promote,
    Notify,
    Other,
}

impl Operation {
    fn of(action: &Action) -> Operation {
        match action {
            Action::Initdb => Operation::Initdb,
            Action::Clone { .. } => Operation::Clone,
            Action::Rewind { .. } => Operation::Rewind,
            Action::KeepDiverged => Operation::Keep,
            Action::StartSealed | Action::StartPrimary { .. } => Operation::Start,
            Action::FastForward { .. } => Operation::FastForward,
            Action::Promote { .. } => Operation::Promote,
            Action::Submit(_) => Operation::Notify,
            _ => Operation::Other,
        }
    }

    /// Every clone forces a checkpoint on its source, so copies back off furthest, but a repair must
    /// still take effect within 30 s.
    fn delay(self, failures: u32) -> Duration {
        let failures = match self {
            Operation::Notify if failures <= PROMPT_NOTIFICATIONS => return Duration::ZERO,
            Operation::Notify => failures - PROMPT_NOTIFICATIONS,
            _ => failures,
        };
        let (first_ms, longest_ms) = match self {
            Operation::Initdb | Operation::Clone | Operation::Rewind | Operation::Keep => {
                (1000, 20_000)
            }
            Operation::Start => (100, 10_000),
            Operation::Notify => (100, 1000),
            Operation::FastForward | Operation::Promote | Operation::Other => (0, 0),
        };
        let doublings = failures.saturating_sub(1).min(16);
        Duration::from_millis(u64::min(first_ms << doublings, longest_ms))
    }
}

#[derive(Clone, Debug, Default)]
struct Failures {
    count: u32,
    last: BootTime,
    delay: Duration,
    error: String,
}

/// A member's consecutive failures. A restart of the daemon resets them.
#[derive(Clone, Debug, Default)]
pub struct Retries {
    failures: BTreeMap<Operation, Failures>,
    /// The postmaster was launched and has not finished recovery.
    is_starting: bool,
    /// The epoch and request of the last clone or rewind. A new one starts without delay.
    copying_for: (Epoch, Option<RequestId>),
}

impl Retries {
    /// Records a failed action.
    pub fn failed(&mut self, action: &Action, now: BootTime, error: String) {
        let failures = self.failures.entry(Operation::of(action)).or_default();
        let count = failures.count.saturating_add(1);
        *failures = Failures {
            count,
            last: now,
            delay: Operation::of(action).delay(count),
            error,
        };
    }

    /// Records a completed action. A start succeeds only when recovery does.
    pub fn completed(&mut self, action: &Action) {
        match Operation::of(action) {
            Operation::Start => self.is_starting = true,
            Operation::Clone | Operation::Rewind => *self = Retries::default(),
            operation => drop(self.failures.remove(&operation)),
        }
    }

    /// Follows a start to its result. `error` returns the server's last error message.
    pub fn observe(
        &mut self,
        postgres: &PostgresStatus,
        now: BootTime,
        error: impl Fn() -> String,
    ) {
        let has_started = match postgres {
            PostgresStatus::Standby(standby) => standby.at_end_of_wal || standby.replay_is_held,
            other => matches!(other, PostgresStatus::Primary(_)),
        };
        if has_started {
            self.is_starting = false;
            self.failures.remove(&Operation::Start);
        } else if self.is_starting && matches!(postgres, PostgresStatus::Stopped(_)) {
            self.is_starting = false;
            self.failed(&Action::StartSealed, now, error());
        }
    }

    /// The verdict to carry out in place of `verdict`: the same, a wait, or the next method.
    pub fn review(&mut self, view: &MemberView, verdict: MemberVerdict) -> MemberVerdict {
        self.forget_obsolete(view, &verdict);
        let operation = Operation::of(&verdict.action);
        let Some(failures) = self.failures.get(&operation) else {
            return verdict;
        };
        if let Action::Clone {
            request: Some(id), ..
        } = &verdict.action
            && failures.count >= REQUESTED_CLONE_ATTEMPTS
        {
            let why = failures.error.clone();
            let end = Command::End {
                id: id.clone(),
                outcome: RequestOutcome::Failed { why: why.clone() },
            };
            return act(Action::Submit(Box::new(end)), Reason::RequestFailed(why));
        }
        match failures.delay.saturating_sub(view.now.since(failures.last)) {
            Duration::ZERO if failures.count.is_multiple_of(2) => {
                cloning::from_standby(view, verdict)
            }
            Duration::ZERO => verdict,
            left => idle(Reason::BackingOff(left)),
        }
    }

    fn forget_obsolete(&mut self, view: &MemberView, verdict: &MemberVerdict) {
        // A standby with a WAL gap also follows between two clones, but does not stream.
        let is_disconnected = matches!(view.postgres, PostgresStatus::Standby(standby)
            if !view.state.is_replicating(view.me, standby));
        let is_attaching = matches!(verdict.action, Action::Attach { .. });
        if !is_disconnected
            && !is_attaching
            && matches!(
                verdict.reason,
                Reason::Following(..) | Reason::ArchiveOnly | Reason::Serving(_)
            )
        {
            self.failures.clear();
        }
        let purpose = match &verdict.action {
            Action::Clone { epoch, request, .. } => (*epoch, request.clone()),
            Action::Rewind { epoch, .. } => (*epoch, None),
            _ => return,
        };
        if self.copying_for != purpose {
            self.copying_for = purpose;
            self.failures.remove(&Operation::Clone);
            self.failures.remove(&Operation::Rewind);
        }
    }

    /// Whether rewinding has failed often enough to clone instead.
    pub fn rewind_is_exhausted(&self) -> bool {
        self.count(Operation::Rewind) >= ATTEMPTS
    }

    /// Whether cloning from other members has failed often enough to try the backup repository.
    pub fn clone_is_exhausted(&self) -> bool {
        self.count(Operation::Clone) >= ATTEMPTS
    }

    fn count(&self, operation: Operation) -> u32 {
        let failures = self.failures.get(&operation);
        failures.map_or(0, |failures| failures.count)
    }

    /// Why another member should be promoted instead of this one.
    pub fn not_promotable(&self, now: BootTime) -> Option<&'static str> {
        self.failures.iter().find_map(|(operation, failures)| {
            let is_recent = now.since(failures.last) < FAILURE_PENALTY;
            match operation {
                Operation::Start if failures.count >= ATTEMPTS => Some(CANNOT_START),
                Operation::Promote if failures.count >= ATTEMPTS && is_recent => {
                    Some("failed to promote")
                }
                Operation::FastForward if is_recent => Some("failed to fetch missing WAL"),
                _ => None,
            }
        })
    }

    /// The result of the `last-action` check. A single failure is usually a race and is not shown.
    pub fn check(&self) -> CheckResult {
        let Some((operation, failures)) = self.failures.iter().find(|(_, it)| it.count > 1) else {
            return CheckResult::Passed;
        };
        let is_requested_clone = *operation == Operation::Clone && self.copying_for.1.is_some();
        let remedy = if is_requested_clone && failures.count >= REQUESTED_CLONE_ATTEMPTS {
            "fix the cause, and repeat `clusterctl reinit`".to_owned()
        } else {
            let seconds = failures.delay.as_secs().max(1);
            format!("fix the cause; clusterd retries within {seconds} s")
        };
        let message = format!("failed {} times: {}", failures.count, failures.error);
        CheckResult::failed(message, remedy)
    }
}
