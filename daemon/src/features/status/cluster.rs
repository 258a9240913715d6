//! Builds the `GetStatus` reply and the notes of a dry run from the local status.

use cluster_core::base::finding::Code;
use cluster_core::base::lease::BootTime;
use cluster_core::base::operation::{Operation, OperationKind};
use cluster_core::base::text::shortened;
use cluster_core::features::failover::fault_tolerance;
use cluster_core::features::failover::forecast::obstacle;
use cluster_core::features::failover::limitations::Limitations;
use cluster_core::features::planned_work::leader::rolling_restart;
use cluster_core::features::planned_work::target::switchover_target;
use cluster_core::features::replication::sync_status;
use cluster_core::features::status::checks::{Check, Outcome};
use cluster_core::{
    ChangeKind, EpochState, MemberKind, MemberName, PostgresStatus, Reason, RequestKind, RunKind,
    StandbySyncStatus, SyncStatus,
};
use cluster_host::clock::millis;
use cluster_proto::v1;

use super::topology::{self, MemberFacts, Role};
use super::{jobs, summary};
use crate::features::drills::objectives;
use crate::features::{backups, sites};
use crate::fencing::lease::LeaseView;
use crate::peer::messages::AgedVerdict;
use crate::peer::wire;
use crate::reconcile::local_status::{FailoverForecast, Joiner, LocalStatus};

/// Builds the current cluster status.
pub fn build(
    local_status: &LocalStatus,
    lease: &dyn LeaseView,
    forecast: &dyn FailoverForecast,
) -> v1::Status {
    let now = lease.now();
    let all = topology::members(local_status, now);
    let voters = topology::voters(local_status, &all);
    let state = &local_status.state;
    let identity = state.identity.as_ref();
    let evidence = summary::evidence(local_status, lease, now);
    let (verdict, _) = summary::judge(local_status, now, &evidence);
    let blocked = evidence.blocked.as_ref().map(|blocked| v1::Blocked {
        command: evidence.unblocking_command().unwrap_or_default(),
        ..wire::blocked(blocked)
    });
    let confirming = local_status.with_view(now, sync_status::sync_status);
    let lease_left = lease_left(local_status, lease, &all);
    let mut open = local_status.with_view(now, |view| view.operations());
    if let Some(why) = local_status.with_view(now, rolling_restart::delay)
        && let Some(restart) = open
            .iter_mut()
            .find(|it| it.kind == OperationKind::RollingRestart)
    {
        restart.next_step = format!("wait, because {why}");
    }
    let last_change = state.last_change();
    let mut status = v1::Status {
        restriction: None,
        requires_tls: crate::features::endpoint::dsn::requires_tls(state),
        cluster: identity
            .map(|identity| identity.name.to_string())
            .unwrap_or_default(),
        cluster_id: identity
            .map(|identity| identity.id.to_string())
            .unwrap_or_default(),
        generation: identity.map_or(0, |identity| identity.generation.0),
        system_identifier: state.system_identifier.unwrap_or(0),
        answered_by: local_status.me.to_string(),
        epoch: state.epoch().0,
        reign: state.latest_epoch.as_ref().map(|epoch| reign(epoch, &all)),
        primary: evidence.primary.map_or_default(ToString::to_string),
        members: all
            .iter()
            .map(|facts| member(local_status, facts, &confirming))
            .collect(),
        rules: state.live_quorums.iter().map(wire::rule).collect(),
        lease_left_ms: lease_left,
        lease_ms: millis(local_status.times.lease),
        preset: state.settings.preset.as_str().to_owned(),
        mode: state.settings.mode.as_str().to_owned(),
        verdicts: verdicts(local_status, now, &evidence.checks),
        checks: evidence.checks.into_iter().map(wire::check).collect(),
        term: local_status.raft.term,
        raft_leader: raft_leader(local_status)
            .map(ToString::to_string)
            .unwrap_or_default(),
        voters_up: count(voters.up),
        voters_total: count(voters.total),
        failure_tolerance: voters.tolerance(),
        pause: state.pause.as_ref().map(|pause| v1::PauseStatus {
            by: shortened(&pause.by),
            at_unix_ms: pause.at_unix_ms,
            last_primary: state.last_primary.iter().map(ToString::to_string).collect(),
        }),
        requests: requests(local_status),
        schedules: state.schedules.iter().map(wire::schedule).collect(),
        maintenance: state
            .maintenance
            .iter()
            .map(|(member, maintenance)| wire::maintenance(member, maintenance))
            .collect(),
        not_granted: local_status.not_granted.clone(),
        candidates: candidates(local_status, now, forecast),
        applied_index: local_status.applied_index,
        maximum_lag_on_failover_bytes: state.settings.maximum_lag_on_failover_bytes,
        initializer: state
            .initializer
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
        last_failover_ms: last_change.as_ref().and_then(|change| change.outage.ms()),
        last_change: last_change
            .filter(|change| change.kind != ChangeKind::Bootstrap)
            .map(|change| wire::primary_change(&change)),
        blocked,
        confirming: Some(wire::confirming(&confirming, state.settings.mode)),
        backups: backups::wire::scheduled_runs(state, RunKind::Backup),
        verifications: backups::wire::scheduled_runs(state, RunKind::Verify),
        prunings: backups::wire::scheduled_runs(state, RunKind::Prune),
        objectives: objectives::encode(evidence.objectives),
        jobs: evidence.jobs.iter().map(jobs::encode).collect(),
        audit: local_status.audit().map(backups::wire::audit),
        standby_cluster: state
            .settings
            .standby_cluster
            .as_ref()
            .map(ToString::to_string),
        joiners: local_status
            .joiners
            .iter()
            .map(|applicant| joiner(local_status, applicant))
            .collect(),
        fence_in_ms: lease_left
            .map(|left| left.saturating_sub(millis(local_status.times.stop_soft))),
        site: Some(sites::status::encode(local_status, now, evidence.site)),
        operations: Some(v1::Operations {
            open: open.into_iter().map(operation).collect(),
        }),
        security_advice: None,
        summary: Some(summary::encode(verdict)),
    };
    jobs::add_copy_verdicts(&mut status);
    status
}

