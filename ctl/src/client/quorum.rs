//! Chooses the member to query. A partitioned member still responds, but with stale data.

use std::cmp::Reverse;
use std::time::Duration;

use cluster_proto::v1;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::client::follow::{Deadline, Progress, follow};
use crate::client::{Client, no_member_responded};
use crate::exit::{CliError, ExitKind};

/// Members report several times a second, so an older report suggests a broken link.
const MAX_REPORT_AGE: Duration = Duration::from_secs(1);
/// The interval between reads while newer reports are awaited.
const REREAD_INTERVAL: Duration = Duration::from_millis(50);
/// How long an activated primary may take to admit clients. It covers a failover.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long an endpoint is awaited once a later one has shown that a member is silent. Otherwise the
/// order is kept, so that a read goes to the member that took the previous change.
const HEAD_START: Duration = Duration::from_millis(250);

fn has_silent_member(status: &v1::Status) -> bool {
    let mut ages = status.members.iter().map(|member| member.report_age_ms);
    ages.any(|age| age.is_none_or(|ms| Duration::from_millis(ms) > MAX_REPORT_AGE))
}

/// Returns whether the view is recent enough that no other member can have a better one.
fn is_current(status: &v1::Status) -> bool {
    let voters = status.members.iter().filter(|member| member.is_voter);
    let ages = voters.filter_map(|member| member.report_age_ms);
    let recent = ages.filter(|age| Duration::from_millis(*age) <= MAX_REPORT_AGE);
    status.has_quorum() && recent.count() > status.voters_total as usize / 2
}

/// Returns the first endpoint with a current view, or else the one with the newest view, and its
/// status. All endpoints are queried concurrently, so that the timeouts of unreachable hosts do not
/// add up.
///
/// # Errors
/// No member responds.
pub async fn best_member(client: &Client) -> Result<(String, v1::Status), CliError> {
    let (found, mut alternative) = watch::channel(false);
    let query = |address: &String| {
        let (client, address, found) = (client.clone(), address.clone(), found.clone());
        tokio::spawn(async move {
            let status = client.status_of(&address).await?;
            if is_current(&status) && has_silent_member(&status) {
                found.send_replace(true);
            }
            Ok::<_, CliError>((address, status))
        })
    };
    let tasks: Vec<_> = client.endpoints().iter().map(query).collect();
    let (mut responses, mut failures) = (Vec::new(), Vec::new());
    for response in tasks {
        let is_overtaken = async {
            let _ = alternative.wait_for(|exists| *exists).await;
            sleep(HEAD_START).await;
        };
        let response = tokio::select! {
            biased;
            response = response => response,
            () = Box::pin(is_overtaken) => continue,
        };
        match response.map_err(CliError::unexpected)? {
            Ok(response) if is_current(&response.1) => return Ok(response),
            Ok(response) => responses.push(response),
            Err(error) if error.kind == ExitKind::Unreachable => failures.push(error.message),
            Err(error) if responses.is_empty() => return Err(error),
            Err(_) => {}
        }
    }
    let best = responses
        .into_iter()
        .min_by_key(|(_, status)| Reverse((status.has_quorum(), status.applied_index)));
    best.ok_or_else(|| no_member_responded(&failures))
}

/// Waits until a primary of `epoch` or a later one admits clients. Operations are recorded as done
/// when they have activated it, which is earlier. A standby cluster has no primary to wait for.
///
/// # Errors
/// It does not do so in time.
pub async fn until_open(client: &Client, epoch: u64) -> Result<(), CliError> {
    let poll = async || {
        let status = best_member(client).await?.1;
        let is_open = status.open_primary().is_some() || status.standby_cluster.is_some();
        Ok(if is_open && status.epoch >= epoch {
            Progress::Done(())
        } else {
            Progress::Waiting("no primary accepts writes yet".to_owned())
        })
    };
    let unfinished =
        |last: &str| format!("the change is made, but {last}; see `clusterctl status`");
    Box::pin(follow(Deadline::after(OPEN_TIMEOUT), poll, unfinished)).await
}

/// Reads the status again while it shows an outage that rests on reports from before `began`.
///
/// Reports reach a member through the Raft leader, so it can show an outage for a moment after a new
/// primary has committed. Overdue reports are not awaited, which limits the wait to [`MAX_REPORT_AGE`].
pub async fn confirm_outage(
    client: &Client,
    address: &str,
    mut status: v1::Status,
    began: Instant,
) -> v1::Status {
    let predates = |status: &v1::Status, read_after: Duration| {
        let ages = status.members.iter().filter_map(|it| it.report_age_ms);
        ages.map(Duration::from_millis)
            .any(|age| read_after < age && age <= MAX_REPORT_AGE)
    };
    let mut read_after = Duration::ZERO;
    while status.is_unavailable() && predates(&status, read_after) {
        sleep(REREAD_INTERVAL).await;
        read_after = began.elapsed();
        match client.status_of(address).await {
            Ok(newer) => status = newer,
            Err(_) => break,
        }
    }
    status
}
