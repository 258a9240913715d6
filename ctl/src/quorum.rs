//! Chooses the member to ask. One that is cut off from the others still answers, with old data.

use std::cmp::Reverse;
use std::time::Duration;

use cluster_proto::v1;

use crate::client::{Client, nobody};
use crate::exit::{Kind, Stop};

/// Members report several times a second, so an older report suggests a broken link.
const RECENT: Duration = Duration::from_secs(1);

/// Whether the member that answered has been without a quorum for at least a lease.
pub fn is_stale(status: &v1::Status) -> bool {
    status.voters_total > 0 && !has_quorum(status)
}

fn has_quorum(status: &v1::Status) -> bool {
    status.voters_up > status.voters_total / 2
}

/// Whether no other member can have a better view.
fn is_current(status: &v1::Status) -> bool {
    let voters = status.members.iter().filter(|member| member.is_voter);
    let ages = voters.filter_map(|member| member.report_age_ms);
    let recent = ages.filter(|age| Duration::from_millis(*age) <= RECENT);
    has_quorum(status) && recent.count() > status.voters_total as usize / 2
}

/// The first endpoint with a current view, or else the one with the newest view, and its status.
/// All are asked at once, so that the timeouts of lost hosts do not add up.
///
/// # Errors
/// No member answered.
pub async fn best_member(client: &Client) -> Result<(String, v1::Status), Stop> {
    let ask = |address: &String| {
        let (client, address) = (client.clone(), address.clone());
        tokio::spawn(async move {
            client
                .status_of(&address)
                .await
                .map(|status| (address, status))
        })
    };
    let asked: Vec<_> = client.endpoints().iter().map(ask).collect();
    let (mut answers, mut tried) = (Vec::new(), Vec::new());
    for answer in asked {
        match answer.await.map_err(Stop::unexpected)? {
            Ok(answer) if is_current(&answer.1) => return Ok(answer),
            Ok(answer) => answers.push(answer),
            Err(stop) if stop.kind == Kind::Unreachable => tried.push(stop.text),
            Err(stop) if answers.is_empty() => return Err(stop),
            Err(_) => {}
        }
    }
    let best = answers
        .into_iter()
        .min_by_key(|(_, status)| Reverse((has_quorum(status), status.applied_index)));
    best.ok_or_else(|| nobody(&tried))
}