/// The last decisions. `all-well` is left out while a check fails: it may come from a leader that is
/// no longer reachable.
fn verdicts(local_status: &LocalStatus, now: BootTime, checks: &[Check]) -> Vec<v1::VerdictLine> {
    let is_failing = checks
        .iter()
        .any(|check| matches!(check.outcome, Outcome::Failed(_)));
    local_status
        .verdicts
        .iter()
        .filter(|line| !is_failing || line.code != Reason::AllWell.code())
        .map(|line| wire::verdict_line(&AgedVerdict::of(line, now)))
        .collect()
}

/// Lists the standbys, with the reasons why an automatic failover could not promote them, if any.
fn candidates(
    local_status: &LocalStatus,
    now: BootTime,
    forecast: &dyn FailoverForecast,
) -> Vec<v1::Candidate> {
    let obstacle = local_status.with_view(now, obstacle);
    let target = local_status.with_view(now, |view| switchover_target(view, None));
    let all = forecast.candidates(local_status).into_iter();
    all.map(|mut candidate| {
        if candidate.reasons.is_empty() {
            candidate
                .reasons
                .extend(obstacle.as_ref().map(ToString::to_string));
        }
        v1::Candidate {
            member: candidate.member.to_string(),
            is_eligible: candidate.reasons.is_empty(),
            reasons: candidate.reasons,
            limitations: limitations(local_status, now, &candidate.member),
            is_switchover_target: target.as_ref() == Ok(&candidate.member),
        }
    })
    .collect()
}

