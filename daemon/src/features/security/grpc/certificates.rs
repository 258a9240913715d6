//! The gRPC service of the built-in certificate authority.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_core::features::security::state::access::Role;
use cluster_core::features::security::state::tls::{Authority, TlsMode};
use cluster_core::{ClusterState, MemberName};
use cluster_host::clock::now_unix_ms;
use cluster_proto::v1;
use cluster_proto::v1::certificates_server::Certificates;
use tonic::{Request, Response, Status};

use crate::api::access::attribute;
use crate::api::grpc::ApiState;
use crate::features::security::certificates::Error;
use crate::features::security::ops::certificates::{
    CertificateRequest, RotationStage, TlsOperation,
};

impl ApiState {
    fn tls_operation(&self, by: String, dry_run: bool) -> TlsOperation<'_> {
        TlsOperation {
            cluster: &self.cluster,
            secret: &self.secret,
            by,
            dry_run,
        }
    }

    fn tls_change_reply(&self, pending: &[MemberName]) -> Response<v1::TlsChangeReply> {
        Response::new(v1::TlsChangeReply {
            status: Some(tls_status(&self.cluster.local_status().state)),
            pending: pending.iter().map(ToString::to_string).collect(),
        })
    }
}

#[tonic::async_trait]
impl Certificates for ApiState {
    async fn get_tls_status(
        &self,
        _request: Request<v1::GetTlsStatusRequest>,
    ) -> Result<Response<v1::TlsStatus>, Status> {
        let status = self.cluster.local_status();
        Ok(Response::new(tls_status(&status.state)))
    }

    async fn set_tls_mode(
        &self,
        request: Request<v1::SetTlsModeRequest>,
    ) -> Result<Response<v1::TlsChangeReply>, Status> {
        let by = attribute(request.extensions(), &request.get_ref().by);
        let request = request.into_inner();
        let is_required = self.cluster.local_status().state.security.tls.mode == TlsMode::Require;
        let mode = match request.mode.as_str() {
            "off" => TlsMode::Off,
            // Repeating `tls enable` must not weaken a cluster.
            "prefer" if is_required && !request.allow_plain_text => TlsMode::Require,
            "prefer" => TlsMode::Prefer,
            "require" => TlsMode::Require,
            _ => {
                let text = "mode: expected off, prefer or require";
                return Err(Status::invalid_argument(text));
            }
        };
        let operation = self.tls_operation(by, request.dry_run);
        let pending = operation.set_mode(mode).await?;
        Ok(self.tls_change_reply(&pending))
    }

    async fn issue_certificate(
        &self,
        request: Request<v1::IssueCertificateRequest>,
    ) -> Result<Response<v1::IssueCertificateReply>, Status> {
        let by = attribute(request.extensions(), &request.get_ref().by);
        let request = request.into_inner();
        let role = request.role.parse::<Role>();
        let wanted = CertificateRequest {
            name: request.name,
            role: role.map_err(|error| Status::invalid_argument(error.to_string()))?,
            public_key: request.public_key,
            lifetime: Duration::from_secs(request.lifetime_seconds),
        };
        let operation = self.tls_operation(by, request.dry_run);
        let issued = operation.issue(wanted).await?;
        let mut reply = v1::IssueCertificateReply {
            bundle: self.cluster.local_status().state.security.tls.bundle(),
            expires_unix_ms: issued.expires_unix_ms,
            ..Default::default()
        };
        if !request.dry_run {
            reply.certificate = issued.pem;
            reply.serial = issued.serial;
        }
        Ok(Response::new(reply))
    }

    async fn rotate_authority(
        &self,
        request: Request<v1::RotateAuthorityRequest>,
    ) -> Result<Response<v1::TlsChangeReply>, Status> {
        let by = attribute(request.extensions(), &request.get_ref().by);
        let request = request.into_inner();
        let stage = match request.stage.as_str() {
            "trust" => RotationStage::Trust,
            "sign" => RotationStage::Sign,
            "finish" => RotationStage::Finish,
            _ => {
                let text = "stage: expected trust, sign or finish";
                return Err(Status::invalid_argument(text));
            }
        };
        let operation = self.tls_operation(by, request.dry_run);
        let pending = operation.rotate(stage).await?;
        Ok(self.tls_change_reply(&pending))
    }
}

fn tls_status(state: &ClusterState) -> v1::TlsStatus {
    let tls = &state.security.tls;
    let stages = [
        ("signing", &tls.signing),
        ("next", &tls.next),
        ("previous", &tls.previous),
    ];
    let authorities = stages.into_iter().filter_map(|(stage, authority)| {
        let authority = authority.as_ref()?;
        Some(v1::TlsAuthority {
            id: authority.id.clone(),
            stage: stage.to_owned(),
            expires_unix_ms: authority.expires_unix_ms,
            dependent_clients: dependent_clients(state, authority),
        })
    });
    let members = state.members.iter().map(|(name, member)| {
        let report = tls.report_of(name, member.node);
        let unreadable = (tls.signing.as_ref())
            .filter(|signing| report.is_some_and(|it| !signing.is_readable_with(&it.secrets)));
        let problem = unreadable.map(|signing| Error::UnreadableKey(signing.id.clone()));
        v1::TlsMember {
            member: name.to_string(),
            is_installed: tls.is_complete_on(name, member.node),
            issuer: report.and_then(|it| it.issuer.clone()).unwrap_or_default(),
            problem: problem.map(|error| error.to_string()).unwrap_or_default(),
            skips_postgres: report.is_some_and(|it| it.skips_postgres),
        }
    });
    v1::TlsStatus {
        mode: tls.mode.as_str().to_owned(),
        bundle: tls.bundle(),
        other_site_bundle: crate::features::endpoint::status::other_site_bundle(state),
        authorities: authorities.collect(),
        members: members.collect(),
        verifies_replication: tls.verifies_replication(),
    }
}

/// The number of common names whose only unexpired certificates are from this CA.
fn dependent_clients(state: &ClusterState, authority: &Authority) -> u32 {
    let now = now_unix_ms();
    let (mut own, mut others) = (BTreeSet::new(), BTreeSet::new());
    for (serial, issued) in &state.security.access.issued {
        if issued.binding.is_expired(now) {
            continue;
        }
        if authority.has_issued(serial) {
            own.insert(&issued.common_name);
        } else {
            others.insert(&issued.common_name);
        }
    }
    u32::try_from(own.difference(&others).count()).unwrap_or(u32::MAX)
}
