//! Handles requests from other members.

use async_trait::async_trait;
use cluster_core::base::wal::tail::WalTail;
use cluster_core::features::settings::role::Role;
use cluster_core::features::slots::state::PermanentSlot;
use cluster_core::{Command, MemberName, MemberReport, Rejected, Settings};
use cluster_postgres::{ConfigInputs, Postgres};

use super::backend::{Backend, to_propose_error};
use crate::features::endpoint::validation::endpoint_problems;
use crate::features::settings::tasks::parameters;
use crate::peer::messages::{
    MergedView, NotLeader, PeerBackend, ProposeError, RefusalCode, RenewAnswer, RenewRequest,
};
use crate::raft::RenewRefused;

#[async_trait]
impl PeerBackend for Backend {
    async fn try_parameters(&self, settings: Settings) -> Vec<String> {
        let Some((postgres, io_runtime)) = self.postgres.clone() else {
            return Vec::new();
        };
        let me = self.me.clone();
        let current = self.store.state().state.clone();
        let task = io_runtime.spawn(async move {
            let (server, endpoint) = tokio::join!(
                Box::pin(validate_locally(&postgres, &me, &settings)),
                Box::pin(endpoint_problems(&postgres, &me, &current, &settings))
            );
            [server, endpoint].concat()
        });
        task.await
            .unwrap_or_else(|error| vec![format!("the validation was aborted: {error}")])
    }

    async fn compare_files(&self, request: Vec<u8>) -> Result<Vec<u8>, String> {
        let (postgres, io_runtime) = self.postgres.clone().ok_or("this member is a witness")?;
        let task = io_runtime.spawn(async move { postgres.scrubber().answer(&request).await });
        let answer = task.await.map_err(|error| error.to_string())?;
        answer.map_err(|error| error.to_string())
    }

    async fn read_upgrade_package(&self, from: MemberName, offset: u64) -> Result<Vec<u8>, String> {
        self.serve_package(&from, offset).await
    }

    async fn read_wal(&self, from: MemberName, tail: WalTail) -> Result<Vec<u8>, String> {
        self.serve_wal(&from, tail).await
    }

    async fn report(&self, report: MemberReport) -> Result<MergedView, NotLeader> {
        self.store.record_call(&report.member);
        self.reports.insert(report);
        self.merged_view().ok_or_else(|| NotLeader {
            leader: self.name_of(self.store.role().borrow().leader),
            why: "this member is not the Raft leader".to_owned(),
        })
    }

    async fn propose(&self, from: MemberName, command: Command) -> Result<(), ProposeError> {
        if !may_forward(&from, &command) {
            return Err(ProposeError::Rejected(Rejected::Refused(format!(
                "{from} is not allowed to propose this command"
            ))));
        }
        self.propose_here(command).await.map_err(to_propose_error)
    }

    async fn renew(&self, request: RenewRequest) -> RenewAnswer {
        self.store.record_call(&request.member);
        let answer = self
            .confirm_renewal(&request.member, request.epoch, request.incarnation)
            .await;
        let refused = match answer {
            Ok(answer) => {
                return RenewAnswer::Confirmed {
                    lease: answer.lease,
                    newest_quorum: answer.newest_quorum,
                };
            }
            Err(refused) => refused,
        };
        self.renewals_refused
            .fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let newest = self.store.state().state.epoch();
        let (code, leader) = match refused {
            RenewRefused::NotLeader { leader, .. } => {
                (RefusalCode::NotLeader, self.name_of(leader))
            }
            RenewRefused::NotReady => (RefusalCode::NotReady, None),
            RenewRefused::NoQuorum => (RefusalCode::NoQuorum, None),
            RenewRefused::NotGranted { .. } => (RefusalCode::Revoked, Some(self.me.clone())),
            RenewRefused::Stopped(_) => (RefusalCode::NotLeader, None),
        };
        RenewAnswer::Refused {
            code,
            newer_epoch: (newest > request.epoch).then_some(newest),
            leader,
        }
    }
}

