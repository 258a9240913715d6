//! The gRPC service for major upgrades.

use cluster_core::base::lease::BootTime;
use cluster_core::features::sites::leader::upgrade_warning;
use cluster_core::features::status::jobs::is_protection_pending;
use cluster_core::features::upgrade::state::{Upgrade, UpgradeStage};
use cluster_core::{ClusterView, MemberName};
use cluster_host::clock::now_unix_ms;
use cluster_proto::v1;
use tonic::{Request, Response, Status};

use super::ops;
use crate::api::access::attributed;
use crate::api::grpc::ApiState;
use crate::reconcile::local_status::LocalStatus;

fn member_status(status: &LocalStatus, upgrade: &Upgrade, name: &MemberName) -> v1::UpgradeMember {
    let (spec, report) = (&upgrade.spec, status.reports.get(name).map(|it| &it.report));
    let has_declined = upgrade.declined.contains_key(name);
    let method = match (spec.source == *name, spec.keeper == *name) {
        (true, true) => "copy",
        (true, false) => "convert",
        _ if spec.relinked.contains(name) && !has_declined => "relink",
        _ => "clone",
    };
    v1::UpgradeMember {
        member: name.to_string(),
        method: method.to_owned(),
        is_checked: upgrade.findings.contains_key(name),
        major: report
            .and_then(|it| it.server_version)
            .map(|version| version / 10_000),
        keeps_old_data: report
            .is_some_and(|it| it.health.restore.keeps_previous_data.as_ref() == Some(&upgrade.id)),
        problem: upgrade.declined.get(name).cloned(),
    }
}

fn describe(status: &LocalStatus, upgrade: &Upgrade, now: BootTime) -> v1::Upgrade {
    let (state, spec) = (&status.state, &upgrade.spec);
    let is_checked = state.unchecked_members(upgrade).is_empty();
    let stage = match upgrade.stage {
        UpgradeStage::Checking if is_checked => "checked",
        stage => stage.into(),
    };
    let mut notes: Vec<_> = upgrade
        .findings
        .values()
        .flat_map(|it| it.notes.clone())
        .collect();
    notes.sort();
    notes.dedup();
    let source = upgrade.findings.get(&spec.source);
    let has_switched = matches!(
        upgrade.stage,
        UpgradeStage::Unconfirmed | UpgradeStage::Confirmed
    );
    let replaced = state.upgrades.predecessors.last().filter(|_| has_switched);
    v1::Upgrade {
        id: upgrade.id.to_string(),
        from: spec.from,
        to: spec.to,
        stage: stage.to_owned(),
        next_step: state.open_upgrade().map(|open| open.next_step),
        cause: upgrade.cause.clone(),
        keeper: spec.keeper.to_string(),
        members: state
            .databases()
            .map(|(name, _)| member_status(status, upgrade, name))
            .collect(),
        losses: source.map(|it| it.losses.clone()).unwrap_or_default(),
        notes,
        rehearsal_ms: source.and_then(|it| it.rehearsal_ms),
        is_analyzed: upgrade.is_analyzed,
        by: spec.by.clone(),
        at_unix_ms: upgrade.at_unix_ms,
        switched_unix_ms: replaced.map(|it| it.until_unix_ms),
        last_switch_unix_ms: state
            .database_switches()
            .next_back()
            .map(|it| it.at_unix_ms),
        awaits_backup: upgrade.stage == UpgradeStage::Unconfirmed
            && status.with_view(now, |view| is_protection_pending(view, now_unix_ms())),
        has_standby_at_start: state.settings.wanted_k() == 0
            || spec
                .relinked
                .iter()
                .any(|name| state.sync_priority(name) > 0),
    }
}

impl ApiState {
    fn latest_upgrade(&self) -> Response<v1::UpgradeReply> {
        let status = self.cluster.local_status();
        let upgrade = status.state.upgrades.latest.as_ref();
        let upgrade = upgrade.map(|upgrade| {
            let mut shown = describe(&status, upgrade, self.lease.now());
            let warning = |view: &ClusterView| upgrade_warning(view, upgrade.spec.to);
            let warning = status.with_view(self.lease.now(), warning);
            shown.notes.extend(
                warning.filter(|_| !upgrade.stage.is_final() && status.state.site.owns_term()),
            );
            shown
        });
        Response::new(v1::UpgradeReply { upgrade })
    }
}

#[tonic::async_trait]
impl v1::upgrades_server::Upgrades for ApiState {
    async fn check_upgrade(
        &self,
        request: Request<v1::CheckUpgradeRequest>,
    ) -> Result<Response<v1::CheckUpgradeReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let (now, target) = (self.lease.now(), (params.to, params.copy));
        let id = ops::begin(&self.cluster, now, &params.request_id, target, params.by).await?;
        Ok(Response::new(v1::CheckUpgradeReply { id: id.to_string() }))
    }

    async fn start_upgrade(
        &self,
        request: Request<v1::StartUpgradeRequest>,
    ) -> Result<Response<v1::UpgradeReply>, Status> {
        ops::proceed(&self.cluster, self.lease.now(), &request.get_ref().id).await?;
        Ok(self.latest_upgrade())
    }

    async fn get_upgrade(
        &self,
        _request: Request<v1::GetUpgradeRequest>,
    ) -> Result<Response<v1::UpgradeReply>, Status> {
        Ok(self.latest_upgrade())
    }

    async fn undo_upgrade(
        &self,
        request: Request<v1::UndoUpgradeRequest>,
    ) -> Result<Response<v1::UpgradeReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let (now, consent) = (self.lease.now(), (params.by, params.discard_commits));
        ops::undo(&self.cluster, now, &params.id, consent, params.dry_run).await?;
        Ok(self.latest_upgrade())
    }

    async fn redo_upgrade(
        &self,
        request: Request<v1::RedoUpgradeRequest>,
    ) -> Result<Response<v1::UpgradeReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let (now, consent) = (self.lease.now(), (params.by, params.discard_commits));
        ops::redo(&self.cluster, now, &params.id, consent, params.dry_run).await?;
        Ok(self.latest_upgrade())
    }

    async fn confirm_upgrade(
        &self,
        request: Request<v1::ConfirmUpgradeRequest>,
    ) -> Result<Response<v1::UpgradeReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        ops::confirm(
            &self.cluster,
            self.lease.now(),
            &params.id,
            params.by,
            params.dry_run,
        )
        .await?;
        Ok(self.latest_upgrade())
    }
}
