//! The gRPC service for scheduled operations, member maintenance, and stopping and starting the cluster.

use cluster_core::features::planned_work::commands::ScheduleSpec;
use cluster_core::features::planned_work::state::schedule::{
    Conditions, Role, ScheduleSlot, ScheduledAction, version_number,
};
use cluster_core::{MemberName, Rejected, RequestKind};
use cluster_host::clock::wall_clock;
use cluster_proto::v1;
use tonic::{Request, Response, Status};

use super::ops::schedule::{self, latest_report, parse_due};
use super::ops::{maintenance, shutdown};
use crate::api::access::attributed;
use crate::api::grpc::ApiState;
use crate::api::grpc_errors::invalid;
use crate::api::handle::request_id;
use crate::features::status::cluster;
use crate::peer::wire;
use crate::reconcile::local_status::LocalStatus;

/// Parses an optional member name, adding any error to `problems`.
fn optional_member(field: &str, text: &str, problems: &mut Vec<String>) -> Option<MemberName> {
    if text.is_empty() {
        return None;
    }
    text.parse()
        .map_err(|error| problems.push(format!("{field}: {error}")))
        .ok()
}

fn switchover(params: &v1::ScheduledSwitchover, problems: &mut Vec<String>) -> ScheduledAction {
    ScheduledAction::Switchover {
        from: optional_member("from", &params.from, problems),
        to: optional_member("to", &params.to, problems),
    }
}

fn restart(params: &v1::ScheduledRestart, problems: &mut Vec<String>) -> Option<ScheduledAction> {
    let member = optional_member("member", &params.member, problems);
    if params.member.is_empty() {
        problems.push("member: a member name is required".to_owned());
    }
    let role = Role::from_name(&params.role);
    if role.is_none() && !params.role.is_empty() {
        let names = Role::ALL.map(Role::as_str);
        let role = &params.role;
        problems.push(format!(
            "role: invalid value `{role}`, expected one of {}",
            names.join(", ")
        ));
    }
    let mut older_than = None;
    if !params.older_than.is_empty() {
        match version_number(&params.older_than) {
            Ok(version) => older_than = Some(version),
            Err(error) => problems.push(format!("version: {error}")),
        }
    }
    let conditions = Conditions {
        role,
        older_than,
        pending: params.pending,
        limit_ms: (params.limit_ms > 0).then_some(params.limit_ms),
        of_unix_ms: None,
    };
    Some(ScheduledAction::Restart {
        member: member?,
        conditions,
    })
}

fn check_members_exist(
    local_status: &LocalStatus,
    work: &ScheduledAction,
    problems: &mut Vec<String>,
) {
    for name in work.members() {
        if !local_status.state.members.contains_key(name) {
            problems.push(Rejected::UnknownMember(name.clone()).to_string());
        }
    }
}

impl ApiState {
    /// Lists what would prevent `work` if it were due now.
    fn notes(&self, local_status: &LocalStatus, work: &ScheduledAction) -> Vec<String> {
        match work {
            ScheduledAction::Switchover { .. } => {
                let kind = work.kind();
                let now = self.lease.now();
                cluster::notes(local_status, now, self.forecast.as_ref(), &kind)
            }
            ScheduledAction::Restart { member, conditions } => {
                match latest_report(local_status, member) {
                    None => vec![format!("{member} is unreachable")],
                    Some(report) => {
                        let unmet = cluster_core::features::planned_work::leader::schedules::unmet(
                            report, conditions,
                        );
                        let conditions_unmet = unmet.into_iter();
                        let mut notes: Vec<String> = conditions_unmet
                            .map(|reason| format!("{member} currently {reason}"))
                            .collect();
                        let kind = RequestKind::Restart {
                            member: member.clone(),
                        };
                        let now = self.lease.now();
                        notes.extend(cluster::notes(
                            local_status,
                            now,
                            self.forecast.as_ref(),
                            &kind,
                        ));
                        notes
                    }
                }
            }
        }
    }
}

