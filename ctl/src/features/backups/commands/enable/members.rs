//! Calls the database members one by one.

use std::time::Duration;

use cluster_proto::v1::{self, repository_client::RepositoryClient};
use tonic::{Response, Status};

use crate::client::follow::poll_interval;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};

/// Longer than an object store's retries.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The limits of the pause between two calls that the audit log records.
const MIN_AUDITED_PAUSE: Duration = Duration::from_millis(250);
const MAX_AUDITED_PAUSE: Duration = Duration::from_secs(2);

/// The database members, starting with the one that archives.
pub(super) fn databases(status: &v1::Status) -> Vec<&v1::MemberStatus> {
    let mut members: Vec<_> = status
        .members
        .iter()
        .filter(|member| !member.is_witness())
        .collect();
    members.sort_by_key(|member| !member.is_primary() && !member.is_standby_leader());
    members
}

pub(super) async fn prepare(
    context: &Context,
    member: &v1::MemberStatus,
    message: v1::PrepareRepositoryRequest,
) -> Result<v1::PrepareRepositoryReply, CliError> {
    let request = context.client.authorised(message)?;
    let channel = context.client.channel(&member.addresses().peer).await?;
    reply(
        member,
        RepositoryClient::new(channel).prepare_repository(request),
    )
    .await
}

pub(super) async fn confirm(
    context: &Context,
    member: &v1::MemberStatus,
    message: v1::ConfirmArchivingRequest,
) -> Result<v1::ConfirmArchivingReply, CliError> {
    let request = context.client.authorised(message)?;
    let channel = context.client.channel(&member.addresses().peer).await?;
    reply(
        member,
        RepositoryClient::new(channel).confirm_archiving(request),
    )
    .await
}

async fn reply<T>(
    member: &v1::MemberStatus,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, CliError> {
    let mut error = match tokio::time::timeout(CALL_TIMEOUT, Box::pin(call)).await {
        Ok(Ok(reply)) => return Ok(reply.into_inner()),
        Ok(Err(status)) => CliError::from_status(&status),
        Err(_) => CliError::new(
            ExitKind::Unreachable,
            "it or its repository does not respond",
        ),
    };
    error.message = format!("{}: {}", member.name, error.message);
    Err(error)
}

/// Repeats the call until the member reports no obstacle. Its daemon restarts meanwhile.
pub(super) async fn await_confirmation(
    context: &Context,
    member: &v1::MemberStatus,
    message: v1::ConfirmArchivingRequest,
    timeout: Duration,
) -> Result<Option<String>, CliError> {
    let began = tokio::time::Instant::now();
    loop {
        let obstacle = match confirm(context, member, message.clone()).await {
            Ok(reply) if reply.obstacle.is_none() => return Ok(reply.segment),
            Ok(reply) => format!("{}: {}", member.name, reply.obstacle()),
            Err(error) => error.message,
        };
        if began.elapsed() >= timeout {
            return Err(CliError::new(ExitKind::TimedOut, obstacle));
        }
        let pause = match message.dry_run {
            true => poll_interval(began.elapsed()),
            false => began.elapsed().clamp(MIN_AUDITED_PAUSE, MAX_AUDITED_PAUSE),
        };
        tokio::time::sleep(pause).await;
    }
}

/// What the members can do with a repository that they can all write.
#[derive(Default)]
pub(super) struct Access {
    pub can_read: bool,
    pub can_prune: bool,
    pub has_content: bool,
    pub is_transfer: bool,
}

/// Tests the repository from every member, and reports all that cannot use it.
pub(super) async fn test_access(
    context: &Context,
    members: &[&v1::MemberStatus],
    message: &v1::PrepareRepositoryRequest,
) -> Result<Access, CliError> {
    let test = |is_first, cleans_up| v1::PrepareRepositoryRequest {
        dry_run: true,
        is_first,
        cleans_up,
        ..message.clone()
    };
    let mut replies = Vec::new();
    for member in members {
        let is_first = replies.iter().all(Result::is_err);
        replies.push(prepare(context, member, test(is_first, false)).await);
    }
    let (mut access, mut problems) = (Access::default(), Vec::new());
    for (member, reply) in members.iter().zip(replies) {
        let can_delete = prepare(context, member, test(false, true)).await.is_ok();
        match reply {
            Ok(reply) => {
                access.can_read |= reply.can_read;
                access.can_prune |= reply.can_read && can_delete;
                access.has_content |= reply.has_content;
                access.is_transfer |= reply.is_transfer;
            }
            Err(error) => problems.push(error.message),
        }
    }
    if problems.is_empty() {
        return Ok(access);
    }
    Err(CliError::new(
        ExitKind::Refused,
        problems.join("\n") + "\nNothing was changed.",
    ))
}
