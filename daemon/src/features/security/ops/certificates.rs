//! Changes the mode of built-in TLS, rotates its CA and issues client certificates.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::features::security::commands::SecurityCommand;
use cluster_core::features::security::commands::access::AccessCommand;
use cluster_core::features::security::commands::tls::TlsCommand;
use cluster_core::features::security::state::access::{
    Binding, IssuedCertificate, Role, check_common_name,
};
use cluster_core::features::security::state::tls::TlsMode;
use cluster_core::features::settings::access;
use cluster_core::features::settings::hba_rule::Rule;
use cluster_core::{ClusterState, MemberName};
use cluster_host::clock::now_unix_ms;

use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::features::membership::absent;
use crate::features::security::certificates::{self, Issued, Signer, create_authority};
use crate::peer::messages::ProposeError;
use crate::sys::limits;
use crate::sys::secret::ClusterSecret;

/// How long the members may take to install one change.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(20);
const MIN_LIFETIME: Duration = Duration::from_secs(60);
const MAX_LIFETIME: Duration = Duration::from_secs(730 * 24 * 60 * 60);

impl From<certificates::Error> for OpError {
    fn from(error: certificates::Error) -> OpError {
        match error {
            certificates::Error::InvalidPublicKey => OpError::invalid(error.to_string()),
            _ => OpError::Refused(error.to_string()),
        }
    }
}

/// A stage of a CA rotation.
#[derive(Clone, Copy)]
pub(crate) enum RotationStage {
    Trust,
    Sign,
    Finish,
}

/// A request for a client certificate.
pub(crate) struct CertificateRequest {
    pub name: String,
    pub role: Role,
    pub public_key: Vec<u8>,
    pub lifetime: Duration,
}

/// One operator's request.
pub(crate) struct TlsOperation<'a> {
    pub cluster: &'a ClusterHandle,
    pub secret: &'a ClusterSecret,
    pub by: String,
    pub dry_run: bool,
}

/// Refuses to discard the certificates on which the clients of a `hostssl` rule depend.
fn check_clients_remain(state: &ClusterState) -> Result<(), OpError> {
    let tls = &state.security.tls;
    let needs_tls = |line: &str| Rule::parse(line).is_some_and(|it| it.needs_tls());
    let mut rules = access::rows(&state.settings.access).into_iter();
    match rules.find(|(_, line)| needs_tls(line)) {
        Some((key, _)) if tls.signing.is_some() && !tls.has_own_ssl() => {
            Err(OpError::Refused(format!(
                "the access rule {key} admits only clients with TLS; change its `hostssl` to `host` \
                 with `clusterctl settings set` first"
            )))
        }
        Some(_) | None => Ok(()),
    }
}

