//! Explains the state of one member: whether it can be promoted, whether it is a synchronous
//! standby, and what it is waiting for.
//!
//! The facts come from the `GetStatus` reply, and so from the same code that makes the decisions.

use cluster_proto::v1;
use cluster_proto::v1::explanation::Line;

/// Reason code for a member without a recent report.
const UNREACHABLE_CODE: &str = "not-heard";

/// Returns the role name that `clusterctl` prints.
pub fn role_name(role: v1::Role) -> &'static str {
    match role {
        v1::Role::Unspecified => "unknown",
        v1::Role::Primary => "primary",
        v1::Role::Standby => "standby",
        v1::Role::SyncStandby => "sync standby",
        v1::Role::QuorumStandby => "quorum standby",
        v1::Role::StandbyLeader => "standby leader",
        v1::Role::Witness => "witness",
    }
}

fn line(code: &str, text: impl Into<String>) -> Line {
    Line {
        code: code.to_owned(),
        text: text.into(),
    }
}

/// Returns the explanation for a member, most important line first.
pub fn member(status: &v1::Status, member_status: &v1::MemberStatus) -> Vec<Line> {
    let mut lines: Vec<Line> = unreachable(status, member_status).into_iter().collect();
    if member_status.role() == v1::Role::Witness {
        lines.push(line(
            "witness",
            "is a witness: it votes but runs no PostgreSQL",
        ));
        return lines;
    }
    let holds = status.reign.as_ref().is_some_and(|epoch_state| {
        epoch_state.holder == member_status.name && epoch_state.phase == "granted"
    });
    if holds {
        lines.extend(holder(status, member_status));
    } else {
        lines.push(promotable(status, member_status));
        lines.push(sync_standby(status, member_status));
    }
    lines.extend(pending_operations(status, member_status));
    // The last decision of an unreachable member is stale.
    if lines
        .first()
        .is_none_or(|line| line.code != UNREACHABLE_CODE)
        && !member_status.verdict.is_empty()
    {
        lines.push(line(
            "does",
            format!("last local decision: {}", member_status.verdict),
        ));
    }
    lines.extend(callbacks(status, member_status));
    lines
}

/// The failed checks of a member. Not part of [`member`], which the public page shows: the messages
/// contain paths and server errors.
pub fn failed_checks(status: &v1::Status, member: &str) -> Vec<Line> {
    let all = status.checks.iter();
    all.filter(|check| check.member == member && check.result() == v1::CheckResult::Failed)
        .map(|check| {
            let text = format!(
                "{}: {}. Next step: {}",
                check.name, check.message, check.remedy
            );
            line("check-failed", text)
        })
        .collect()
}

/// What would stop working if a standby were promoted, for all of them or one. Not public either.
pub fn limitations(status: &v1::Status, member: Option<&str>) -> Vec<Line> {
    let all = status
        .candidates
        .iter()
        .filter(|candidate| member.is_none_or(|name| name == candidate.member));
    all.flat_map(|candidate| {
        candidate.limitations.iter().map(|text| {
            line(
                "limitation",
                format!("with {} as the primary: {text}", candidate.member),
            )
        })
    })
    .collect()
}

fn unreachable(status: &v1::Status, member_status: &v1::MemberStatus) -> Option<Line> {
    match member_status.report_age_ms {
        None => Some(line(
            UNREACHABLE_CODE,
            format!(
                "{} has never been seen by {}",
                member_status.name, status.answered_by
            ),
        )),
        Some(age) if !status.is_reachable(&member_status.name) => Some(line(
            UNREACHABLE_CODE,
            format!(
                "is unreachable, last seen {}.{} s ago; the following may be stale",
                age / 1000,
                age % 1000 / 100
            ),
        )),
        Some(_) => None,
    }
}

/// Explains whether the holder of the current epoch accepts writes, and if not, why.
fn holder(status: &v1::Status, member_status: &v1::MemberStatus) -> Vec<Line> {
    let is_activated = status
        .reign
        .as_ref()
        .is_some_and(|epoch_state| epoch_state.is_activated);
    let mut lines = vec![match (status.primary == member_status.name, is_activated) {
        (true, _) => line("is-primary", "is the primary"),
        (false, false) => line(
            "not-open",
            "was chosen as the primary but accepts no clients yet",
        ),
        (false, true) => line(
            "not-serving",
            format!(
                "was chosen as the primary but does not accept writes: PostgreSQL state is {}",
                member_status.state
            ),
        ),
    }];
    if status
        .confirming
        .as_ref()
        .is_some_and(|sync_status| sync_status.writes_wait)
    {
        lines.push(line(
            "writes-wait",
            "commits are waiting for synchronous standbys",
        ));
    }
    lines
}

