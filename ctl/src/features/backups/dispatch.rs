//! Builds the recovery target of a restore or sandbox request, and finds a member that can use the
//! repository.

use std::time::Duration;

use cluster_proto::v1;
use cluster_proto::v1::repository_client::RepositoryClient;
use cluster_proto::v1::restore_target::Target;
use tonic::Request;

use crate::client::rpc::{Reply, Service, invoke};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::restore::args::RestoreTarget;
use crate::request::requester;

const SWITCH_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn target(args: &RestoreTarget) -> v1::RestoreTarget {
    let time = args.to.clone().map(Target::Time);
    let lsn = args.lsn.clone().map(Target::Lsn);
    let xid = args.xid.map(Target::Xid);
    let name = args.name.clone().map(Target::Name);
    let target = time.or(lsn).or(xid).or(name);
    v1::RestoreTarget {
        target: Some(target.unwrap_or(Target::Latest(args.latest))),
    }
}

/// Has the primary archive its latest commits now. If it cannot, a restore to a recent target waits
/// for `archive_timeout` instead.
pub(crate) async fn switch_wal(context: &Context, status: &v1::Status) {
    let call = async {
        let primary = status.members.iter().find(|member| member.is_primary())?;
        let channel = context.client.channel(&primary.addresses().peer).await;
        let by = requester(Some("for a restore"));
        let request = context.client.authorised(v1::SwitchWalRequest { by });
        let mut client = RepositoryClient::new(channel.ok()?);
        client.switch_wal(request.ok()?).await.ok()
    };
    let _ = tokio::time::timeout(SWITCH_TIMEOUT, Box::pin(call)).await;
}

/// Sends `message` to each eligible member until one accepts it. Standbys come first, to keep the
/// load off the primary.
pub(crate) async fn call_first_capable_member<S: Service, M: Clone, T>(
    context: &Context,
    wanted: Option<&str>,
    status: &v1::Status,
    timeout: Duration,
    message: M,
    call: impl AsyncFn(&mut S, Request<M>) -> Reply<T>,
) -> Result<T, CliError> {
    let is_wanted = |name: &str| wanted.is_none_or(|wanted| wanted == name);
    let mut members: Vec<_> = status.members.iter().collect();
    members.retain(|member| is_wanted(&member.name) && !member.is_witness());
    let down = crate::client::absent::in_status(status);
    members.sort_by_key(|member| {
        (
            down.contains(&member.name),
            member.is_primary(),
            member.state != "streaming",
        )
    });
    let mut refused: Vec<String> = Vec::new();
    for member in members {
        let channel = match context.client.channel(&member.addresses().peer).await {
            Ok(channel) => channel,
            Err(error) => {
                refused.push(format!(
                    "{} is unreachable ({})",
                    member.name, error.message
                ));
                continue;
            }
        };
        let request = context.client.authorised(message.clone())?;
        let response = invoke(&call, channel, request);
        match tokio::time::timeout(timeout, response).await {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            Ok(Err(status)) if status.code() != tonic::Code::FailedPrecondition => {
                return Err(CliError::from_status(&status));
            }
            Ok(Err(status)) => refused.push(status.message().to_owned()),
            Err(_) => refused.push(format!("{} did not respond in time", member.name)),
        }
    }
    refused.dedup();
    let reason = match refused.as_slice() {
        [] => "no matching member runs PostgreSQL".to_owned(),
        reason => reason.join("\n"),
    };
    Err(CliError::new(ExitKind::Refused, reason))
}
