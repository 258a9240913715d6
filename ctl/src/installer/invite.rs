//! `invite`: creates a join string.

use std::time::Duration;

use cluster_core::features::security::state::access::{JOIN_TOKEN_PREFIX, Role, is_join_token};
use cluster_host::clock::millis;
use cluster_proto::v1;
use cluster_proto::v1::access_client::AccessClient;
use cluster_proto::v1::enrollment_client::EnrollmentClient;

use super::args::join::Invite;
use super::join_string::{Fingerprint, JoinString, Purpose, fingerprints};
use crate::client::Client;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::output::Report;
use crate::request::requester;
use crate::units::format_duration;

/// The lifetime of the string that `init` prints.
pub const DEFAULT_LIFETIME: Duration = Duration::from_secs(3600);
/// The token has the admin role, and `doctor` does not report it.
const MAX_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// More endpoints would only make the string longer.
const MAX_ENDPOINTS: usize = 3;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `invite`.
///
/// # Errors
/// See [`create`].
pub async fn run(context: &Context, args: &Invite) -> Result<(), CliError> {
    let (purpose, hosts) = if args.site {
        check_can_be_followed(&context.status().await?)?;
        (Purpose::Site, "the first host of the new site")
    } else {
        (Purpose::Member, "each new host")
    };
    let join_string = create(&context.client, args.expires_in, purpose).await?;
    eprintln!(
        "Run `{}` on {hosts} within {}, and paste this string. Keep it secret: it gives full access to the \
         cluster.",
        purpose.command(),
        format_duration(millis(args.expires_in))
    );
    context.write(&Report::single("join_string", &join_string))
}

/// Refuses a cluster that cannot get a passive site.
pub(super) fn check_can_be_followed(status: &v1::Status) -> Result<(), CliError> {
    let name = &status.cluster;
    let text = if status.standby_cluster.is_some() {
        format!("{name} is a passive site; only an active site can be followed")
    } else if let Some(other) = paired_site(status) {
        format!(
            "{name} is already paired with {}; to add a host to that site, run `clusterctl invite` \
             there, and to replace the site, first run `clusterctl site unpair` on {name}",
            other.cluster
        )
    } else {
        return Ok(());
    };
    Err(CliError::new(ExitKind::Refused, text))
}

pub(super) fn paired_site(status: &v1::Status) -> Option<&v1::PairedSite> {
    status.site.as_ref()?.other.as_ref()
}

/// Creates a token, and returns a join string with it.
///
/// # Errors
/// The lifetime is out of range, no member lets hosts join, or the token cannot be created.
pub async fn create(
    client: &Client,
    lifetime: Duration,
    purpose: Purpose,
) -> Result<String, CliError> {
    if millis(lifetime) == 0 || lifetime > MAX_LIFETIME {
        let text = "--expires-in must be greater than zero and at most 7d";
        return Err(CliError::new(ExitKind::Usage, text));
    }
    let (endpoints, authority) = Box::pin(find_endpoints(client)).await?;
    if let Err(error) = Box::pin(revoke_expired(client)).await {
        let cause = error.message;
        eprintln!("clusterctl: warning: could not remove expired join tokens: {cause}");
    }
    let message = v1::CreateTokenRequest {
        name: format!("{JOIN_TOKEN_PREFIX}{:08x}", rand::random::<u32>()),
        role: Role::Admin.to_string(),
        lifetime_ms: Some(millis(lifetime)),
        by: requester(Some("join string")),
        dry_run: false,
    };
    let call = AccessClient::create_token;
    let token = Box::pin(client.change(None, message, call)).await?.token;
    let join_string = JoinString {
        endpoints,
        authority,
        token,
    };
    join_string.encode(purpose)
}

/// Returns a warning if a cluster of this size does not survive the loss of a host.
pub fn redundancy_warning(members: usize) -> Option<String> {
    let text = match members {
        0 | 1 => {
            "the cluster has one member and cannot fail over; join two more hosts, of which one \
             may be a witness"
        }
        2 => {
            "the cluster has two members, so losing either one stops all writes; join a third \
             host now"
        }
        _ => return None,
    };
    Some(text.to_owned())
}

/// Returns the database members that let hosts join, and their CA. A witness lacks the passwords.
pub(crate) async fn find_endpoints(
    client: &Client,
) -> Result<(Vec<String>, Fingerprint), CliError> {
    let mut members = client.status().await?.members;
    members.retain(|member| !member.is_witness());
    members.sort_by_key(|member| member.state == "unknown");
    let (mut endpoints, mut authority, mut failure) = (Vec::new(), None, None);
    for member in members {
        match Box::pin(probe(client, &member.addresses().peer)).await {
            Ok(found) => {
                authority = authority.or(Some(found));
                endpoints.push(member.addresses().peer.clone());
            }
            Err(error) => failure = failure.or(Some(error)),
        }
        if endpoints.len() == MAX_ENDPOINTS {
            break;
        }
    }
    match (authority, failure) {
        (Some(authority), _) => Ok((endpoints, authority)),
        (None, Some(error)) => Err(error),
        (None, None) => Err(CliError::new(
            ExitKind::Refused,
            "the cluster has not formed yet",
        )),
    }
}

/// Asks one member whether it lets hosts join, and returns its CA.
async fn probe(client: &Client, address: &str) -> Result<Fingerprint, CliError> {
    let request = client.authorised(v1::EnrollRequest {
        dry_run: true,
        ..v1::EnrollRequest::default()
    })?;
    let mut service = EnrollmentClient::new(client.channel(address).await?);
    let reply = match tokio::time::timeout(PROBE_TIMEOUT, service.enroll(request)).await {
        Ok(Ok(reply)) => reply.into_inner(),
        Ok(Err(status)) => return Err(CliError::from_status(&status)),
        Err(_elapsed) => {
            let text = format!("{address}: connected, but no response");
            return Err(CliError::new(ExitKind::Unreachable, text));
        }
    };
    let found = fingerprints(reply.authority.as_bytes()).first().copied();
    found.ok_or_else(|| CliError::unexpected(format!("{address} sent no CA certificate")))
}

/// Expired tokens would otherwise stay listed until the cluster runs out of credentials.
async fn revoke_expired(client: &Client) -> Result<(), CliError> {
    let list = AccessClient::list_credentials;
    for credential in client
        .read(v1::ListCredentialsRequest {}, list)
        .await?
        .credentials
    {
        if credential.kind != "token" || !credential.is_expired || !is_join_token(&credential.name)
        {
            continue;
        }
        match revoke(client, credential.name, "expired join string").await {
            // A refusal means that a concurrent `invite` has revoked it.
            Err(error) if error.kind != ExitKind::Refused => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Revokes the token of the join string with which `client` connects.
pub(super) async fn revoke_used(client: &Client) -> Result<(), CliError> {
    let ask = AccessClient::who_am_i;
    let actor = client.read(v1::WhoAmIRequest {}, ask).await?.actor;
    match actor.strip_prefix("token:") {
        Some(name) => revoke(client, name.to_owned(), "used join string").await,
        // It has expired or is revoked already.
        None => Ok(()),
    }
}

async fn revoke(client: &Client, name: String, reason: &str) -> Result<(), CliError> {
    let message = v1::RemoveCredentialRequest {
        name,
        by: requester(Some(reason)),
        dry_run: false,
    };
    let call = AccessClient::revoke_token;
    client.change(None, message, call).await.map(drop)
}
