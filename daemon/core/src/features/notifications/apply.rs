//! Records lasting problems and webhook delivery positions.

use std::collections::BTreeMap;

use super::commands::WebhooksCommand;
use crate::base::delivery::{MAX_OPEN_PROBLEMS, OpenProblem};
use crate::base::{MemberName, Rejected};
use crate::cluster::context::{Applied, EntryContext, changed, record_history};
use crate::cluster::state::ClusterState;
use crate::features::history::detail::Detail;
use crate::features::history::entry::EventKind;

pub(crate) fn apply(
    state: &mut ClusterState,
    at: EntryContext,
    command: &WebhooksCommand,
) -> Result<Applied, Rejected> {
    Ok(match command {
        WebhooksCommand::RecordPositions { positions } => record_positions(state, at, positions),
        WebhooksCommand::RecordProblems { started, ended } => {
            record_problems(state, at, started, ended)
        }
    })
}

fn record_problems(
    state: &mut ClusterState,
    at: EntryContext,
    started: &[OpenProblem],
    ended: &[OpenProblem],
) -> Applied {
    let before = state.security.webhooks.problems.clone();
    let mut open = before.clone();
    let is_same = |one: &OpenProblem, other: &OpenProblem| {
        (&one.code, &one.member) == (&other.code, &other.member)
    };
    let mut record = |kind, problem: &OpenProblem, text: String| {
        let member = problem.member.parse::<MemberName>().ok();
        let text = format!("{}: {text}", problem.code);
        record_history(state, at, kind, member.as_ref(), text)
            .with(Detail::Problem(problem.code.clone()));
    };
    for problem in open.extract_if(.., |it| ended.iter().any(|other| is_same(it, other))) {
        record(
            EventKind::ProblemEnded,
            &problem,
            format!("Resolved: {}", problem.summary),
        );
    }
    for problem in started {
        if open.len() < MAX_OPEN_PROBLEMS && !open.iter().any(|it| is_same(it, problem)) {
            let cause: String = problem
                .cause
                .iter()
                .flat_map(|cause| [": ", cause])
                .collect();
            record(
                EventKind::ProblemStarted,
                problem,
                format!("{}{cause}", problem.summary),
            );
            open.push(problem.clone());
        }
    }
    state.security.webhooks.problems = open;
    changed(state.security.webhooks.problems != before)
}

/// Adds no history entry, which would need delivery itself.
fn record_positions(
    state: &mut ClusterState,
    at: EntryContext,
    positions: &BTreeMap<String, u64>,
) -> Applied {
    let recorded = &mut state.security.webhooks.positions;
    let mut next = BTreeMap::new();
    for (name, position) in positions {
        // A late command must not move a position back, and none may skip future events.
        let before = recorded.get(name).copied().unwrap_or(0);
        next.insert(name.clone(), (*position).min(at.index).max(before));
    }
    let is_changed = *recorded != next;
    *recorded = next;
    changed(is_changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, u64)]) -> BTreeMap<String, u64> {
        let owned = pairs.iter().map(|(name, at)| ((*name).to_owned(), *at));
        owned.collect()
    }

    fn record(state: &mut ClusterState, pairs: &[(&str, u64)]) -> Applied {
        let at = EntryContext {
            index: 100,
            unix_ms: 0,
        };
        let positions = map(pairs);
        apply(state, at, &WebhooksCommand::RecordPositions { positions }).expect("accepted")
    }

    #[test]
    fn positions_only_advance_and_removed_webhooks_are_forgotten() {
        let mut state = ClusterState::default();
        assert_eq!(record(&mut state, &[("a", 7), ("b", 9)]), Applied::Changed);
        let late = record(&mut state, &[("a", 5), ("b", 9)]);
        assert_eq!(late, Applied::Unchanged);
        assert_eq!(record(&mut state, &[("a", 5000)]), Applied::Changed);
        assert_eq!(state.security.webhooks.positions, map(&[("a", 100)]));
        assert!(state.history.is_empty());
    }
}
