//! `wait`: until the cluster is as wanted. Scripts begin with it.

use std::time::Duration;

use tokio::time::Instant;

use super::Context;
use crate::args::Wait;
use crate::exit::{Kind, Stop};
use crate::output::Report;
use crate::quorum::best_member;
use crate::view::{MemberView, StatusView};

/// Between two looks.
const PAUSE: Duration = Duration::from_millis(250);

/// Looks until everything wanted is so, and prints the primary's name.
///
/// # Errors
/// As [`until`].
pub async fn run(context: &Context, wanted: &Wait) -> Result<(), Stop> {
    let status = until(context, wanted.timeout, |status| unmet(status, wanted)).await?;
    let primary = status.primary.as_deref().unwrap_or("");
    context.write(&Report::single("primary", primary))
}

/// Looks until nothing is missing; a cluster that does not answer for a moment is asked again.
///
/// # Errors
/// It was not so in time; what was missing is said.
pub async fn until(
    context: &Context,
    limit: Duration,
    unmet: impl Fn(&StatusView) -> Vec<String>,
) -> Result<StatusView, Stop> {
    let deadline = Instant::now() + limit;
    let mut missing = Vec::new();
    let mut last_stop = None;
    loop {
        // No warning about a stale view: that is normal while members start.
        match tokio::time::timeout_at(deadline, best_member(&context.client)).await {
            Ok(Ok((_, status))) => {
                let status = StatusView::from(&status);
                last_stop = None;
                missing = unmet(&status);
                if missing.is_empty() {
                    return Ok(status);
                }
            }
            Ok(Err(stop)) if stop.kind == Kind::Unreachable => last_stop = Some(stop),
            Ok(Err(stop)) => return Err(stop),
            Err(_) => {}
        }
        if Instant::now() + PAUSE >= deadline {
            return Err(match last_stop {
                Some(stop) if missing.is_empty() => stop,
                Some(stop) => Stop::new(Kind::TimedOut, stop.text),
                None => Stop::new(
                    Kind::TimedOut,
                    format!("still missing: {}", missing.join("; ")),
                ),
            });
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// What is not as wanted, each as a phrase.
pub fn unmet(status: &StatusView, wanted: &Wait) -> Vec<String> {
    let mut missing = Vec::new();
    if status.is_stale {
        missing.push("a member that has a quorum".to_owned());
    }
    let is_open = status
        .reign
        .as_ref()
        .is_some_and(|reign| reign.is_activated);
    let primary = status.primary.as_deref().filter(|_| is_open);
    if let Some(name) = &wanted.primary
        && primary != Some(name)
    {
        let now = primary.unwrap_or("nobody");
        missing.push(format!("{name} as primary (it is {now})"));
    }
    // All that a standby cluster can be: everybody streams.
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
                "{} streaming in epoch {} (it is {})",
                member.name, status.epoch, member.state
            ));
        }
    }
    if wanted.healthy {
        if status.voters_up < status.voters_total {
            missing.push(format!(
                "{} voters (heard: {})",
                status.voters_total, status.voters_up
            ));
        }
        if status.raft_leader.is_none() {
            missing.push("a Raft leader".to_owned());
        }
        for member in status.members.iter().filter(|member| member.busy.is_some()) {
            missing.push(format!("the end of long work on {}", member.name));
        }
        if status.confirming.is_settling {
            missing.push("a stable set of synchronous standbys".to_owned());
        }
        for check in status.failed_checks() {
            missing.push(format!("a fix for {} {}", check.subject(), check.summary()));
        }
    }
    missing
}

/// A standby cluster has no reign, so there is no epoch to be in.
fn streams(member: &MemberView, status: &StatusView) -> bool {
    let is_current = status.standby_cluster.is_some() || member.epoch == Some(status.epoch);
    member.state == "streaming" && is_current
}
