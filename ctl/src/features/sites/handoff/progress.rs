//! Starts the steps of a handoff and waits for them, through any member that still responds.

use std::time::Duration;

use cluster_core::features::sites::state::HandoffStep;
use cluster_proto::v1::{self, handoffs_client::HandoffsClient};

use crate::client::Client;
use crate::client::follow::{Deadline, Progress, follow, resend};
use crate::client::quorum::until_open;
use crate::client::rpc::{Reply, Service};
use crate::exit::{CliError, ExitKind};
use crate::features::sites::args::handoff::StepArgs;
use crate::request::requester;

/// How long a change is sent again. It covers a Raft election.
const RETRY_FOR: Duration = Duration::from_secs(15);

/// The handoff as the most current member sees it.
pub(super) async fn status(client: &Client) -> Result<v1::HandoffStatus, CliError> {
    let request = v1::GetHandoffRequest {};
    let call = HandoffsClient::get_handoff;
    client.read(request, call).await
}

fn find(status: &v1::HandoffStatus, step: HandoffStep) -> Option<&v1::HandoffStepStatus> {
    let name = step.to_string();
    status.steps.iter().find(|found| found.step == name)
}

/// `pending`, `running`, `done` or `failed`.
pub(super) fn state_of(status: &v1::HandoffStatus, step: HandoffStep) -> &str {
    find(status, step).map_or("pending", |found| found.state.as_str())
}

fn detail_of(status: &v1::HandoffStatus, step: HandoffStep) -> &str {
    let detail = find(status, step).and_then(|found| found.detail.as_deref());
    detail.unwrap_or_default()
}

/// Corrects the message of a report or a dry run that got no answer, because it cannot have changed
/// anything.
pub(super) fn unchanged(error: CliError) -> CliError {
    if error.kind != ExitKind::TimedOut {
        return error;
    }
    let cause = error.message.split(';').next().unwrap_or_default();
    CliError::new(error.kind, format!("{cause}; nothing was changed"))
}

/// One command's requests, which share an id and a deadline.
pub(super) struct Session<'a> {
    client: &'a Client,
    id: String,
    by: String,
    timeout: Duration,
    deadline: Deadline,
}

