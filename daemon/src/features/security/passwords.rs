//! Makes this member use a rotated password.
//!
//! A role has one password, so all members get the new one before the primary alters the role. A
//! standby whose login then fails tries the other value, and so follows even if `clusterctl` is gone.

use anyhow::{Context as _, Result};
use cluster_host::Secret;
use cluster_host::shared_secrets::Kind;
use cluster_postgres::{Postgres, Upstream};

use crate::config::shared::SharedSecrets;
use crate::sys::tasks::blocking;

/// The role whose password this is.
pub(crate) fn role_of(postgres: &Postgres, kind: Kind) -> Option<&str> {
    let options = postgres.options();
    let name = match kind {
        Kind::ReplicationPassword => &options.replication.name,
        Kind::RewindPassword => &options.rewind.name,
        Kind::SuperuserPassword => &options.superuser,
        Kind::AppPassword => &options.app.as_ref()?.owner.name,
        Kind::AdminToken => return None,
    };
    Some(name.as_str())
}

/// Stores `value` and uses it. The caller holds [`SharedSecrets::exclusive`].
pub(crate) async fn activate(
    secrets: &SharedSecrets,
    postgres: Option<&Postgres>,
    kind: Kind,
    value: &Secret,
) -> Result<()> {
    let (secrets, postgres, value) = (secrets.clone(), postgres.cloned(), value.clone());
    blocking(move || {
        secrets
            .activate(kind, &value)
            .context("could not store the secret")?;
        if let Some(postgres) = &postgres
            && let Some(role) = role_of(postgres, kind)
        {
            postgres.roles().use_password(role, &value)?;
        }
        tracing::info!(secret = kind.as_str(), "using a rotated secret");
        anyhow::Ok(())
    })
    .await
}

/// Uses each staged password that `upstream` accepts. Returns whether there was one.
pub(crate) async fn follow(
    secrets: &SharedSecrets,
    postgres: &Postgres,
    upstream: &Upstream,
) -> bool {
    let _step = secrets.exclusive().await;
    let mut has_changed = false;
    for kind in [Kind::ReplicationPassword, Kind::RewindPassword] {
        let (Some(role), Some(staged), Some(current)) = (
            role_of(postgres, kind),
            secrets.staged(kind),
            secrets.current(kind),
        ) else {
            continue;
        };
        let remote = postgres.remote();
        if remote.try_password(upstream, role, &staged).await.is_err()
            // With a certificate or `trust`, any password works.
            || remote.try_password(upstream, role, &current).await.is_ok()
        {
            continue;
        }
        match activate(secrets, Some(postgres), kind, &staged).await {
            Ok(()) => has_changed = true,
            Err(error) => tracing::warn!(
                error = format!("{error:#}"),
                "could not use a rotated password"
            ),
        }
    }
    has_changed
}
