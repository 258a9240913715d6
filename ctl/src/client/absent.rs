//! Finds the members that are down, so that a command can leave them out or refuse at once.

use std::time::Duration;

use cluster_proto::v1;

use crate::client::Client;
use crate::client::follow::Deadline;
use crate::client::quorum::best_member;
use crate::exit::{CliError, ExitKind};

/// The time for a report to arrive after an election, or after the start of a daemon.
pub const REPORT_GRACE: Duration = Duration::from_secs(2);

/// The members that are down. Without a quorum, the responding member cannot tell.
pub fn in_status(status: &v1::Status) -> Vec<String> {
    let unknown = status.members.iter().filter(|it| it.state == "unknown");
    let down = unknown.filter(|it| status.has_quorum() && !status.is_reachable(&it.name));
    down.map(|member| member.name.clone()).collect()
}

/// The members that are known to be down now. The command's own request reports any error.
pub async fn known(client: &Client) -> Vec<String> {
    let best = Box::pin(best_member(client)).await;
    best.map(|(_, status)| in_status(&status))
        .unwrap_or_default()
}

/// Those of `names` that are down for all of [`REPORT_GRACE`].
pub async fn among(client: &Client, names: &[String]) -> Vec<String> {
    let (deadline, mut names) = (Deadline::after(REPORT_GRACE), names.to_vec());
    while !names.is_empty() {
        let down = known(client).await;
        names.retain(|name| down.contains(name));
        if names.is_empty() || !deadline.pause().await {
            break;
        }
    }
    names
}

/// Refuses a command that needs all these members if one is down.
pub async fn require_up(client: &Client, names: &[String]) -> Result<(), CliError> {
    let down = among(client, names).await;
    if down.is_empty() {
        return Ok(());
    }
    let text = format!(
        "{}; this command needs clusterd to run there",
        describe(&down)
    );
    Err(CliError::new(ExitKind::Refused, text))
}

/// Tells the operator which members a command has left out, if any, and what follows for them.
pub fn warn(down: &[String], consequence: &str) {
    if !down.is_empty() {
        eprintln!("clusterctl: warning: {}; {consequence}", describe(down));
    }
}

/// A clause such as `db3 is unreachable`.
pub fn describe(down: &[String]) -> String {
    let verb = if down.len() == 1 { "is" } else { "are" };
    format!("{} {verb} unreachable", down.join(", "))
}
