//! Describes the steps of a handoff and what the operator does next.

use cluster_core::features::sites::leader::is_source_primary;
use cluster_core::features::sites::role_change::application_warnings;
use cluster_core::features::sites::state::{Handoff, HandoffStep, StepState};
use cluster_proto::v1;

use super::report::HandoffContext;

impl HandoffContext {
    /// The handoff as this member has applied it. Without one, every step is pending.
    pub(crate) fn status(&self) -> v1::HandoffStatus {
        let local = self.cluster.local_status();
        let handoff = local.state.current_handoff();
        let confirmation = handoff.and_then(|handoff| handoff.confirmation.as_ref());
        let mut verdicts = local.verdicts.iter();
        let waiting =
            verdicts.find(|line| line.code == "handoff" || line.code.starts_with("site-"));
        let describe = |step: HandoffStep| {
            let (state, at_unix_ms, detail) = match handoff.and_then(|it| it.steps.get(&step)) {
                None => ("pending", None, None),
                Some(StepState::Running { at_unix_ms, .. }) => {
                    let waiting = waiting.filter(|line| explains(&line.code, &line.text, step));
                    let detail = waiting.map(|line| line.text.clone());
                    ("running", Some(*at_unix_ms), detail)
                }
                Some(StepState::Done {
                    at_unix_ms, detail, ..
                }) => ("done", Some(*at_unix_ms), Some(detail.clone())),
                Some(StepState::Failed { at_unix_ms, cause }) => {
                    ("failed", Some(*at_unix_ms), Some(cause.clone()))
                }
            };
            v1::HandoffStepStatus {
                step: step.to_string(),
                state: state.to_owned(),
                at_unix_ms,
                detail,
            }
        };
        let is_passive = local.state.settings.standby_cluster.is_some();
        v1::HandoffStatus {
            revision: local.state.site.revision,
            id: handoff.map(|handoff| handoff.id.to_string()),
            by: handoff.map(|handoff| handoff.by.clone()),
            token: confirmation.map(ToString::to_string),
            last_commit_unix_ms: confirmation.and_then(|it| it.last_commit_unix_ms),
            steps: HandoffStep::ALL.into_iter().map(describe).collect(),
            next_command: next_command(handoff, is_passive),
            is_unprotected: handoff.is_some() && local.state.site.is_unprotected(),
            warnings: if is_passive {
                local.with_view(self.lease.now(), application_warnings)
            } else {
                Vec::new()
            },
            is_source_primary: local.with_view(self.lease.now(), is_source_primary),
        }
    }
}

/// Whether a verdict of the leader says why `step` is still running.
fn explains(code: &str, text: &str, step: HandoffStep) -> bool {
    match step {
        HandoffStep::Promotion => code != "handoff",
        _ => text.contains(&format!("{step}: ")),
    }
}

fn next_command(handoff: Option<&Handoff>, is_passive: bool) -> Option<String> {
    let step = match handoff {
        Some(handoff) => handoff.next_step()?,
        None if is_passive => HandoffStep::Confirmation,
        None => return None,
    };
    let confirmation = handoff.and_then(|handoff| handoff.confirmation.as_ref());
    let is_resolving = handoff.is_some_and(|it| it.is_running(HandoffStep::Resolution));
    Some(match confirmation.filter(|_| is_resolving) {
        Some(confirmation) => format!("clusterctl handoff reset-state {confirmation}"),
        None => step.command(),
    })
}

#[cfg(test)]
mod tests {
    use cluster_core::RequestId;

    use super::*;

    fn after(done: &[HandoffStep]) -> Option<String> {
        let state = StepState::Done {
            at_unix_ms: 0,
            detail: String::new(),
            test_restore: None,
        };
        let handoff = Handoff {
            id: RequestId("id".to_owned()),
            by: String::new(),
            at_unix_ms: 0,
            confirmation: None,
            is_frozen: false,
            promote_by: None,
            steps: done.iter().map(|step| (*step, state.clone())).collect(),
        };
        next_command(Some(&handoff), false)
    }

    #[test]
    fn the_next_command_starts_the_first_step_that_is_not_done() {
        let first = "clusterctl handoff report-timestamp --all-members";
        assert_eq!(next_command(None, true).as_deref(), Some(first));
        assert_eq!(next_command(None, false), None);
        let restarted = after(&[HandoffStep::Deprovisioning]);
        assert_eq!(restarted.as_deref(), Some(first));
        let promoted = after(&HandoffStep::ALL[..5]);
        assert_eq!(promoted.as_deref(), Some("clusterctl handoff migrate"));
        assert_eq!(after(&HandoffStep::ALL), None);
    }
}
