//! Weak security settings, which `clusterctl doctor` prints as advice.
//!
//! They are not readiness checks: a cluster with weak settings still fails over. Any caller who may
//! read the status sees them, so they name no token or user.

use cluster_core::features::security::state::access::{AccessState, Binding, is_join_token};
use cluster_core::{ClusterState, EventKind};
use cluster_host::clock::now_unix_ms;
use cluster_postgres::Postgres;
use cluster_proto::v1;

use crate::config::Config;
use crate::features::security::certificates::expiry::{
    DAY_MS, EXPIRY_NOTICE_DAYS, expiring, is_near,
};
use crate::sys::tls::Tls;

/// How long after a member's removal the rotation of the cluster secret is advised.
const REMOVAL_NOTICE_DAYS: u64 = 7;

/// The parts of a member's configuration that the advice depends on.
#[derive(Clone, Copy, Debug, Default)]
struct Configured {
    has_admin_token: bool,
    has_alternate_token: bool,
    has_alternate_secret: bool,
    /// This member runs PostgreSQL, and `sslmode` does not verify the upstream server.
    has_unverified_sslmode: bool,
}

/// Finds one member's weak security settings.
pub struct Advisor {
    configured: Configured,
    tls: Tls,
}

impl Advisor {
    /// Creates the advisor of the member with this configuration.
    pub fn new(config: &Config, tls: Tls) -> Advisor {
        let security = &config.security;
        let configured = Configured {
            has_admin_token: security.admin_token.is_some(),
            has_alternate_token: security.alternate_admin_token.is_some(),
            has_alternate_secret: security.alternate_cluster_secret.is_some(),
            has_unverified_sslmode: config.postgres.as_ref().is_some_and(|postgres| {
                let sslmode = postgres.replication_tls.sslmode.as_deref();
                !matches!(sslmode, Some("verify-ca" | "verify-full"))
            }),
        };
        Advisor { configured, tls }
    }

    /// The current findings.
    pub fn advice(&self, state: &ClusterState, postgres: Option<&Postgres>) -> v1::SecurityAdvice {
        let now_ms = now_unix_ms();
        let mut advisories = Vec::new();
        advisories.extend(transport(&self.tls));
        if postgres.is_some_and(|it| it.config().trusts_other_hosts()) {
            advisories.push(advisory(
                "password-free-access",
                "an access rule lets other hosts log in to PostgreSQL without a password",
                "find it with `clusterctl settings show`, and change it or put a rule before it that requires a password",
            ));
        }
        if postgres.is_some_and(|it| it.config().admits_plain_text()) {
            advisories.push(advisory(
                "plain-text-clients",
                "an access rule lets other hosts connect to PostgreSQL without TLS",
                "find it with `clusterctl settings show`, and change `host` to `hostssl` once its clients use TLS",
            ));
        }
        advisories.extend(settings(self.configured, state));
        for problem in expiring(&self.tls.expiries(), now_ms) {
            advisories.push(advisory(
                "certificate-expiry",
                &problem.message,
                &problem.remedy,
            ));
        }
        advisories.extend(credentials(&state.security.access, now_ms));
        advisories.extend(removed_member(state, now_ms));
        v1::SecurityAdvice { advisories }
    }
}

fn advisory(name: &str, message: &str, remedy: &str) -> v1::Advisory {
    v1::Advisory {
        name: name.to_owned(),
        message: message.to_owned(),
        remedy: remedy.to_owned(),
    }
}

fn transport(tls: &Tls) -> Option<v1::Advisory> {
    if !tls.is_enabled() {
        return Some(advisory(
            "no-tls",
            "tokens and traffic between members are not encrypted",
            "run `clusterctl tls enable`, or set security.tls_cert, tls_key and tls_ca",
        ));
    }
    (!tls.refuses_plain_text()).then(|| {
        advisory(
            "plain-text-accepted",
            "TLS is enabled, but unencrypted connections are still accepted",
            "run `clusterctl tls require`, or set security.tls_mode = \"require\" if you supply the certificates",
        )
    })
}