#[tonic::async_trait]
impl v1::planned_server::Planned for ApiState {
    async fn schedule(
        &self,
        request: Request<v1::ScheduleRequest>,
    ) -> Result<Response<v1::ScheduleReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let local_status = self.cluster.local_status();
        let mut problems = Vec::new();
        let (work, action) = match &params.work {
            Some(v1::schedule_request::Work::Switchover(spec)) => {
                (Some(switchover(spec, &mut problems)), "switchover")
            }
            Some(v1::schedule_request::Work::Restart(spec)) => {
                (restart(spec, &mut problems), "restart")
            }
            None => {
                problems.push("work: a switchover or restart is required".to_owned());
                (None, "work")
            }
        };
        if let Some(work) = &work {
            check_members_exist(&local_status, work, &mut problems);
        }
        let due = parse_due(&params.at, wall_clock());
        if let Err(error) = &due {
            problems.push(format!("at: `{}`: {}", params.at, error.message(action)));
        }
        let id = request_id(&params.request_id).map_err(|error| problems.push(error.to_string()));
        let (Some(work), Ok(due), Ok(id), true) = (work, due, id, problems.is_empty()) else {
            return Err(Status::invalid_argument(problems.join("\n")));
        };
        let spec = ScheduleSpec {
            id: id.clone(),
            work,
            due: due.clone(),
            replaces: params.replaces,
            by: params.by.clone(),
        };
        let work = schedule::create(&self.cluster, spec, params.dry_run).await?;
        let mut notes = self.notes(&local_status, &work);
        if work.kind().moves_primary() {
            notes.extend(self.local.unlogged_note().await);
        }
        Ok(Response::new(v1::ScheduleReply {
            schedule: Some(v1::Schedule {
                id: id.to_string(),
                work: Some(wire::work(&work)),
                due_unix_ms: due.unix_ms,
                due: due.text,
                by: params.by,
                at_unix_ms: 0,
                text: work.to_string(),
            }),
            notes,
        }))
    }

    async fn begin_maintenance(
        &self,
        request: Request<v1::BeginMaintenanceRequest>,
    ) -> Result<Response<v1::MaintenanceReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let (member, begun) = maintenance::begin(
            &self.cluster,
            &params.member,
            params.for_s,
            params.force,
            &params.by,
            params.dry_run,
        )
        .await?;
        let maintenance = Some(wire::maintenance(&member, &begun));
        Ok(Response::new(v1::MaintenanceReply { maintenance }))
    }

    async fn end_maintenance(
        &self,
        request: Request<v1::EndMaintenanceRequest>,
    ) -> Result<Response<v1::MaintenanceReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let member = wire::member_name("member", &params.member).map_err(invalid)?;
        let ended = maintenance::end(&self.cluster, &member, params.by, params.dry_run).await?;
        let maintenance = ended.map(|ended| wire::maintenance(&member, &ended));
        Ok(Response::new(v1::MaintenanceReply { maintenance }))
    }

    async fn stop_cluster(
        &self,
        request: Request<v1::StopClusterRequest>,
    ) -> Result<Response<v1::StopClusterReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let notes = shutdown::stop(&self.cluster, params.by, params.dry_run).await?;
        Ok(Response::new(v1::StopClusterReply { notes }))
    }

    async fn start_cluster(
        &self,
        request: Request<v1::StartClusterRequest>,
    ) -> Result<Response<v1::StartClusterReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        shutdown::start(&self.cluster, params.by, params.dry_run).await?;
        Ok(Response::new(v1::StartClusterReply {}))
    }

    async fn unschedule(
        &self,
        request: Request<v1::UnscheduleRequest>,
    ) -> Result<Response<v1::UnscheduleReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let slot = match params.what {
            Some(v1::unschedule_request::What::Switchover(true)) => ScheduleSlot::Switchover,
            Some(v1::unschedule_request::What::RestartOf(member)) => {
                ScheduleSlot::Restart(wire::member_name("restart_of", &member).map_err(invalid)?)
            }
            Some(v1::unschedule_request::What::Switchover(false)) | None => {
                return Err(Status::invalid_argument(
                    "what: a switchover or restart is required",
                ));
            }
        };
        let cancelled = schedule::cancel(&self.cluster, slot, params.by, params.dry_run).await?;
        let schedule = cancelled.as_ref().map(wire::schedule);
        Ok(Response::new(v1::UnscheduleReply { schedule }))
    }
}
