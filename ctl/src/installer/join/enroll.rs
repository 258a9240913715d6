//! The requests that a joining host makes with the token of the join string.

use std::time::Duration;

use cluster_proto::v1;
use cluster_proto::v1::enrollment_client::EnrollmentClient;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::member;
use crate::client::follow::resend;
use crate::client::{Admin, Client};
use crate::exit::{CliError, ExitKind};
use crate::host::{GRPC_PORT, Peer};
use crate::request::requester;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Another join can move the Raft leadership, which interrupts proposals for an election.
const ADD_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a member may take to apply a token that another one has just issued.
const TOKEN_DELAY: Duration = Duration::from_secs(2);

/// Repeats a request once if its token is refused, which changes nothing.
async fn with_new_token<T>(request: impl AsyncFn() -> Result<T, CliError>) -> Result<T, CliError> {
    match Box::pin(request()).await {
        Err(error) if error.kind == ExitKind::NotAllowed => {
            tokio::time::sleep(TOKEN_DELAY).await;
            Box::pin(request()).await.map_err(explain)
        }
        result => result,
    }
}

/// Rewords a refusal of the token, which the user knows only as part of the string.
fn explain(error: CliError) -> CliError {
    if error.kind != ExitKind::NotAllowed {
        return error;
    }
    let text = format!(
        "the join string was refused: {}; if it has expired or was revoked, run `clusterctl invite` on a member to get a new one",
        error.message
    );
    CliError::new(ExitKind::NotAllowed, text)
}

/// Returns the status of a member that has a quorum.
pub async fn status(client: &Client) -> Result<v1::Status, CliError> {
    let status = with_new_token(async || client.status().await).await?;
    if status.is_stale() || status.cluster.is_empty() {
        let text = format!(
            "{} has no quorum, so no host can join now",
            status.answered_by
        );
        return Err(CliError::new(ExitKind::Refused, text));
    }
    Ok(status)
}

/// The request for what a new member needs.
pub fn request(own: &Peer, dry_run: bool) -> v1::EnrollRequest {
    v1::EnrollRequest {
        member: own.name.clone(),
        is_witness: own.is_witness,
        by: requester(None),
        dry_run,
        ..v1::EnrollRequest::default()
    }
}

/// Fetches the secrets.
pub async fn fetch(
    client: &Client,
    message: v1::EnrollRequest,
) -> Result<v1::EnrollReply, CliError> {
    let call = EnrollmentClient::enroll;
    with_new_token(async || client.change(None, message.clone(), call).await).await
}

/// Like [`fetch`], and verifies that the cluster reaches this very host at its address.
pub async fn fetch_if_reachable(
    client: &Client,
    own: &Peer,
    mut message: v1::EnrollRequest,
) -> Result<v1::EnrollReply, CliError> {
    let peer = own.peer.as_str();
    // The daemon chooses its listen address in the same way.
    let any = if peer.starts_with('[') {
        "::"
    } else {
        "0.0.0.0"
    };
    let listener = TcpListener::bind((any, GRPC_PORT)).await.map_err(|error| {
        let text = format!("could not listen on port {GRPC_PORT}: {error}");
        CliError::new(ExitKind::Refused, text)
    })?;
    message.peer.clone_from(&own.peer);
    let reply = fetch(client, message).await?;
    let cause = if !reply.peer_problem.is_empty() {
        reply.peer_problem.as_str()
    } else if timeout(CONNECT_TIMEOUT, listener.accept()).await.is_err() {
        "another host answers there"
    } else {
        return Ok(reply);
    };
    let text = format!(
        "the cluster cannot reach this host at {peer}: {cause}; check --address and the firewall"
    );
    Err(CliError::new(ExitKind::Unreachable, text))
}

/// Checks that this host reaches the server that it will clone.
pub async fn check_primary(status: &v1::Status) -> Result<(), CliError> {
    let mut members = status.members.iter();
    let Some(primary) =
        members.find(|it| status.primary() == Some(&it.name) || it.is_standby_leader())
    else {
        return Ok(());
    };
    let address = primary.addresses().postgres.as_str();
    let cause = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => "connection timed out".to_owned(),
    };
    let text = format!(
        "this host cannot reach PostgreSQL on {} at {address}: {cause}; check the firewall",
        primary.name
    );
    Err(CliError::new(ExitKind::Unreachable, text))
}

/// Adds this host to the member list, unless it is listed. An error means that the host is already
/// set up, so it never has an exit code that stands for "nothing changed".
pub(super) async fn add(client: &Client, own: &Peer) -> Result<(), CliError> {
    let mut has_failed = false;
    let attempt = async || {
        add_once(client, own).await.map_err(|mut error| {
            // An attempt with an unknown outcome may have succeeded since the status was read.
            if error.kind == ExitKind::Refused && has_failed {
                error.kind = ExitKind::TimedOut;
            }
            has_failed = true;
            explain(error)
        })
    };
    let result = resend(ADD_TIMEOUT, ADD_TIMEOUT, attempt).await;
    result.map_err(|CliError { message, .. }| {
        let text = format!("this host is set up, but could not be added: {message}");
        CliError::new(ExitKind::Failed, text)
    })
}

async fn add_once(client: &Client, own: &Peer) -> Result<(), CliError> {
    let status = client.status().await?;
    if member::find_own(&status, own)?.is_some() {
        return Ok(());
    }
    let message = v1::AddMemberRequest {
        member: own.name.clone(),
        peer: own.peer.clone(),
        is_witness: own.is_witness,
        by: requester(Some("clusterctl join")),
        dry_run: false,
    };
    client.change(None, message, Admin::add_member).await?;
    Ok(())
}
