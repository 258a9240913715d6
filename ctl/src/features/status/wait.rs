//! `wait`: blocks until the cluster reaches a given state. Intended for scripts.

use std::cell::Cell;
use std::time::Duration;

use cluster_core::base::finding::Code;
use cluster_proto::v1;
use tokio::time::Instant;

use super::args::Wait;
use crate::client::follow::{Deadline, Progress, follow};
use crate::client::is_stopped;
use crate::client::quorum::best_member;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::output::{Report, text};

/// With less time left than this, the reports that are there decide.
const REPORT_TIME: Duration = Duration::from_secs(1);
/// What every condition waits for in a stopped cluster.
const START: &str = "`clusterctl start`, because the cluster is stopped";

/// Waits until all conditions hold, then prints the name of the primary.
///
/// # Errors
/// No member ever responds, a member refuses the read, or the time is up.
pub async fn run(context: &Context, wanted: &Wait) -> Result<(), CliError> {
    // This command changes nothing, so an error of the read itself keeps its exit code.
    let (mut was_answered, mut read_error) = (false, None);
    let (began, mut has_named_stop) = (Instant::now(), false);
    let poll = async || {
        let age = began.elapsed();
        let awaits_start = Cell::new(false);
        let result = check(context, |status| {
            awaits_start.set(needs_start(status, wanted));
            match unmet(status, wanted) {
                missing if missing.is_empty() && age + REPORT_TIME < wanted.timeout => {
                    outdated(status, wanted, age)
                }
                missing => missing,
            }
        })
        .await;
        if !has_named_stop && awaits_start.get() {
            eprintln!("Waiting for {START}.");
            has_named_stop = true;
        }
        was_answered |= result.is_ok();
        read_error = result.as_ref().err().cloned();
        result
    };
    let result = follow(Deadline::after(wanted.timeout), poll, still_waiting).await;
    let read_error = read_error.filter(|it| !was_answered || it.kind != ExitKind::Unreachable);
    let status = result.map_err(|error| read_error.unwrap_or(error))?;
    let problems = status.summary.iter().flat_map(|summary| &summary.problems);
    for problem in problems.filter(|_| wanted.healthy) {
        eprintln!(
            "clusterctl: warning: a problem remains: {} ({})",
            problem.summary, problem.cause
        );
    }
    write_primary(context, &status)
}

/// A member that stopped just before this command began still looks well in its last report.
fn outdated(status: &v1::Status, wanted: &Wait, age: Duration) -> Vec<String> {
    let members = status
        .members
        .iter()
        .filter(|it| wanted.healthy || wanted.streaming && !it.is_witness());
    let old = members.filter(|it| it.report_age_ms.map(Duration::from_millis) > Some(age));
    old.map(|it| format!("a new report from {}", it.name))
        .collect()
}

pub(crate) fn write_primary(context: &Context, status: &v1::Status) -> Result<(), CliError> {
    let primary = status.primary().unwrap_or("");
    context.write(&Report::single("primary", primary))
}

/// Polls the status after a change, until `unmet` returns nothing.
///
/// # Errors
/// The conditions are not met before the timeout. The error lists the unmet ones.
pub async fn until(
    context: &Context,
    timeout: Duration,
    unmet: impl Fn(&v1::Status) -> Vec<String>,
) -> Result<v1::Status, CliError> {
    let poll = async || check(context, &unmet).await;
    follow(Deadline::after(timeout), poll, still_waiting).await
}

async fn check(
    context: &Context,
    unmet: impl Fn(&v1::Status) -> Vec<String>,
) -> Result<Progress<v1::Status>, CliError> {
    // No warning about a stale view: that is normal while members start.
    let status = best_member(&context.client).await?.1;
    Ok(match unmet(&status).as_slice() {
        [] => Progress::Done(status),
        missing => Progress::Waiting(missing.join("; ")),
    })
}

fn still_waiting(missing: &str) -> String {
    format!("still waiting for: {missing}")
}

fn needs_start(status: &v1::Status, wanted: &Wait) -> bool {
    is_stopped(status)
        && (wanted.healthy || wanted.streaming || wanted.open || wanted.primary.is_some())
}

/// Returns a description of each unmet condition.
pub fn unmet(status: &v1::Status, wanted: &Wait) -> Vec<String> {
    let mut missing = Vec::new();
    if status.is_stale() {
        missing.push("a member that has a quorum".to_owned());
    }
    if needs_start(status, wanted) {
        missing.push(START.to_owned());
        return missing;
    }
    let primary = status.open_primary();
    if let Some(name) = &wanted.primary
        && primary != Some(name)
    {
        let current = primary.unwrap_or("none");
        missing.push(format!("{name} as primary (current primary: {current})"));
    }
    // A standby cluster has no primary; it is healthy when all members stream.
    let needs_primary = wanted.open || status.standby_cluster.is_none();
    if (wanted.healthy || wanted.streaming || wanted.open) && needs_primary && primary.is_none() {
        missing.push("a primary that accepts writes".to_owned());
    }
    let standbys = status
        .members
        .iter()
        .filter(|member| !member.is_primary() && !member.is_witness());
    if wanted.healthy || wanted.streaming {
        for member in standbys.filter(|member| !streams(member, status)) {
            missing.push(format!(
                "{} streaming from the current primary (state: {})",
                member.name, member.state
            ));
        }
    }
    if wanted.healthy {
        if status.voters_up < status.voters_total {
            missing.push(format!(
                "{} voters ({} reachable)",
                status.voters_total, status.voters_up
            ));
        }
        if status.raft_leader().is_none() {
            missing.push("a Raft leader".to_owned());
        }
        for member in status.members.iter().filter(|member| member.busy.is_some()) {
            missing.push(format!(
                "the operation in progress on {} to finish",
                member.name
            ));
        }
        if status.confirming().is_settling {
            missing.push("a stable set of synchronous standbys".to_owned());
        }
        for check in &status.checks {
            if check.result() == v1::CheckResult::Unknown && Code::of(&check.name).is_awaited() {
                missing.push(format!(
                    "a result of {} {}",
                    text::check_subject(check),
                    check.name
                ));
            }
        }
        let findings = status.site.iter().flat_map(|site| &site.findings);
        let unready = findings.filter(|found| Code::of(&found.code) == Code::SiteNotReady);
        missing.extend(unready.map(|found| format!("the passive site: {}", found.cause)));
        for check in status.failed_checks() {
            missing.push(format!(
                "a fix for {} {}",
                text::check_subject(check),
                text::check_summary(check)
            ));
        }
    }
    missing
}

/// Returns whether `member` streams in the current epoch, or need not. A standby cluster has no
/// epoch to compare.
fn streams(member: &v1::MemberStatus, status: &v1::Status) -> bool {
    let is_current =
        status.standby_cluster.is_some() || status.epoch_of(member) == Some(status.epoch);
    // The standby leader of a warm site is not meant to stream.
    let lag = status.site.as_ref().and_then(|site| site.lag.as_ref());
    let is_warm = lag.is_some_and(|lag| lag.at_most_ms.is_some());
    (member.is_replicating() && is_current)
        || (is_warm && member.is_standby_leader() && member.state == "in archive recovery")
}
