//! Creates, lists and removes named tokens and the roles of client certificates.

use cluster_core::features::security::commands::SecurityCommand;
use cluster_core::features::security::commands::access::AccessCommand;
use cluster_core::features::security::state::access::{
    Binding, NamedToken, Role, TOKEN_PREFIX, check_common_name, check_token_name,
};
use cluster_host::clock::now_unix_ms;
use cluster_proto::v1;
use ring::digest;

use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::sys::limits;

/// Returns the stored form of a named token.
pub(crate) fn token_hash(token: &str) -> String {
    hex::encode(digest::digest(&digest::SHA256, token.as_bytes()))
}

fn binding(role: &str, lifetime_ms: Option<u64>, by: String) -> Result<Binding, OpError> {
    let role = role.parse::<Role>();
    let role = role.map_err(|error| OpError::invalid(format!("role: {error}")))?;
    if lifetime_ms == Some(0) {
        return Err(OpError::invalid("the lifetime must be greater than zero"));
    }
    let now = now_unix_ms();
    Ok(Binding {
        role,
        created_unix_ms: now,
        expires_unix_ms: lifetime_ms.map(|lifetime| now.saturating_add(lifetime)),
        by,
    })
}

async fn change(
    cluster: &ClusterHandle,
    command: AccessCommand,
    dry_run: bool,
) -> Result<(), OpError> {
    let before = cluster.local_status();
    let command = SecurityCommand::Access(command);
    cluster.change(command.into(), dry_run).await?;
    if !dry_run {
        // The client's next request probably comes here, and should find the change in force.
        let mut updates = cluster.subscribe();
        let old = &before.state.security.access;
        let applied = updates.wait_for(|status| status.state.security.access != *old);
        let _ = tokio::time::timeout(limits::APPLY, applied).await;
    }
    Ok(())
}

/// Generates a token and stores its hash.
pub(crate) async fn create_token(
    cluster: &ClusterHandle,
    request: v1::CreateTokenRequest,
) -> Result<v1::CreateTokenReply, OpError> {
    // Names are checked before they are proposed, because rejected commands stay in the Raft log.
    check_token_name(&request.name).map_err(OpError::invalid)?;
    let binding = binding(&request.role, request.lifetime_ms, request.by)?;
    let expires_unix_ms = binding.expires_unix_ms;
    let mut token = format!("{TOKEN_PREFIX}{}", hex::encode(rand::random::<[u8; 32]>()));
    let command = AccessCommand::CreateToken {
        name: request.name,
        token: NamedToken {
            sha256: token_hash(&token),
            binding,
        },
    };
    change(cluster, command, request.dry_run).await?;
    if request.dry_run {
        token.clear();
    }
    Ok(v1::CreateTokenReply {
        token,
        expires_unix_ms,
    })
}

pub(crate) async fn revoke_token(
    cluster: &ClusterHandle,
    request: v1::RemoveCredentialRequest,
) -> Result<(), OpError> {
    let name = request.name;
    check_token_name(&name).map_err(OpError::invalid)?;
    let command = AccessCommand::RevokeToken { name };
    change(cluster, command, request.dry_run).await
}

pub(crate) async fn bind(
    cluster: &ClusterHandle,
    request: v1::BindCertificateRequest,
) -> Result<(), OpError> {
    check_common_name(&request.name).map_err(OpError::invalid)?;
    let command = AccessCommand::Bind {
        common_name: request.name,
        binding: binding(&request.role, None, request.by)?,
    };
    change(cluster, command, request.dry_run).await
}

pub(crate) async fn unbind(
    cluster: &ClusterHandle,
    request: v1::RemoveCredentialRequest,
) -> Result<(), OpError> {
    let name_or_serial = request.name;
    check_common_name(&name_or_serial).map_err(OpError::invalid)?;
    let command = AccessCommand::Unbind { name_or_serial };
    change(cluster, command, request.dry_run).await
}

/// Lists every credential that has a role, without the hashes of tokens.
pub(crate) fn list(cluster: &ClusterHandle) -> Vec<v1::Credential> {
    let (status, now) = (cluster.local_status(), now_unix_ms());
    let access = &status.state.security.access;
    let entry = |kind: &str, name: &str, binding: &Binding| v1::Credential {
        kind: kind.to_owned(),
        name: name.to_owned(),
        serial: None,
        role: binding.role.to_string(),
        created_unix_ms: binding.created_unix_ms,
        expires_unix_ms: binding.expires_unix_ms,
        is_expired: binding.is_expired(now),
        by: binding.by.clone(),
    };
    let mut all = Vec::new();
    for (name, token) in &access.tokens {
        all.push(entry("token", name, &token.binding));
    }
    for (name, binding) in &access.common_names {
        all.push(entry("external-certificate", name, binding));
    }
    for (serial, issued) in &access.issued {
        all.push(v1::Credential {
            serial: Some(serial.clone()),
            ..entry("built-in-certificate", &issued.common_name, &issued.binding)
        });
    }
    all
}
