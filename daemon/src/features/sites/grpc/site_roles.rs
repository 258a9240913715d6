//! The gRPC service for site switchovers, demotions and the return of a lost site.

use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::features::sites::role_change::Progress;
use cluster_core::{ClusterView, RequestId};
use cluster_proto::v1;
use tonic::{Request, Response, Status};

use crate::api::access::attributed;
use crate::api::error::OpError;
use crate::api::grpc::ApiState;
use crate::api::handle::request_id;
use crate::features::sites::roles::{self, RolePlan};

impl ApiState {
    fn with_view<T>(&self, query: impl FnOnce(&ClusterView) -> T) -> T {
        let local_status = self.cluster.local_status();
        local_status.with_view(self.lease.now(), query)
    }

    async fn submit_role_plan(
        &self,
        mut plan: RolePlan,
        dry_run: bool,
    ) -> Result<Response<v1::SiteRoleReply>, Status> {
        plan.submit(&self.cluster, dry_run).await?;
        if dry_run {
            let (prober, lease) = (self.validator.as_ref(), self.lease.as_ref());
            let warning = plan.contact_target(&self.cluster, prober, lease).await?;
            plan.warnings.extend(warning);
        }
        Ok(Response::new(v1::SiteRoleReply {
            request_id: plan.demotion.map(|id| id.0).unwrap_or_default(),
            changes: plan.changes,
            warnings: plan.warnings,
            notes: plan.notes,
        }))
    }
}

#[tonic::async_trait]
impl v1::site_roles_server::SiteRoles for ApiState {
    async fn switch_site(
        &self,
        request: Request<v1::SiteRoleRequest>,
    ) -> Result<Response<v1::SiteRoleReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let id = request_id(&params.request_id)?;
        let plan = self.with_view(|view| roles::switchover(view, id, &params.by))?;
        self.submit_role_plan(plan, params.dry_run).await
    }

    async fn demote_site(
        &self,
        request: Request<v1::DemoteSiteRequest>,
    ) -> Result<Response<v1::SiteRoleReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let id = request_id(&params.request_id)?;
        let to = params.to.parse::<RemotePrimary>();
        let to = to.map_err(|error| OpError::invalid(error.to_string()))?;
        let plan = self.with_view(|view| {
            if params.force {
                roles::forced_demotion(view, &to, &params.by)
            } else {
                roles::demotion(view, id, &to, &params.by)
            }
        })?;
        self.submit_role_plan(plan, params.dry_run).await
    }

    async fn abort_demotion(
        &self,
        request: Request<v1::SiteRoleRequest>,
    ) -> Result<Response<v1::SiteRoleReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let plan = self.with_view(|view| roles::abort(view, &params.request_id, &params.by))?;
        self.submit_role_plan(plan, params.dry_run).await
    }

    async fn get_demotion(
        &self,
        request: Request<v1::GetDemotionRequest>,
    ) -> Result<Response<v1::DemotionProgress>, Status> {
        let id = RequestId(request.into_inner().request_id);
        let progress = roles::progress(&self.cluster, self.lease.now(), &id);
        let text = progress.text().to_owned();
        let (outcome, primary) = match progress {
            Progress::Unknown => (v1::DemotionOutcome::Unspecified, None),
            Progress::Running(_) => (v1::DemotionOutcome::Running, None),
            Progress::InDoubt(_) => (v1::DemotionOutcome::InDoubt, None),
            Progress::Done(_, primary) => (v1::DemotionOutcome::Done, primary),
            Progress::Aborted(_, primary) => (v1::DemotionOutcome::Aborted, Some(primary)),
            Progress::Superseded(_) => (v1::DemotionOutcome::Superseded, None),
        };
        Ok(Response::new(v1::DemotionProgress {
            outcome: outcome.into(),
            text,
            primary: primary.map(|name| name.to_string()),
        }))
    }

    async fn confirm_active(
        &self,
        request: Request<v1::SiteRoleRequest>,
    ) -> Result<Response<v1::SiteRoleReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let plan = self.with_view(|view| roles::confirm_active(view, &params.by))?;
        self.submit_role_plan(plan, params.dry_run).await
    }

    async fn list_diverged(
        &self,
        _request: Request<v1::ListDivergedRequest>,
    ) -> Result<Response<v1::ListDivergedReply>, Status> {
        let (directories, unreachable) = self.with_view(roles::diverged);
        let directories = directories.into_iter().map(|kept| v1::DivergedDirectory {
            member: kept.member,
            path: kept.path,
            kept_unix_ms: kept.kept_unix_ms,
        });
        Ok(Response::new(v1::ListDivergedReply {
            directories: directories.collect(),
            unreachable,
        }))
    }

    async fn discard_diverged(
        &self,
        request: Request<v1::SiteRoleRequest>,
    ) -> Result<Response<v1::SiteRoleReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let plan = self.with_view(|view| roles::discard(view, &params.by))?;
        self.submit_role_plan(plan, params.dry_run).await
    }
}
