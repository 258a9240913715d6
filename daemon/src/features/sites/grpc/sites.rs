//! The gRPC service that pairs sites and serves this site's report to the paired one.

use cluster_core::features::sites::leader::site_report;
use cluster_core::features::sites::state::{ReportVersion, SiteReport};
use cluster_proto::v1;
use tonic::{Request, Response, Status};

use crate::api::access::attributed;
use crate::features::sites::link::{PollError, position_without_quorum};
use crate::features::sites::pairing::SitePairing;
use crate::features::status::topology;
use crate::reconcile::local_status::LocalStatus;

pub(crate) struct SiteService {
    pub pairing: SitePairing,
}

impl SiteService {
    /// The reply of a member without a quorum: its end of WAL, which a promotion must not overlook.
    fn position(
        &self,
        status: &LocalStatus,
        request: &v1::SiteReportRequest,
    ) -> Result<v1::SiteReportReply, Status> {
        let signed = status.state.site.pairing.as_ref().and_then(|pairing| {
            let report = status.with_view(self.pairing.lease.now(), site_report)?;
            let position = position_without_quorum(&report.term, report.end?);
            let key = &self.pairing.key;
            key.reply(pairing, request, || position, false).ok()
        });
        signed.ok_or_else(|| Status::unavailable("the member has no quorum"))
    }
}

#[tonic::async_trait]
impl v1::sites_server::Sites for SiteService {
    async fn describe_site(
        &self,
        _request: Request<v1::DescribeSiteRequest>,
    ) -> Result<Response<v1::SiteDescription>, Status> {
        Ok(Response::new(self.pairing.describe().await?))
    }

    async fn pair_site(
        &self,
        request: Request<v1::PairSiteRequest>,
    ) -> Result<Response<v1::SitePairingReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let reply = Box::pin(self.pairing.pair(params)).await?;
        Ok(Response::new(reply))
    }

    async fn unpair_site(
        &self,
        request: Request<v1::UnpairSiteRequest>,
    ) -> Result<Response<v1::SitePairingReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let reply = Box::pin(self.pairing.unpair(params)).await?;
        Ok(Response::new(reply))
    }

    async fn get_site_report(
        &self,
        request: Request<v1::SiteReportRequest>,
    ) -> Result<Response<v1::SiteReportReply>, Status> {
        let (status, now) = (
            self.pairing.cluster.local_status(),
            self.pairing.lease.now(),
        );
        if !topology::is_current(&status, now) {
            return self.position(&status, request.get_ref()).map(Response::new);
        }
        let Some(pairing) = &status.state.site.pairing else {
            return Err(Status::not_found("this cluster is not paired"));
        };
        let report = || {
            let report = status.with_view(now, site_report).map(|report| SiteReport {
                version: ReportVersion::of(&status.state, status.applied_index),
                ..report
            });
            serde_json::to_vec(&report).expect("a report has only string keys")
        };
        let (key, is_leader) = (&self.pairing.key, status.raft.is_ready_leader);
        match key.reply(pairing, request.get_ref(), report, is_leader) {
            Ok(reply) => Ok(Response::new(reply)),
            Err(PollError::NotPaired) => Err(Status::not_found("unknown pairing")),
            Err(_) => Err(Status::permission_denied("invalid signature")),
        }
    }
}
