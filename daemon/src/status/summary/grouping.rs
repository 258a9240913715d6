//! Reduces the list of problems to one entry per cause. `clusterctl doctor` still lists every check.

use cluster_proto::v1;

use super::{has_quorum, sites};

/// Checks of a member that fail when it cannot connect to another member.
const CONNECTION_CHECKS: &[&str] = &["streaming", "replication-login", "rewind-login"];

pub(super) fn group(status: &v1::Status, problems: &mut Vec<v1::Problem>) {
    if has_quorum(status) {
        fold_into_lost_member(status, problems);
    } else {
        fold_into_lost_quorum(problems);
    }
    fold_into_missing_primary(status, problems);
    fold_into_lost_source(status, problems);
    merge_members(problems);
}

/// Without the active site, the standby leader has no server to connect to.
fn fold_into_lost_source(status: &v1::Status, problems: &mut Vec<v1::Problem>) {
    let is_lost = problems.iter().any(|it| it.code == "active-site-lost");
    let Some(leader) = status.standby_leader().filter(|_| is_lost) else {
        return;
    };
    problems.retain(|problem| {
        let code = problem.code.as_str();
        let follows = ["postgres", "last-action"].contains(&code);
        problem.member != leader.name || !(follows || CONNECTION_CHECKS.contains(&code))
    });
}

/// Without a quorum, the state of every unreachable member is unknown.
fn fold_into_lost_quorum(problems: &mut Vec<v1::Problem>) {
    let Some(members) = fold(problems, "quorum", |problem| {
        (problem.code == "daemon").then(|| problem.member.clone())
    }) else {
        return;
    };
    append(problems, "quorum", &format!("unreachable: {members}"));
}

/// A member that is down costs the cluster its redundancy.
fn fold_into_lost_member(status: &v1::Status, problems: &mut Vec<v1::Problem>) {
    let has = |code: &&str| problems.iter().any(|problem| problem.code == *code);
    let Some(cause) = ["daemon", "postgres"].into_iter().find(has) else {
        return;
    };
    // Blocked commits are an outage, which keeps its own entry.
    let commits_wait = status
        .confirming
        .as_ref()
        .is_some_and(|sync| sync.writes_wait);
    let effects = fold(problems, cause, |problem| {
        let effect = match problem.code.as_str() {
            "quorum" if cause == "daemon" => "no spare Raft voter",
            "synchronous-standbys" if !commits_wait => "too few synchronous standbys",
            "failover" => "no automatic failover",
            _ => return None,
        };
        Some(effect.to_owned())
    });
    if let Some(effects) = effects {
        append(problems, cause, &format!("the cluster now has {effects}"));
    }
}

/// Without a primary, the standbys that are running have no server to connect to.
fn fold_into_missing_primary(status: &v1::Status, problems: &mut Vec<v1::Problem>) {
    let is_outage = |problem: &v1::Problem| {
        matches!(&*problem.code, "primary" | "failover-blocked") || sites::is_wait(&problem.code)
    };
    if has_quorum(status) && !problems.iter().any(is_outage) {
        return;
    }
    let is_running = |name: &str| {
        let mut members = status.members.iter();
        members.any(|member| member.name == name && member.state == "running")
    };
    problems.retain(|problem| match problem.code.as_str() {
        "postgres" => !is_running(&problem.member),
        code => !CONNECTION_CHECKS.contains(&code),
    });
}

/// Lists a problem once if several members report the same cause and remedy.
fn merge_members(problems: &mut Vec<v1::Problem>) {
    let mut groups: Vec<(v1::Problem, Vec<String>)> = Vec::new();
    for problem in problems.drain(..) {
        let is_same = |first: &v1::Problem| {
            (&first.code, &first.cause, &first.remedy)
                == (&problem.code, &problem.cause, &problem.remedy)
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
    problems: &mut Vec<v1::Problem>,
    cause: &str,
    describe: impl Fn(&v1::Problem) -> Option<String>,
) -> Option<String> {
    problems.iter().find(|problem| problem.code == cause)?;
    let descriptions: Vec<String> = problems.iter().filter_map(&describe).collect();
    problems.retain(|problem| describe(problem).is_none());
    (!descriptions.is_empty()).then(|| descriptions.join(", "))
}

fn append(problems: &mut [v1::Problem], code: &str, text: &str) {
    if let Some(problem) = problems.iter_mut().find(|problem| problem.code == code) {
        problem.cause = format!("{}; {text}", problem.cause);
    }
}
