//! `recover`: forms a new Raft group from the survivors of a permanently lost majority.

mod report;

use std::time::Duration;

use cluster_core::features::quorum_recovery::state::ARCHIVE_NOT_REPLAYED;
use cluster_core::{Cause, Lsn};
use cluster_proto::v1::{self, quorum_recovery_client::QuorumRecoveryClient};

use super::args::Recover;
use crate::client::follow::{Deadline, Progress, follow};
use crate::client::{self, Client};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::output::confirm;
use crate::request::requester;

/// Allows every survivor to read the WAL archive.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Shows the plan, or carries it out and waits for a primary.
///
/// # Errors
/// The recovery is refused or interrupted, or no primary opens in time.
pub async fn run(context: &Context, args: &Recover) -> Result<(), CliError> {
    if !args.dry_run {
        confirm::require_terminal(context.global.yes, "recover")?;
    }
    let client = &context.client;
    let answers = answering_members(client).await?;
    let is_lost = |status: &v1::Status| args.lost.contains(&status.answered_by);
    let Some((address, own)) = answers.iter().min_by_key(|(_, status)| is_lost(status)) else {
        let text = "no endpoint belongs to a cluster";
        return Err(CliError::new(ExitKind::Unreachable, text));
    };
    let plan = request(client, address, args, true).await?;
    // The survivors have probed the lost members, but this host may be able to reach more.
    let mut statuses = answers.iter().map(|(_, status)| status);
    let running = statuses.find(|status| is_lost(status) && status.cluster_id == own.cluster_id);
    if let Some(status) = running.filter(|_| !plan.is_resumed) {
        let text = format!(
            "named as lost but still answering: {}; fence each lost host first",
            status.answered_by
        );
        return Err(CliError::new(ExitKind::Refused, text));
    }
    if args.dry_run {
        return context.write(&report::render(&plan, None, context.paint));
    }
    if !context.global.yes {
        confirm::prompt(&format!(
            "{}If a majority of the lost hosts is still running, there will be two primaries.",
            report::describe(&plan, context.paint)
        ))?;
    }
    let mut plan = request(client, address, args, false).await?;
    eprintln!("Every survivor has stored the plan; waiting for the old leases to expire");
    let (leader, status) = wait_for_leader(client, address, &plan, args.timeout).await?;
    if let (Some(epoch), Some(archived)) = (&status.reign, plan.archived_lsn)
        && Cause::from_text(&epoch.reason) == Cause::QuorumRecovery
        && epoch.start_lsn < archived
        && status.standby_cluster.is_none()
    {
        plan.warnings.push(format!(
            "the archived WAL from {} to {} was not replayed; only a restore from the repository \
             can recover its commits",
            Lsn(epoch.start_lsn),
            Lsn(archived)
        ));
    }
    context.write(&report::render(&plan, Some(&leader), context.paint))
}

/// The address and status of every endpoint that belongs to a cluster.
async fn answering_members(client: &Client) -> Result<Vec<(String, v1::Status)>, CliError> {
    let query = |address: &String| {
        let (client, address) = (client.clone(), address.clone());
        tokio::spawn(async move { (client.status_of(&address).await, address) })
    };
    let tasks: Vec<_> = client.endpoints().iter().map(query).collect();
    let (mut answers, mut failures) = (Vec::new(), Vec::new());
    for task in tasks {
        match task.await.map_err(CliError::unexpected)? {
            (Ok(status), _) if status.cluster_id.is_empty() => {}
            (Ok(status), address) => answers.push((address, status)),
            (Err(error), _) if error.kind == ExitKind::Unreachable => failures.push(error.message),
            (Err(error), _) => return Err(error),
        }
    }
    if answers.is_empty() && !failures.is_empty() {
        return Err(client::no_member_responded(&failures));
    }
    Ok(answers)
}

async fn request(
    client: &Client,
    address: &str,
    args: &Recover,
    dry_run: bool,
) -> Result<v1::RecoverQuorumReply, CliError> {
    let message = client.authorised(v1::RecoverQuorumRequest {
        lost: args.lost.clone(),
        are_fenced: args.fenced,
        accept_archive_loss: args.accept_archive_loss,
        accept_wal_loss: args.accept_wal_loss,
        dry_run,
        by: requester(args.reason.as_deref()),
    })?;
    let mut service = QuorumRecoveryClient::new(client.channel(address).await?);
    match tokio::time::timeout(CALL_TIMEOUT, service.recover_quorum(message)).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) if status.code() == tonic::Code::Aborted => {
            Err(CliError::new(ExitKind::Failed, status.message()))
        }
        Ok(Err(status)) if !client::is_broken_connection(&status) => {
            Err(CliError::from_status(&status))
        }
        Ok(Err(_)) | Err(_) => {
            let text = format!("{address}: no response; repeat the command to resume");
            Err(CliError::new(ExitKind::TimedOut, text))
        }
    }
}

/// Returns the activated primary, or the standby leader, of the new generation.
async fn wait_for_leader(
    client: &Client,
    address: &str,
    plan: &v1::RecoverQuorumReply,
    timeout: Duration,
) -> Result<(String, v1::Status), CliError> {
    let poll = async || {
        // The member restarts, and until it has loaded its state it may not know the caller's token.
        let status = match client.status_of(address).await {
            Ok(status) => status,
            Err(error) => return Ok(Progress::Waiting(error.message)),
        };
        if status.generation < plan.generation {
            let text = format!("{} has not restarted yet", status.answered_by);
            return Ok(Progress::Waiting(text));
        }
        if let Some(leader) = open_leader(&status) {
            return Ok(Progress::Done((leader, status)));
        }
        let promoted = status
            .reign
            .as_ref()
            .is_some_and(|epoch| epoch.fork_lsn.is_some());
        if plan.blocks_writes && promoted && status.mode == "strict" {
            return Err(CliError::new(
                ExitKind::Failed,
                "the quorum is recovered, but writes block because mode strict requires \
                 more standbys; add members, or run `clusterctl settings set mode=sync`",
            ));
        }
        let mut texts = status.verdicts.iter().map(|verdict| &verdict.text);
        if let Some(cause) = texts.find(|text| text.contains(ARCHIVE_NOT_REPLAYED)) {
            let text = format!(
                "the quorum is recovered, but there is no primary ({cause}); see that \
                 member's log and restart its clusterd to try again, or accept the loss \
                 with `clusterctl failover --to NAME`"
            );
            return Err(CliError::new(ExitKind::Failed, text));
        }
        let mut survey = plan.survey.iter();
        if survey.any(|source| source.kind == "site" && source.state == "unknown")
            && status
                .verdicts
                .iter()
                .any(|it| it.code == "site-unconfirmed")
        {
            return Err(CliError::new(
                ExitKind::Failed,
                "the quorum is recovered, but the paired site is unreachable, and may have been \
                 promoted or have more WAL; restore the link, or verify that it was not promoted \
                 and run `clusterctl site confirm-active`",
            ));
        }
        let verdict = status.verdicts.first();
        Ok(verdict.map_or(Progress::Stale, |it| Progress::Waiting(it.text.clone())))
    };
    follow(Deadline::after(timeout), poll, |last| {
        format!(
            "the recovery continues, but there is no primary yet ({last}); see `clusterctl status`"
        )
    })
    .await
}

fn open_leader(status: &v1::Status) -> Option<String> {
    if status.is_stale() || status.raft_leader.is_empty() {
        return None;
    }
    if status.standby_cluster.is_some() {
        return status.standby_leader().map(|member| member.name.clone());
    }
    status.open_primary().map(str::to_owned)
}