fn settings(configured: Configured, state: &ClusterState) -> Vec<v1::Advisory> {
    let replicates = state.databases().count() > 1 || state.settings.standby_cluster.is_some();
    let is_unverified =
        configured.has_unverified_sslmode && !state.security.tls.verifies_replication();
    let findings = [
        (
            configured.has_admin_token && bindings(&state.security.access).next().is_none(),
            "shared-admin-token",
            "the shared admin token is the only credential, so every operator has every right",
            "create a token with a role for each operator: `clusterctl token create`",
        ),
        (
            configured.has_alternate_secret,
            "alternate-cluster-secret",
            "a second cluster secret is still accepted",
            "finish the rotation, then remove security.alternate_cluster_secret or its file",
        ),
        (
            configured.has_alternate_token,
            "alternate-admin-token",
            "a second admin token is still accepted",
            "finish the rotation, then remove security.alternate_admin_token or its file",
        ),
        (
            replicates && is_unverified,
            "replication-not-verified",
            "standbys do not verify the certificate of their upstream server",
            "run `clusterctl tls require`, or set postgres.sslmode = \"verify-full\" and postgres.ssl_ca",
        ),
    ];
    let found = findings.into_iter().filter(|(is_found, ..)| *is_found);
    found
        .map(|(_, name, message, remedy)| advisory(name, message, remedy))
        .collect()
}

fn removed_member(state: &ClusterState, now_ms: u64) -> Option<v1::Advisory> {
    let since = now_ms.saturating_sub(REMOVAL_NOTICE_DAYS * DAY_MS);
    let mut recent = state
        .history
        .iter()
        .filter(|entry| entry.at_unix_ms > since);

    let has_removal =
        recent.any(|entry| matches!(entry.what, EventKind::MemberRemoved | EventKind::Replaced));
    has_removal.then(|| {
        advisory(
            "removed-member",
            "a member was recently removed or replaced, and its host may still have the cluster secret",
            "rotate the cluster secret, unless that has been done or the host was wiped",
        )
    })
}

/// The operators' credentials. The token of a join string is meant to expire soon.
fn bindings(access: &AccessState) -> impl Iterator<Item = &Binding> {
    let tokens = access.tokens.iter();
    let tokens = tokens.filter(|(name, _)| !is_join_token(name));
    let tokens = tokens.map(|(_, token)| &token.binding);
    let issued = access.issued.values().map(|issued| &issued.binding);
    tokens.chain(access.common_names.values()).chain(issued)
}

fn credentials(access: &AccessState, now_ms: u64) -> Option<v1::Advisory> {
    let expiries = bindings(access).filter_map(|binding| binding.expires_unix_ms);
    let count = expiries
        .filter(|expires| *expires > now_ms && is_near(*expires, now_ms))
        .count();
    (count > 0).then(|| {
        advisory(
            "credential-expiry",
            &format!("tokens or client certificates that expire within {EXPIRY_NOTICE_DAYS} days: {count}"),
            "find them with `clusterctl token list`, and replace those that are still needed",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_weak_settings_are_reported() {
        let state = ClusterState::default();
        assert!(settings(Configured::default(), &state).is_empty());
        let weak = Configured {
            has_admin_token: true,
            has_alternate_secret: true,
            has_unverified_sslmode: true,
            ..Configured::default()
        };
        let found = settings(weak, &state);
        let names: Vec<&str> = found.iter().map(|found| found.name.as_str()).collect();
        // Without a standby there is no replication to verify.
        assert_eq!(names, ["shared-admin-token", "alternate-cluster-secret"]);
    }

    #[test]
    fn a_join_token_is_not_reported_as_expiring() {
        use cluster_core::features::security::state::access::{NamedToken, Role};
        let token = NamedToken {
            sha256: String::new(),
            binding: Binding {
                role: Role::Admin,
                created_unix_ms: 0,
                expires_unix_ms: Some(DAY_MS),
                by: String::new(),
            },
        };
        let mut access = AccessState::default();
        for (name, is_reported) in [("join-00c0ffee", false), ("join-tests", true)] {
            access.tokens.insert(name.to_owned(), token.clone());
            assert_eq!(credentials(&access, 0).is_some(), is_reported, "{name}");
        }
    }
}
