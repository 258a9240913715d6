//! Reduces the list of problems to one entry per cause.

use super::Situation;
use crate::base::finding::{Code, Finding, Property};

pub(super) fn is_lost_member(found: &Finding) -> bool {
    matches!(found.code, Code::Daemon | Code::Postgres)
}

pub(super) fn group(situation: &Situation, problems: &mut Vec<Finding>) {
    if situation.has_quorum {
        fold_into_lost_member(situation, problems);
    } else {
        fold_into_lost_quorum(problems);
    }
    fold_into_missing_primary(situation, problems);
    fold_into_lost_source(situation, problems);
    merge_members(problems);
}

/// Without the active site, the standby leader has no server to connect to.
fn fold_into_lost_source(situation: &Situation, problems: &mut Vec<Finding>) {
    let is_lost = problems.iter().any(|it| it.code == Code::ActiveSiteLost);
    let Some(leader) = situation.standby_leader.filter(|_| is_lost) else {
        return;
    };
    problems.retain(|problem| {
        let code = problem.code;
        let follows = [Code::Postgres, Code::LastAction].contains(&code);
        problem.member != leader || !(follows || code.has(Property::Connection))
    });
}

/// Without a quorum, the state of every unreachable member is unknown.
fn fold_into_lost_quorum(problems: &mut Vec<Finding>) {
    let Some(members) = fold(problems, Code::Quorum, |problem| {
        (problem.code == Code::Daemon).then(|| problem.member.clone())
    }) else {
        return;
    };
    append(problems, Code::Quorum, &format!("unreachable: {members}"));
}

/// A member that is down costs the cluster its redundancy.
fn fold_into_lost_member(situation: &Situation, problems: &mut Vec<Finding>) {
    let has = |code: &Code| problems.iter().any(|problem| problem.code == *code);
    let Some(cause) = [Code::Daemon, Code::Postgres].into_iter().find(has) else {
        return;
    };
    // Blocked commits are an outage, which keeps its own entry.
    let effects = fold(problems, cause, |problem| {
        let effect = match problem.code {
            Code::Quorum if cause == Code::Daemon => "no spare Raft voter",
            Code::SynchronousStandbys if !situation.commits_wait => "too few synchronous standbys",
            Code::Failover => "no automatic failover",
            _ => return None,
        };
        Some(effect.to_owned())
    });
    if let Some(effects) = effects {
        append(problems, cause, &format!("the cluster now has {effects}"));
    }
}

/// Without a primary, the standbys that are running have no server to connect to.
fn fold_into_missing_primary(situation: &Situation, problems: &mut Vec<Finding>) {
    let is_outage = |problem: &Finding| problem.code.has(Property::NoPrimary);
    if situation.has_quorum && !problems.iter().any(is_outage) {
        return;
    }
    problems.retain(|problem| match problem.code {
        Code::Postgres => !situation.running.contains(&problem.member.as_str()),
        code => !code.has(Property::Connection),
    });
}

/// Lists a problem once if several members report the same cause and remedy.
fn merge_members(problems: &mut Vec<Finding>) {
    let mut groups: Vec<(Finding, Vec<String>)> = Vec::new();
    for problem in problems.drain(..) {
        let is_same = |first: &Finding| {
            (&first.name, &first.cause) == (&problem.name, &problem.cause)
                && first.member != problem.member
        };
        match groups.iter_mut().find(|(first, _)| is_same(first)) {
            Some((_, others)) => others.push(problem.member),
            None => groups.push((problem, Vec::new())),
        }
    }
    for (mut problem, others) in groups {
        if !others.is_empty() {
            problem.summary = format!("{} (also {})", problem.summary, others.join(", "));
        }
        problems.push(problem);
    }
}

/// If there is a problem with the code `cause`, removes those that `describe` accepts and returns
/// their descriptions.
fn fold(
    problems: &mut Vec<Finding>,
    cause: Code,
    describe: impl Fn(&Finding) -> Option<String>,
) -> Option<String> {
    problems.iter().find(|problem| problem.code == cause)?;
    let descriptions: Vec<String> = problems.iter().filter_map(&describe).collect();
    problems.retain(|problem| describe(problem).is_none());
    (!descriptions.is_empty()).then(|| descriptions.join(", "))
}

fn append(problems: &mut [Finding], code: Code, text: &str) {
    if let Some(problem) = problems.iter_mut().find(|problem| problem.code == code) {
        problem.cause.message += &format!("; {text}");
    }
}
