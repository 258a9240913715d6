//! `stop` and `start`: shut PostgreSQL down on every member, and bring it back.

use cluster_core::base::operation::OperationKind;
use cluster_core::features::endpoint::state::setting::Endpoint;
use cluster_core::features::planned_work::state::shutdown::Shutdown;
use cluster_proto::v1;
use cluster_proto::v1::planned_client::PlannedClient;
use cluster_proto::v1::poolers_client::PoolersClient;

use super::args::WholeCluster;
use crate::client::follow::{Deadline, Progress, follow};
use crate::client::quorum::best_member;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::status::wait;
use crate::output::{Report, confirm};
use crate::request::requester;

const PLAN: &str = "PostgreSQL is stopped on every member, the primary first. All sessions end, and \
    nothing starts again, even after a reboot, until `clusterctl start`.";

/// Runs `stop`.
///
/// # Errors
/// The operator declines, the request is refused or times out, or the check of the last WAL fails.
pub async fn stop(context: &Context, args: &WholeCluster) -> Result<(), CliError> {
    if args.change.dry_run {
        let plan = request_stop(context, args, true).await? + PLAN;
        return write(context, &format!("{plan}\nNothing was changed."));
    }
    if context.global.yes {
        eprint!("{}", request_stop(context, args, false).await?);
    } else {
        confirm::require_terminal(false, "stop")?;
        confirm::prompt(&(request_stop(context, args, true).await? + PLAN))?;
        request_stop(context, args, false).await?;
    }
    let poll = async || progress(&best_member(&context.client).await?.1);
    let text = follow(Deadline::after(args.timeout), poll, |stage| {
        format!("the stop has not finished ({stage}); see `clusterctl status`")
    })
    .await?;
    write(context, &text)
}

/// Returns the warnings, one on each line.
async fn request_stop(
    context: &Context,
    args: &WholeCluster,
    dry_run: bool,
) -> Result<String, CliError> {
    let message = v1::StopClusterRequest {
        by: requester(args.change.reason.as_deref()),
        dry_run,
    };
    let reply = context
        .client
        .change(None, message, PlannedClient::stop_cluster)
        .await?;
    let lines = reply.notes.iter().map(|it| format!("warning: {it}\n"));
    Ok(lines.collect::<Vec<_>>().concat())
}

fn open_stop(status: &v1::Status) -> Option<&v1::Operation> {
    let mut open = status.operations.iter().flat_map(|all| &all.open);
    open.find(|it| it.kind == OperationKind::Stop.as_str())
}

fn progress(status: &v1::Status) -> Result<Progress<String>, CliError> {
    let Some(open) = open_stop(status) else {
        let text = "it is not applied yet, or the cluster was started again";
        return Ok(Progress::Waiting(text.to_owned()));
    };
    match open.stage.as_str() {
        Shutdown::VERIFIED => Ok(Progress::Done(account(open))),
        Shutdown::UNVERIFIED => Err(CliError::new(
            ExitKind::Failed,
            format!(
                "the cluster is stopped, but its check failed; {}",
                open.next_step
            ),
        )),
        stage => Ok(Progress::Stage(stage.replace('-', " the "))),
    }
}

fn account(stop: &v1::Operation) -> String {
    // A standby cluster has no WAL of its own.
    let wal = if stop.members.is_empty() {
        String::new()
    } else {
        let members = stop.members.join(", ");
        format!(" The last WAL is on {members}, and none is waiting to be archived.")
    };
    format!(
        "The cluster is stopped.{wal}\nThe hosts can be shut down. Once a majority is up again, run \
         `clusterctl start`."
    )
}

/// Runs `start`.
///
/// # Errors
/// The request is refused or reaches no majority, or the primary or the endpoint is not ready at the timeout.
pub async fn start(context: &Context, args: &WholeCluster) -> Result<(), CliError> {
    let deadline = Deadline::after(args.timeout);
    let message = v1::StartClusterRequest {
        by: requester(args.change.reason.as_deref()),
        dry_run: args.change.dry_run,
    };
    if !args.change.dry_run {
        // The hosts may still be booting.
        eprintln!("Waiting for a majority of the members.");
        wait::until(context, deadline.remaining(), |status| {
            let lacks_quorum = status.is_stale() || status.raft_leader().is_none();
            Vec::from_iter(lacks_quorum.then(|| "a majority of the members".to_owned()))
        })
        .await
        .map_err(|mut error| {
            error.message += "; the cluster was not started";
            error
        })?;
    }
    context
        .client
        .change(None, message, PlannedClient::start_cluster)
        .await?;
    if args.change.dry_run {
        let text = "Would start the cluster, if it is stopped.\nNothing was changed.";
        return write(context, text);
    }
    let status = wait::until(context, deadline.remaining(), |status| {
        let serves = status.standby_cluster.is_some() || status.open_primary().is_some();
        let is_started = serves && open_stop(status).is_none();
        let awaited = "a primary that accepts writes (see `clusterctl status`)";
        Vec::from_iter((!is_started).then(|| awaited.to_owned()))
    })
    .await?;
    if status.standby_cluster.is_none() {
        await_endpoint(context, deadline).await?;
    }
    match status.primary() {
        Some(name) => write(
            context,
            &format!("The cluster is running; {name} is the primary."),
        ),
        None => write(context, "The standby cluster is starting."),
    }
}

async fn await_endpoint(context: &Context, deadline: Deadline) -> Result<(), CliError> {
    let poll = async || {
        let call = PoolersClient::get_endpoint;
        let status = Box::pin(context.client.read(v1::GetEndpointRequest {}, call)).await?;
        Ok(missing_part(&status).map_or(Progress::Done(()), Progress::Waiting))
    };
    let unfinished = |last: &str| {
        format!(
            "the cluster is running, but its endpoint is not ready ({last}); see `clusterctl endpoint status`"
        )
    };
    Box::pin(follow(deadline, poll, unfinished)).await
}

/// A pooler or a virtual IP address that clients cannot use yet.
fn missing_part(status: &v1::EndpointStatus) -> Option<String> {
    let endpoint: Endpoint = status.setting.as_ref()?.parse().ok()?;
    let reachable = || status.members.iter().filter(|it| it.state != "unreachable");
    if let Some(late) = reachable().find(|it| endpoint.has_pooler && !it.is_ready) {
        return Some(format!("the pooler on {} accepts no logins", late.member));
    }
    let is_held = |kind: &str| {
        reachable()
            .flat_map(|it| &it.addresses)
            .any(|it| it == kind)
    };
    let (_, vip) = endpoint.vips().find(|(kind, _)| !is_held(kind.as_str()))?;
    Some(format!("no member holds {vip}"))
}

fn write(context: &Context, text: &str) -> Result<(), CliError> {
    context.write(&Report::single("text", text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_waits_for_the_poolers_and_the_addresses() {
        let mut status = v1::EndpointStatus::default();
        assert_eq!(missing_part(&status), None);
        let mut endpoint = Endpoint::default();
        endpoint.set("vip", "10.0.0.9").expect("an address");
        status.setting = Some(endpoint.to_string());
        status.members.push(v1::EndpointMember::default());
        assert!(missing_part(&status).is_some_and(|it| it.contains("pooler")));
        status.members[0].is_ready = true;
        assert!(missing_part(&status).is_some_and(|it| it.contains("10.0.0.9")));
        status.members[0].addresses.push("pooler".to_owned());
        assert_eq!(missing_part(&status), None);
    }
}