impl<'a> Session<'a> {
    pub(super) fn new(client: &'a Client, args: &StepArgs) -> Session<'a> {
        Session {
            client,
            id: format!("{:016x}", rand::random::<u64>()),
            by: requester(args.change.reason.as_deref()),
            timeout: args.timeout,
            deadline: Deadline::after(args.timeout),
        }
    }

    /// The time spent at a prompt does not count.
    pub(super) fn restart_timer(&mut self) {
        self.deadline = Deadline::after(self.timeout);
    }

    pub(super) fn change(&self, dry_run: bool) -> v1::HandoffChange {
        v1::HandoffChange {
            request_id: self.id.clone(),
            by: self.by.clone(),
            dry_run,
        }
    }

    /// Sends a change, and sends it again if its outcome is unknown or no member could propose it.
    /// A change that is already recorded has no second effect.
    pub(super) async fn send<S: Service, M: Clone, T>(
        &self,
        limit: Option<Duration>,
        message: M,
        call: impl AsyncFn(&mut S, tonic::Request<M>) -> Reply<T>,
    ) -> Result<T, CliError> {
        let attempt = async || self.client.change(limit, message.clone(), &call).await;
        let period = RETRY_FOR.min(self.timeout);
        resend(period, period, attempt).await.map_err(|mut error| {
            if error.kind == ExitKind::TimedOut {
                error.message += "; see `clusterctl handoff status`";
            }
            error
        })
    }

    pub(super) async fn begin(
        &self,
        step: HandoffStep,
        dry_run: bool,
    ) -> Result<v1::HandoffStatus, CliError> {
        let message = v1::BeginHandoffStepRequest {
            change: Some(self.change(dry_run)),
            step: step.to_string(),
        };
        let call = HandoffsClient::begin_handoff_step;
        self.send(None, message, call).await
    }

    /// Waits until the step that is recorded in `started` is done, and a promotion has admitted clients.
    pub(super) async fn wait(
        &self,
        step: HandoffStep,
        started: v1::HandoffStatus,
    ) -> Result<v1::HandoffStatus, CliError> {
        let done = self.wait_until_done(step, started).await?;
        if step == HandoffStep::Promotion {
            until_open(self.client, 0).await?;
        }
        Ok(done)
    }

    async fn wait_until_done(
        &self,
        step: HandoffStep,
        started: v1::HandoffStatus,
    ) -> Result<v1::HandoffStatus, CliError> {
        if is_done(step, &started, &started)? {
            return Ok(started);
        }
        let mut revision = started.revision;
        let poll = async || {
            let latest = status(self.client).await?;
            if latest.revision < revision {
                return Ok(Progress::Stale);
            }
            revision = latest.revision;
            if is_done(step, &started, &latest)? {
                return Ok(Progress::Done(latest));
            }
            Ok(Progress::Stage(match detail_of(&latest, step) {
                "" => format!("{step} is running"),
                detail => detail.to_owned(),
            }))
        };
        follow(self.deadline, poll, |last| {
            format!("the {step} has not ended ({last}); see `clusterctl handoff status`")
        })
        .await
    }
}

/// Whether `step` is done, or an error if it can no longer succeed.
fn is_done(
    step: HandoffStep,
    started: &v1::HandoffStatus,
    now: &v1::HandoffStatus,
) -> Result<bool, CliError> {
    let mut steps = HandoffStep::ALL.into_iter();
    let restart = steps.find(|it| it.restarts_on_failure() && state_of(now, *it) == "failed");
    let is_replaced = step.restarts_on_failure() && now.token != started.token;
    let text = match (state_of(now, step), restart) {
        _ if now.id.is_none() || now.id != started.id => "the handoff was cancelled".to_owned(),
        (_, Some(failed)) if step.restarts_on_failure() => format!(
            "the handoff restarted from the confirmation: {}; run `clusterctl handoff \
             report-timestamp` again",
            detail_of(now, failed)
        ),
        // The leader starts a promotion that was requested with the resolution.
        ("pending", _) if step == HandoffStep::Promotion && !is_replaced => return Ok(false),
        ("running", _) if !is_replaced => return Ok(false),
        ("done", _) if !is_replaced => return Ok(true),
        ("failed", _) => format!("{step}: {}", detail_of(now, step)),
        _ => {
            "the handoff continues with another report; see `clusterctl handoff status`".to_owned()
        }
    };
    Err(CliError::new(ExitKind::Failed, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handoff(token: Option<&str>, step: HandoffStep, state: &str) -> v1::HandoffStatus {
        v1::HandoffStatus {
            id: Some("id".to_owned()),
            token: token.map(str::to_owned),
            steps: vec![v1::HandoffStepStatus {
                step: step.to_string(),
                state: state.to_owned(),
                at_unix_ms: None,
                detail: Some("n2 is unreachable".to_owned()),
            }],
            ..v1::HandoffStatus::default()
        }
    }

    #[test]
    fn only_the_started_step_counts_as_done() {
        let step = HandoffStep::Resolution;
        let started = handoff(Some("a"), step, "running");
        let outcome = |now| is_done(step, &started, &now).map_err(|error| error.message);
        assert_eq!(outcome(started.clone()), Ok(false));
        assert_eq!(outcome(handoff(Some("a"), step, "done")), Ok(true));
        for (now, words) in [
            (handoff(Some("b"), step, "done"), "another report"),
            (handoff(None, HandoffStep::Promotion, "failed"), "restarted"),
            (v1::HandoffStatus::default(), "cancelled"),
        ] {
            let message = outcome(now).expect_err(words);
            assert!(message.contains(words), "{message}");
        }
    }
}
