//! Starts and cancels the steps of a handoff. Starting a step again has no effect unless it failed.

use cluster_core::base::timestamp::timestamp_iso;
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::state::{Confirmation, HandoffStep, StepState};
use cluster_core::{Applied, ClusterState, Command};
use cluster_host::time;
use jiff::Timestamp;

use super::report::{HandoffContext, HandoffReport, ReportRequest};
use crate::api::error::OpError;
use crate::api::handle::request_id;
use crate::peer::messages::ProposeError;
use crate::sys::limits;

/// The options of every change.
#[derive(Clone, Debug, Default)]
pub(crate) struct Change {
    /// Becomes the id of a new handoff; generated if empty.
    pub id: String,
    pub by: String,
    pub dry_run: bool,
}

fn step_state(state: &ClusterState, step: HandoffStep) -> Option<&StepState> {
    state.site.handoff.as_ref()?.steps.get(&step)
}

fn is_promotion_requested(state: &ClusterState) -> bool {
    state
        .current_handoff()
        .is_some_and(|handoff| handoff.promote_by.is_some())
}

impl HandoffContext {
    /// Accepts the report with this token, unless it is out of date, and starts the resolution.
    pub(crate) async fn resolve(&self, token: &str, change: &Change) -> Result<(), OpError> {
        let confirmation = token.trim().parse::<Confirmation>();
        let confirmation = confirmation.map_err(|error| OpError::invalid(error.to_string()))?;
        if self.cluster.local_status().state.site.confirmation() != Some(&confirmation) {
            self.require_reachable(&confirmation).await?;
        }
        self.start_resolution(confirmation, false, change).await
    }

    /// Starts or retries a step that needs no report.
    pub(crate) async fn begin(&self, step: HandoffStep, change: &Change) -> Result<(), OpError> {
        if step == HandoffStep::Promotion
            && let Some(cause) = restart_cause(&self.cluster.local_status().state)
        {
            return Err(OpError::Refused(format!(
                "the handoff restarted from the confirmation: {cause}; run `clusterctl handoff \
                 report-timestamp` again"
            )));
        }
        let command = SiteCommand::BeginStep {
            id: request_id(&change.id)?,
            step,
            by: change.by.clone(),
        };
        self.record(command, Some(step), change.dry_run).await
    }

    /// Abandons a handoff that has not promoted a primary.
    pub(crate) async fn cancel(&self, change: &Change) -> Result<(), OpError> {
        let by = change.by.clone();
        self.record(SiteCommand::CancelHandoff { by }, None, change.dry_run)
            .await
    }

    /// Confirms the current state and starts the resolution; the leader then starts the promotion.
    /// Returns no report if the request was accepted before.
    pub(crate) async fn hand_off_database(
        &self,
        request: &ReportRequest,
        oldest_acceptable: Option<&str>,
        change: &Change,
    ) -> Result<Option<HandoffReport>, OpError> {
        let oldest = oldest_acceptable.map(time::parse).transpose();
        let oldest = oldest.map_err(|error| OpError::invalid(error.to_string()))?;
        let local = self.cluster.local_status();
        if local
            .state
            .current_handoff()
            .is_some_and(|handoff| handoff.id.0 == change.id)
        {
            return Ok(None);
        }
        let report = self.report(request).await?;
        let confirmation = report.survival.confirmation.clone();
        let time = confirmation.last_commit_unix_ms;
        if let Some(reason) = objection(time, oldest, report.archive.error()) {
            return Err(OpError::Refused(reason));
        }
        if let Some(objection) = report.survey.objection().filter(|_| oldest.is_none()) {
            return Err(OpError::Refused(format!(
                "{objection}; or state the acceptable loss with --oldest-acceptable"
            )));
        }
        self.start_resolution(confirmation, true, change).await?;
        Ok(Some(report))
    }

    async fn start_resolution(
        &self,
        confirmation: Confirmation,
        promotes: bool,
        change: &Change,
    ) -> Result<(), OpError> {
        let command = SiteCommand::Resolve {
            id: request_id(&change.id)?,
            confirmation,
            promotes,
            by: change.by.clone(),
        };
        self.record(command, Some(HandoffStep::Resolution), change.dry_run)
            .await
    }

    /// Proposes a command that changes `step`, or ends the handoff. Returns once this member has
    /// applied it, so that its status does not show an earlier attempt.
    async fn record(
        &self,
        command: SiteCommand,
        step: Option<HandoffStep>,
        dry_run: bool,
    ) -> Result<(), OpError> {
        let command = Command::Site(Box::new(command));
        let mut updates = self.cluster.subscribe();
        let before = self.cluster.local_status();
        let expected = self.cluster.dry_run(command.clone());
        self.cluster.change(command, dry_run).await?;
        if dry_run || matches!(expected, Ok(Applied::Unchanged)) {
            return Ok(());
        }
        let applied = updates.wait_for(|now| match step {
            Some(step) => {
                step_state(&now.state, step) != step_state(&before.state, step)
                    || is_promotion_requested(&now.state) && !is_promotion_requested(&before.state)
            }
            None => now.state.site.handoff.is_none(),
        });
        match tokio::time::timeout(limits::APPLY, applied).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown.into()),
        }
    }
}

/// Why the handoff has restarted from the confirmation, if it has.
fn restart_cause(state: &ClusterState) -> Option<String> {
    let mut steps = state.current_handoff()?.steps.iter();
    steps.find_map(|(step, state)| match state {
        StepState::Failed { cause, .. } if step.restarts_on_failure() => Some(cause.clone()),
        _ => None,
    })
}

/// Why a state may not be accepted without an operator who has read the report.
fn objection(
    last_commit_unix_ms: Option<u64>,
    oldest: Option<Timestamp>,
    archive_error: Option<&str>,
) -> Option<String> {
    let Some(oldest) = oldest else {
        return archive_error.map(|error| {
            format!(
                "the upstream archive may have more WAL, but cannot be used ({error}); repair it, \
                 or state the acceptable loss with --oldest-acceptable"
            )
        });
    };
    let Some(time) = last_commit_unix_ms else {
        return Some(
            "the time of the last surviving commit is unknown (see `clusterctl handoff \
             report-timestamp`)"
                .to_owned(),
        );
    };
    (i128::from(time) * 1_000_000 < oldest.as_nanosecond()).then(|| {
        let time = timestamp_iso(time);
        format!("the last surviving commit, at {time}, is older than {oldest}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_or_undated_state_is_refused() {
        let oldest = Timestamp::from_millisecond(5000).ok();
        assert_eq!(objection(Some(5000), oldest, None), None);
        assert!(objection(Some(4999), oldest, None).is_some());
        assert!(objection(None, oldest, None).is_some());
        assert_eq!(objection(None, None, None), None);
    }

    #[test]
    fn an_unreadable_archive_is_ignored_only_within_a_stated_loss() {
        let oldest = Timestamp::from_millisecond(5000).ok();
        assert!(objection(Some(6000), None, Some("denied")).is_some());
        assert_eq!(objection(Some(6000), oldest, Some("denied")), None);
    }
}