/// The problems that this server finds in `settings`, as a primary or as a standby.
async fn validate_locally(
    postgres: &Postgres,
    me: &MemberName,
    settings: &Settings,
) -> Vec<String> {
    let mut problems = restart_only_problems(postgres, settings).await;
    for role in [Role::Primary, Role::Standby] {
        let mut inputs = ConfigInputs::default();
        parameters::for_member(me, settings, role).apply_to(&mut inputs);
        let found = postgres.validate_parameters(&inputs).await;
        let mut found = found.unwrap_or_else(|error| vec![error.to_string()]);
        let of_role = match role {
            Role::Primary => &settings.primary_parameters,
            Role::Standby => &settings.standby_parameters,
        };
        for map in [&settings.parameters, of_role] {
            let hidden = postgres.validate_overridden(&inputs, map).await;
            found.extend(hidden.unwrap_or_else(|error| vec![error.to_string()]));
        }
        // A stopped server cannot check the access lines; it does so when they are applied.
        if let Ok(lines) = postgres.access_problems(&inputs.access).await {
            found.extend(lines);
        }
        let logical = settings
            .slots
            .iter()
            .filter(|(_, slot)| **slot != PermanentSlot::Physical);
        let decode_problem = postgres.config().logical_slot_problem(&inputs);
        found.extend(
            logical.filter_map(|(name, _)| {
                Some(format!("slots.{name}: {}", decode_problem.as_ref()?))
            }),
        );
        for problem in found {
            if !problems.contains(&problem) {
                problems.push(problem);
            }
        }
    }
    problems
}

/// Rejects role-specific parameters that need a restart to change.
async fn restart_only_problems(postgres: &Postgres, settings: &Settings) -> Vec<String> {
    let maps = [
        ("primary", &settings.primary_parameters),
        ("standby", &settings.standby_parameters),
    ];
    let mut problems = Vec::new();
    for (role, map) in maps {
        let names: Vec<String> = map.keys().cloned().collect();
        // If this server is not running, another member reports the problem.
        let found = postgres
            .sessions()
            .restart_only_parameters(&names)
            .await
            .unwrap_or_default();
        problems.extend(found.into_iter().map(|name| {
            format!(
                "{role}.parameters.{name}: this parameter requires a restart and cannot \
                 depend on the role, because every server starts as a standby (use \
                 parameters.{name}, or --member NAME parameters.{name})"
            )
        }));
    }
    problems
}

/// Whether a member may forward this command: only commands about itself and operator requests. All
/// others are rejected even if the caller knows the cluster secret.
fn may_forward(from: &MemberName, command: &Command) -> bool {
    match command {
        Command::Release { member, .. }
        | Command::Promoted { member, .. }
        | Command::RecordUnloggedReset { member, .. }
        | Command::Dissolve { member, .. }
        | Command::DescribeSnapshot { member, .. }
        | Command::CompleteSnapshot { member, .. }
        | Command::EndBackup { member, .. }
        | Command::RestoreCopied { member, .. }
        | Command::RestoredBackup { member, .. }
        | Command::Restored { member, .. } => member == from,
        Command::Site(command) => command.is_request(),
        Command::Shutdown(command) => command.is_request(),
        Command::Drill(command) => command.may_come_from(from),
        Command::Upgrade(_, command) => command.may_come_from(from),
        Command::Security(command) => command.may_come_from(from),
        Command::Ask { .. }
        | Command::ReportBackups { .. }
        | Command::End { .. }
        | Command::Schedule(_)
        | Command::BeginMaintenance(_)
        | Command::EndMaintenance { .. }
        | Command::Unschedule { .. }
        | Command::Pause { .. }
        | Command::Resume { .. }
        | Command::AddMember { .. }
        | Command::RemoveMember { .. }
        | Command::ReplaceMember { .. }
        | Command::ChangeSettings { .. }
        | Command::BeginSnapshot { .. }
        | Command::FailSnapshot { .. }
        | Command::LoseSnapshot { .. }
        | Command::BeginRestore { .. }
        | Command::FailRestore { .. }
        | Command::ConfirmRestore { .. }
        | Command::UndoRestore { .. }
        | Command::RequestScrub { .. }
        | Command::SetPreset { .. } => true,
        Command::Form { .. }
        | Command::Noop { .. }
        | Command::Describe { .. }
        | Command::Initialize { .. }
        | Command::Initialized { .. }
        | Command::Grant(_)
        | Command::FastForward(_)
        | Command::SetDurability(_)
        | Command::Revoke { .. }
        | Command::Propose { .. }
        | Command::Activate { .. }
        | Command::Withdraw { .. }
        | Command::SettleLease
        | Command::BeginBackup { .. }
        | Command::BeginGeneration { .. }
        | Command::RecordPresence(_)
        | Command::RecordOutage { .. }
        | Command::ReportBypass(_)
        | Command::RecordCorruption { .. }
        | Command::ClearCorruption { .. }
        | Command::ReportMissing(..)
        | Command::SetStandbyLeader { .. }
        | Command::SetFirstTimeline { .. }
        | Command::Step { .. }
        | Command::BeginScheduled { .. }
        | Command::DropScheduled { .. }
        | Command::Replaced { .. } => false,
    }
}