fn promotable(status: &v1::Status, member_status: &v1::MemberStatus) -> Line {
    let eligible: Vec<&v1::Candidate> = status
        .candidates
        .iter()
        .filter(|candidate| candidate.is_eligible)
        .collect();
    let rank = eligible
        .iter()
        .position(|other| other.member == member_status.name);
    if let Some(rank) = rank {
        let text = match rank {
            0 => "is the first failover candidate".to_owned(),
            rank => {
                let before: Vec<&str> = eligible[..rank]
                    .iter()
                    .map(|other| other.member.as_str())
                    .collect();
                format!("is a failover candidate, after {}", before.join(", "))
            }
        };
        return line("candidate", text);
    }
    let ineligible = status
        .candidates
        .iter()
        .find(|other| other.member == member_status.name);
    let reasons = match ineligible.map(|other| &other.reasons[..]) {
        Some(reasons) if !reasons.is_empty() => reasons.join("; "),
        Some(_) | None => "the state of its data directory is unknown".to_owned(),
    };
    line(
        "no-candidate",
        format!("is not a failover candidate: {reasons}"),
    )
}

fn sync_standby(status: &v1::Status, member_status: &v1::MemberStatus) -> Line {
    if member_status.confirms {
        return line("confirms", "is a synchronous standby");
    }
    let reason = match (
        status.mode.as_str(),
        member_status.why_not_confirming.as_str(),
    ) {
        ("async", "") => "the replication mode is async",
        (_, "") => "it is not in any synchronous quorum",
        (_, reason) => reason,
    };
    line(
        "does-not-confirm",
        format!("is not a synchronous standby: {reason}"),
    )
}

/// Lists the operations that are running or pending on the member.
fn pending_operations(status: &v1::Status, member_status: &v1::MemberStatus) -> Vec<Line> {
    let mut lines = Vec::new();
    if let Some(busy) = &member_status.busy {
        let done = match (busy.done_bytes, busy.total_bytes) {
            (Some(done), Some(total)) => format!(", {done} of {total} bytes"),
            (Some(done), None) => format!(", {done} bytes"),
            (None, _) => String::new(),
        };
        let seconds = busy.for_ms / 1000;
        lines.push(line(
            "busy",
            format!("has been running {} for {seconds} s{done}", busy.with),
        ));
    }
    // Parameter names only, because the web UI is unauthenticated.
    if !member_status.pending.is_empty() {
        let names: Vec<&str> = member_status
            .pending
            .iter()
            .map(|parameter| parameter.name.as_str())
            .collect();
        lines.push(line(
            "pending-restart",
            format!("has a pending restart: {}", names.join(", ")),
        ));
    }
    if !member_status.parameters_refused.is_empty() {
        lines.push(line(
            "parameters-refused",
            "PostgreSQL could not start with the configured parameters and is running with \
             the previous ones",
        ));
    }
    if member_status.is_joining {
        lines.push(line(
            "joining",
            "is expected to rejoin with a new id and an empty Raft store",
        ));
    }
    let scheduled = status
        .schedules
        .iter()
        .filter(|schedule| match &schedule.work {
            Some(v1::schedule::Work::Switchover(planned)) => {
                planned.to == member_status.name || planned.from == member_status.name
            }
            Some(v1::schedule::Work::Restart(restart)) => restart.member == member_status.name,
            None => false,
        });
    for schedule in scheduled {
        let v1::Schedule { text, due, by, .. } = schedule;
        lines.push(line("scheduled", format!("{text} at {due}, by {by}")));
    }
    let concerns = |request: &&v1::Request| {
        let step = request.step();
        let is_open = step != v1::RequestStep::Done && step != v1::RequestStep::Failed;
        is_open
            && (request.to == member_status.name
                || request_target(request) == Some(member_status.name.as_str()))
    };
    for request in status.requests.iter().filter(concerns) {
        lines.push(line(
            "request",
            format!("request {} by {} is in progress", request.id, request.by),
        ));
    }
    lines
}

/// Lists failed callbacks, which are known only to the member that ran them.
fn callbacks(status: &v1::Status, member_status: &v1::MemberStatus) -> Vec<Line> {
    let own = status
        .verdicts
        .iter()
        .filter(|_| status.answered_by == member_status.name);
    let failed = own.filter(|verdict| verdict.code == "callback-failed");
    let lines = failed.map(|verdict| {
        line(
            "callback-failed",
            format!("{} {}", verdict.rule, verdict.text),
        )
    });
    lines.collect()
}

/// Returns the member that a request targets.
fn request_target(request: &v1::Request) -> Option<&str> {
    use v1::request_kind::Kind;
    match request.kind.as_ref()?.kind.as_ref()? {
        Kind::Switchover(to) => Some(&to.to),
        Kind::Failover(to) => Some(&to.to),
        Kind::Restart(on) | Kind::Reload(on) => Some(&on.member),
        Kind::Reinit(reinit) => Some(&reinit.member),
        Kind::RestartPending(_) => None,
    }
}
