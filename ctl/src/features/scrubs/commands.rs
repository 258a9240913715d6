//! `scrub`: checks every member's data for corruption.

use cluster_proto::v1::{self, scrubs_client::ScrubsClient};
use serde_json::json;

use super::args::Scrub;
use crate::client::follow::{Deadline, Progress, follow};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::output::{Paint, Report};
use crate::request::requester;
use crate::units::{format_bytes, format_timestamp};

/// Starts a scrub, or shows the latest results.
///
/// # Errors
/// The request failed or timed out, or a member's result is not `clean`.
pub async fn run(context: &Context, args: &Scrub) -> Result<(), CliError> {
    let since_index = if args.status {
        0
    } else {
        start(context, args).await?
    };
    if args.no_wait {
        let text = "Scrub requested; follow it with `clusterctl scrub --status`";
        return context.write(&Report::single("text", text));
    }
    let members = results(context, args, since_index).await?;
    context.write(&render(&members, context.paint))?;
    let clean = members
        .iter()
        .filter(|member| member.result == "clean")
        .count();
    if clean == 0 || clean < members.len() {
        let text = format!("{clean} of {} members passed a scrub", members.len());
        return Err(CliError::new(ExitKind::NotReady, text));
    }
    Ok(())
}

async fn start(context: &Context, args: &Scrub) -> Result<u64, CliError> {
    let message = v1::StartScrubRequest {
        by: requester(args.reason.as_deref()),
    };
    let call = ScrubsClient::start_scrub;
    Ok(context.client.change(None, message, call).await?.index)
}

async fn results(
    context: &Context,
    args: &Scrub,
    since_index: u64,
) -> Result<Vec<v1::MemberScrub>, CliError> {
    let request = v1::ListScrubsRequest { since_index };
    let call = ScrubsClient::list_scrubs;
    let poll = async || -> Result<_, CliError> {
        let members = context.client.read(request, call).await?.members;
        Ok(match members.iter().find(|member| member.is_pending) {
            Some(pending) => Progress::Waiting(format!("waiting for {}", pending.member)),
            None => Progress::Done(members),
        })
    };
    let deadline = Deadline::after(args.timeout);
    // `--status` has started nothing, so it fails like any other read.
    if args.status
        && let Ok(first) = tokio::time::timeout(args.timeout, Box::pin(poll())).await
        && let Progress::Done(members) = first?
    {
        return Ok(members);
    }
    follow(deadline, poll, |last| {
        format!("the scrub is still running ({last}); see `clusterctl scrub --status`")
    })
    .await
}

fn render(members: &[v1::MemberScrub], paint: Paint) -> Report {
    let columns = [
        "Member", "Result", "Running", "Ended", "Read", "Pages", "amcheck", "Detail",
    ];
    let cells: Vec<_> = members.iter().map(cells).collect();
    Report::listing("Scrubs", &columns, cells, json!(members), paint)
}

fn cells(member: &v1::MemberScrub) -> Vec<String> {
    let running = if member.is_running { "yes" } else { "no" };
    let pages = if member.has_checksums {
        "checksums"
    } else {
        "headers only"
    };
    let last = member.ended_unix_ms.map(|ended| {
        let amcheck = format!(
            "{} of {} databases",
            member.amcheck_databases, member.databases
        );
        [
            format_timestamp(ended),
            format_bytes(member.bytes),
            pages.to_owned(),
            amcheck,
        ]
    });
    let mut cells = vec![
        member.member.clone(),
        member.result.clone(),
        running.to_owned(),
    ];
    cells.extend(last.unwrap_or_default());
    cells.push(member.detail.clone().unwrap_or_default());
    cells
}