impl TlsOperation<'_> {
    /// Moves to `mode`, and returns the members that have not installed it. From `require` to `off`
    /// it stops at `prefer` if there are any.
    pub(crate) async fn set_mode(&self, mode: TlsMode) -> Result<Vec<MemberName>, OpError> {
        let by = self.by.clone();
        if mode == TlsMode::Off {
            check_clients_remain(&self.state())?;
        }
        match (self.state().security.tls.mode, mode) {
            (TlsMode::Off, TlsMode::Prefer) => {
                let authority = create_authority(self.secret, now_unix_ms())?;
                return self.change(TlsCommand::Enable { authority, by }).await;
            }
            (TlsMode::Require, TlsMode::Off) => {
                // A member that still requires TLS could not rejoin a cluster that has none.
                absent::check(self.cluster, |_, down| {
                    Some(format!(
                        "{down}, and every member must accept plain text first"
                    ))
                })
                .await?;
                let relax = TlsCommand::SetMode {
                    mode: TlsMode::Prefer,
                    by: by.clone(),
                };
                let pending = self.change(relax).await?;
                if self.dry_run || !pending.is_empty() {
                    return Ok(pending);
                }
            }
            _ => {}
        }
        self.change(TlsCommand::SetMode { mode, by }).await
    }

    /// Runs one stage, and returns the members that have not installed it.
    pub(crate) async fn rotate(&self, stage: RotationStage) -> Result<Vec<MemberName>, OpError> {
        let by = self.by.clone();
        let command = match stage {
            RotationStage::Trust => TlsCommand::TrustNext {
                authority: create_authority(self.secret, now_unix_ms())?,
                by,
            },
            RotationStage::Sign => TlsCommand::SignWithNext { by },
            RotationStage::Finish => TlsCommand::DropPrevious { by },
        };
        self.change(command).await
    }

    /// Signs a certificate and registers its role. After a dry run it must be discarded.
    pub(crate) async fn issue(&self, request: CertificateRequest) -> Result<Issued, OpError> {
        check_common_name(&request.name).map_err(OpError::invalid)?;
        if !(MIN_LIFETIME..=MAX_LIFETIME).contains(&request.lifetime) {
            return Err(OpError::invalid(
                "the lifetime of a certificate must be between 1 minute and 730 days",
            ));
        }
        let state = self.state();
        let Some(authority) = &state.security.tls.signing else {
            let text = "built-in TLS is not enabled (see `clusterctl tls enable`)";
            return Err(OpError::Refused(text.to_owned()));
        };
        let now = now_unix_ms();
        let issued = Signer::open(authority, self.secret)?.client(
            &request.name,
            &request.public_key,
            now,
            request.lifetime,
        )?;
        let command = SecurityCommand::Access(AccessCommand::RegisterCertificate {
            serial: issued.serial.clone(),
            certificate: IssuedCertificate {
                common_name: request.name,
                binding: Binding {
                    role: request.role,
                    created_unix_ms: now,
                    expires_unix_ms: Some(issued.expires_unix_ms),
                    by: self.by.clone(),
                },
            },
        });
        self.cluster.change(command.into(), self.dry_run).await?;
        if !self.dry_run {
            // The client may use the certificate on this member at once.
            self.wait(limits::APPLY, |state| {
                state.security.access.issued.contains_key(&issued.serial)
            })
            .await;
        }
        Ok(issued)
    }

    fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.cluster.local_status().state)
    }

    /// Proposes a command, waits for the members that are up, and returns all that have not installed it.
    async fn change(&self, command: TlsCommand) -> Result<Vec<MemberName>, OpError> {
        let (before, down) = (self.state(), absent::members(&self.cluster.local_status()));
        let revision = before.security.tls.revision;
        let mode = before.security.tls.mode;
        let is_repeated = matches!(&command, TlsCommand::SetMode { mode: set, .. } if *set == mode);
        let command = SecurityCommand::Tls(command).into();
        self.cluster.change(command, self.dry_run).await?;
        if self.dry_run {
            return Ok(Vec::new());
        }
        let is_applied =
            |state: &ClusterState| is_repeated || state.security.tls.revision > revision;
        if !self.wait(limits::APPLY, is_applied).await {
            return Err(OpError::Propose(ProposeError::Unknown));
        }
        self.wait(INSTALL_TIMEOUT, |state| {
            pending(state).iter().all(|name| down.contains(name))
        })
        .await;
        self.wait(absent::REPORT_GRACE, |state| pending(state).is_empty())
            .await;
        Ok(pending(&self.state()))
    }

    async fn wait(&self, limit: Duration, is_done: impl Fn(&ClusterState) -> bool) -> bool {
        let mut updates = self.cluster.subscribe();
        let done = updates.wait_for(move |status| is_done(&status.state));
        matches!(tokio::time::timeout(limit, done).await, Ok(Ok(_)))
    }
}

/// The members that have not installed the latest change. One that cannot read the CA's key has
/// done all that it can; the status shows its problem.
fn pending(state: &ClusterState) -> Vec<MemberName> {
    let tls = &state.security.tls;
    let members = state.members.iter();
    members
        .filter(|(name, member)| tls.mode != TlsMode::Off && !tls.is_current_on(name, member.node))
        .map(|(name, _)| name.clone())
        .collect()
}