/// The holder admits clients only after the activation, and after the bootstrap steps.
fn reign(epoch: &EpochState, members: &[MemberFacts<'_>]) -> v1::Reign {
    let holder = members.iter().find(|facts| *facts.name == epoch.holder);
    let postgres = holder.and_then(|facts| Some(&facts.report?.postgres));
    let is_closed = matches!(postgres, Some(PostgresStatus::Primary(it)) if !it.is_open);
    v1::Reign {
        is_activated: epoch.is_activated && !is_closed,
        ..wire::latest_epoch(epoch)
    }
}

fn operation(open: Operation) -> v1::Operation {
    v1::Operation {
        kind: open.kind.as_str().to_owned(),
        id: open.id,
        description: shortened(&open.description),
        members: open.members.into_iter().map(String::from).collect(),
        by: open.by.as_deref().map(shortened),
        since_unix_ms: open.since_unix_ms,
        stage: open.stage.to_owned(),
        next_step: open.next_step,
        needs_operator: open.needs_operator,
        can_cancel: open.can_cancel,
    }
}

fn joiner(local_status: &LocalStatus, joiner: &Joiner) -> v1::Joiner {
    v1::Joiner {
        name: joiner.name.to_string(),
        peer: joiner.peer.clone(),
        is_witness: joiner.kind == MemberKind::Witness,
        is_member: local_status.state.members.contains_key(&joiner.name),
    }
}

/// Describes the expected effects of a request, for a dry run.
pub fn notes(
    local_status: &LocalStatus,
    now: BootTime,
    forecast: &dyn FailoverForecast,
    kind: &RequestKind,
) -> Vec<String> {
    let mut notes = Vec::new();
    if local_status.state.pause.is_some() {
        notes.push("the cluster is paused".to_owned());
    }
    if *kind == RequestKind::RestartPending {
        for facts in topology::members(local_status, now) {
            if !facts.is_fresh && facts.role != topology::Role::Witness {
                notes.push(format!(
                    "{} is unreachable and would be left out",
                    facts.name
                ));
            }
            let parameters = facts.pending().iter();
            notes.extend(parameters.map(|parameter| format!("{}: {parameter}", facts.name)));
        }
        notes.extend(primary_restarts_first(local_status, now));
        if notes.is_empty() {
            notes.push("no member has a pending restart".to_owned());
        }
        return notes;
    }
    if !kind.moves_primary() {
        return notes;
    }
    let wanted = kind.named_member();
    let target = if let RequestKind::Failover { to } = kind {
        let candidates = forecast.candidates(local_status);
        let named = candidates.iter().find(|candidate| candidate.member == *to);
        match named.and_then(|candidate| candidate.reasons.first()) {
            Some(reason) => Err(format!("{to}: {reason}")),
            None => Ok(to.clone()),
        }
    } else {
        let target = local_status.with_view(now, |view| switchover_target(view, wanted));
        target.map_err(|why| format!("the switchover would fail: {why}"))
    };
    notes.push(
        target
            .as_ref()
            .map_or_else(String::clone, |to| format!("{to} would become primary")),
    );
    if let Some(to) = target.as_ref().ok().or(wanted) {
        notes.extend(limitations(local_status, now, to));
    }
    if let Some(blocked) = local_status.with_view(now, fault_tolerance::blocked) {
        notes.push(format!("possible data loss: {}", blocked.at_risk));
    }
    for facts in topology::members(local_status, now) {
        if let Some(PostgresStatus::Primary(primary)) = facts.report.map(|r| &r.postgres) {
            if facts
                .report
                .is_some_and(|it| it.health.fails(Code::StartableConfig))
            {
                notes.push(format!(
                    "{} would not start again as a standby; see `clusterctl status`",
                    facts.name
                ));
            }
            if primary.prepared_transactions > 0 {
                notes.push(format!(
                    "{} prepared transactions",
                    primary.prepared_transactions
                ));
            }
            if primary.oldest_transaction_ms > 10_000 {
                let seconds = primary.oldest_transaction_ms / 1000;
                notes.push(format!(
                    "a transaction has been open for {seconds} s and will be aborted"
                ));
            }
        }
        if let Some(lag) = facts.replay_lag().filter(|lag| *lag > 0) {
            notes.push(format!("{} has {lag} bytes to replay", facts.name));
        }
    }
    notes
}

/// Returns the remaining lease time in milliseconds: from the local lease if this member holds it,
/// otherwise from the holder's report.
fn lease_left(
    local_status: &LocalStatus,
    lease: &dyn LeaseView,
    members: &[MemberFacts<'_>],
) -> Option<u64> {
    let epoch_state = local_status.state.granted()?;
    if epoch_state.holder == local_status.me {
        let holder = lease.holder();
        let left = holder.valid_until.since(lease.now());
        return (holder.epoch == epoch_state.epoch).then(|| millis(left));
    }
    let facts = members
        .iter()
        .find(|facts| *facts.name == epoch_state.holder)?;
    let left = facts.report?.lease_left_ms?;
    Some(left.saturating_sub(millis(facts.age?)))
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

fn raft_leader(local_status: &LocalStatus) -> Option<&MemberName> {
    local_status
        .state
        .member_of(local_status.raft.leader?)
        .map(|(name, _)| name)
}

/// Lists open requests before ended ones, newest first within each group.
fn requests(local_status: &LocalStatus) -> Vec<v1::Request> {
    let mut all: Vec<_> = local_status.state.requests.values().collect();
    all.sort_by_key(|request| (!request.is_open(), std::cmp::Reverse(request.index)));
    all.into_iter().map(wire::request).collect()
}

/// Notes when the primary must restart before the standbys, because only the primary can record
/// lowered parameter values in the WAL.
fn primary_restarts_first(local_status: &LocalStatus, now: BootTime) -> Option<String> {
    let holder = &local_status.state.granted()?.holder;
    let all = topology::members(local_status, now);
    let facts = all.iter().find(|facts| facts.name == holder)?;
    let held = facts.pending().iter().filter(|parameter| parameter.is_held);
    let held: Vec<&str> = held.map(|parameter| parameter.name.as_str()).collect();
    (!held.is_empty() && local_status.state.never_promoted(holder).is_none()).then(|| {
        format!(
            "the primary {holder} would be restarted in place before the standbys, to record \
             the lower value of {}",
            held.join(", ")
        )
    })
}

fn limitations(local_status: &LocalStatus, now: BootTime, member: &MemberName) -> Vec<String> {
    local_status.with_view(now, |view| Limitations::of(view, member).into_lines())
}

/// Returns how long this standby has been missing WAL that the primary has flushed, in
/// milliseconds.
pub fn receive_delay(local_status: &LocalStatus, name: &MemberName) -> Option<u64> {
    let holder = &local_status.state.granted()?.holder;
    let report = if *holder == local_status.me {
        &local_status.own
    } else {
        &local_status.reports.get(holder)?.report
    };
    let standbys = report.sync.as_ref()?.standbys.iter();
    let mut standbys = standbys.filter(|standby| standby.member == *name && standby.is_connected);
    standbys
        .next()
        .map(|standby| standby.late_for_ms.unwrap_or(0))
}

/// Returns the replay delay that this standby reports, in milliseconds.
pub fn replay_delay(facts: &MemberFacts<'_>) -> Option<u64> {
    match facts.report.map(|report| &report.postgres) {
        Some(PostgresStatus::Standby(standby)) => standby.replay_delay_ms,
        _ => None,
    }
}

fn member(
    local_status: &LocalStatus,
    facts: &MemberFacts<'_>,
    confirming: &SyncStatus,
) -> v1::MemberStatus {
    let confirmer: Option<&StandbySyncStatus> = confirming
        .standbys
        .iter()
        .find(|entry| entry.member == *facts.name);
    let announced = facts
        .report
        .map_or(&facts.member.tags, |report| &report.tags);
    let report = facts.report;
    let standby = match report.map(|report| &report.postgres) {
        Some(PostgresStatus::Standby(standby)) => Some(standby),
        _ => None,
    };
    let incarnation = report
        .and_then(|report| report.incarnation)
        .or(facts.member.incarnation);
    v1::MemberStatus {
        name: facts.name.to_string(),
        node_id: facts.member.node.0,
        role: wire_role(facts.role).into(),
        state: facts.state.as_str().to_owned(),
        addresses: Some(wire::addresses(&facts.member.addresses)),
        timeline: facts.timeline.map(|timeline| timeline.0),
        receive_lsn: facts.receive.map(|lsn| lsn.0),
        replay_lsn: facts.replay.map(|lsn| lsn.0),
        receive_lag_bytes: facts.receive_lag(),
        replay_lag_bytes: facts.replay_lag(),
        replay_delay_ms: replay_delay(facts),
        tags: Some(wire::tags(
            &local_status.state.effective_tags(facts.name, announced),
        )),
        pending_restart: !facts.pending().is_empty(),
        pending: facts.pending().iter().map(wire::pending).collect(),
        parameters_refused: report
            .and_then(|report| report.health.settings.refusal.as_ref())
            .map(ToString::to_string)
            .unwrap_or_default(),
        probes: report
            .map(|report| wire::probes(&report.health))
            .unwrap_or_default(),
        slots: report
            .map(|report| {
                report
                    .health
                    .slots
                    .observed
                    .iter()
                    .map(wire::slot)
                    .collect()
            })
            .unwrap_or_default(),
        busy: report
            .and_then(|report| report.busy.as_ref())
            .map(wire::busy),
        report_age_ms: facts.age.map(millis),
        version: report
            .map(|report| report.version.clone())
            .unwrap_or_default(),
        server_version: report.and_then(|report| report.server_version),
        incarnation: incarnation
            .map(|incarnation| incarnation.to_string())
            .unwrap_or_default(),
        is_raft_leader: local_status.raft.leader == Some(facts.member.node),
        is_voter: local_status.raft.voters.contains(&facts.member.node),
        follows_epoch: standby.and_then(|standby| Some(standby.follows.as_ref()?.epoch.0)),
        needs_no_stream: facts.is_fresh
            && standby.is_some_and(|standby| {
                !standby.is_streaming() && local_status.state.is_replicating(facts.name, standby)
            }),
        not_promotable: report
            .map(|report| report.not_promotable.clone())
            .unwrap_or_default(),
        verdict: report
            .map(|report| report.verdict.clone())
            .unwrap_or_default(),
        is_joining: facts.member.joining.is_some(),
        free_bytes: report.and_then(|report| report.health.failover.free_bytes),
        confirms: confirmer.is_some_and(|entry| entry.acknowledges),
        why_not_confirming: confirmer
            .and_then(|entry| entry.why_not.clone())
            .unwrap_or_default(),
        receive_delay_ms: receive_delay(local_status, facts.name),
        commit_overrides: report
            .map(|report| report.health.replication.commit_overrides.clone())
            .unwrap_or_default(),
        cancelled_waits: report.map_or(0, |report| report.health.replication.cancelled_waits),
        strangers_ended: report.map_or(0, |report| report.health.replication.strangers_ended),
        archive: report
            .and_then(|report| report.health.backups.archive.as_ref())
            .map(backups::wire::archive),
    }
}

/// Converts a role to its protobuf form.
pub fn wire_role(role: Role) -> v1::Role {
    match role {
        Role::Primary => v1::Role::Primary,
        Role::Standby => v1::Role::Standby,
        Role::SyncStandby => v1::Role::SyncStandby,
        Role::QuorumStandby => v1::Role::QuorumStandby,
        Role::StandbyLeader => v1::Role::StandbyLeader,
        Role::Witness => v1::Role::Witness,
    }
}
