//! Applies commands, the only way in which the cluster state changes.
//!
//! [`apply`] uses no clock and no randomness, and a rejected command changes nothing.

use crate::model::EventKind;
use crate::model::cluster::state::{HISTORY_KEPT, HistoryEntry, Pause, REQUESTS_KEPT};
use crate::model::operations::request::Step;
use crate::model::wal::ledger::LedgerEntry;
use crate::model::{
    Addresses, ClusterState, Epoch, EpochState, Incarnation, Lsn, Member, MemberKind, MemberName,
    Phase, Request, RequestId, RequestKind, RequestOutcome, Tags, TimelineId,
};

use super::command::{Command, Grant, InitialMember, Rejected, StampedCommand};
use super::handlers::{
    backup, catalog, integrity, maintenance, members, missing_members, restore, schedule, settings,
    snapshot, standby_cluster, sync_bypass, sync_quorum,
};

/// The effect of an applied command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The cluster state changed.
    Changed,
    /// The command had no effect, so repeating it is safe.
    Unchanged,
}

/// Applies one committed command at log index `index`.
///
/// # Errors
///
/// The command is [`Rejected`], and the state is unchanged.
pub fn apply(
    state: &mut ClusterState,
    index: u64,
    stamp: &StampedCommand,
) -> Result<Applied, Rejected> {
    let at = EntryContext {
        index,
        unix_ms: stamp.at_unix_ms,
    };
    match &stamp.command {
        Command::Form {
            identity,
            members,
            settings,
        } => {
            if state.identity.is_some() {
                return Err(Rejected::WrongMoment(
                    "the cluster is already formed".to_owned(),
                ));
            }
            state.identity = Some(identity.clone());
            state.settings = (**settings).clone();
            state.members = members.iter().map(initial_member).collect();
            record_history(
                state,
                at,
                EventKind::Formed,
                None,
                format!("cluster {}", identity.id),
            );
            Ok(Applied::Changed)
        }
        Command::Noop { .. } => Ok(Applied::Unchanged),
        Command::Describe {
            member,
            addresses,
            tags,
            incarnation,
        } => describe(state, member, addresses, tags, *incarnation),
        Command::Initialize { member } => initialize(state, at, member),
        Command::Initialized {
            member,
            system_identifier,
            timeline,
        } => initialized(state, at, member, *system_identifier, *timeline),
        Command::Grant(grant) => apply_grant(state, at, grant),
        Command::FastForward(payload) => sync_quorum::fast_forward(state, at, payload),
        Command::Revoke { epoch, reason } => revoke(state, at, *epoch, reason),
        Command::Release { epoch, member, why } => release(state, at, *epoch, member, why),
        Command::Promoted {
            epoch,
            member,
            fork,
        } => promoted(state, at, *epoch, member, *fork),
        Command::Propose { rule } => sync_quorum::propose(state, at, rule),
        Command::Activate {
            epoch,
            rule,
            at: position,
            by,
        } => sync_quorum::activate(state, at, *epoch, *rule, *position, by),
        Command::Withdraw { epoch, rule } => sync_quorum::withdraw(state, at, *epoch, *rule),
        Command::SetDurability(payload) => sync_quorum::set_durability(state, at, payload),
        Command::ChangeSettings {
            change,
            expected,
            by,
        } => settings::change(state, at, change, *expected, by),
        Command::SetPreset { preset } => settings::set_preset(state, at, *preset),
        Command::SettleLease => Ok(changed(state.previous_lease.take().is_some())),
        Command::Ask { id, kind, by } => submit_request(state, at, id, kind, by),
        Command::Step { id, step } => advance(state, id, step),
        Command::End { id, outcome } => end(state, at, id, outcome),
        Command::Schedule(payload) => schedule::schedule(state, at, payload),
        Command::Unschedule { slot, by } => schedule::unschedule(state, at, slot, by),
        Command::BeginScheduled { id } => schedule::begin(state, at, id),
        Command::DropScheduled { id, why } => schedule::drop(state, at, id, why),
        Command::BeginMaintenance(spec) => maintenance::begin(state, at, spec),
        Command::EndMaintenance { member, by } => maintenance::end(state, at, member, by),
        Command::Pause { by } => {
            if state.pause.is_some() {
                return Err(Rejected::Refused("cluster is already paused".to_owned()));
            }
            state.pause = Some(Pause {
                by: by.clone(),
                at_unix_ms: at.unix_ms,
            });
            record_history(state, at, EventKind::Paused, None, by.clone());
            Ok(Applied::Changed)
        }
        Command::Resume { by } => {
            if state.pause.take().is_none() {
                return Err(Rejected::Refused("cluster is not paused".to_owned()));
            }
            record_history(state, at, EventKind::Resumed, None, by.clone());
            Ok(Applied::Changed)
        }
        Command::AddMember {
            member,
            kind,
            peer,
            by,
        } => members::add(state, at, (member, *kind, peer), by),
        Command::RemoveMember { member, force, by } => {
            members::remove(state, at, member, *force, by)
        }
        Command::ReplaceMember { member, peer, by } => {
            members::replace(state, at, member, peer, by)
        }
        Command::Replaced { member } => members::replaced(state, at, member),
        Command::BeginSnapshot { id, wish: spec } => snapshot::begin(state, at, id, spec),
        Command::DescribeSnapshot { id, member, part } => {
            snapshot::describe(state, id, member, part)
        }
        Command::CompleteSnapshot { id, member, file } => {
            snapshot::complete(state, at, id, member, file)
        }
        Command::FailSnapshot { id, why } => snapshot::fail(state, at, id, why),
        Command::LoseSnapshot { id, why } => snapshot::lose(state, at, id, why),
        Command::BeginBackup {
            what,
            due_unix_ms,
            taker,
            daemon_start,
        } => backup::begin(state, at, (*what, *due_unix_ms), taker, daemon_start),
        Command::EndBackup {
            run,
            member,
            outcome,
        } => backup::end(state, at, *run, member, outcome),
        Command::TellBackups { stored, gone } => Ok(catalog::update(state, stored, gone)),
        Command::TellBypass(report) => sync_bypass::record(state, at, report),
        Command::TellMissing(report, at_risk) => {
            missing_members::record(state, at, report, at_risk)
        }
        Command::LeadStandbys { member, why } => {
            standby_cluster::set_leader(state, at, member, why)
        }
        Command::BeginOn { timeline } => standby_cluster::reset_ledger(state, at, *timeline),
        Command::Restored {
            member,
            origin,
            settings,
        } => snapshot::restored(state, at, member, origin, settings),
        Command::BeginRestore { id, wish: spec } => restore::begin(state, at, id, spec),
        Command::RestoreCopied { id, member, copy } => restore::copied(state, at, id, member, copy),
        Command::FailRestore { id, why } => restore::fail(state, at, id, why),
        Command::TurnGeneration { restore } => restore::switch_generation(state, at, restore),
        Command::ConfirmRestore { id, by } => restore::confirm(state, at, id, by),
        Command::UndoRestore { id, by } => restore::undo(state, at, id, by),
        Command::RequestScrub { by } => Ok(integrity::request_scrub(state, at, by)),
        Command::RecordCorruption { member, detail } => {
            integrity::record(state, at, member, detail)
        }
        Command::ClearCorruption { member } => Ok(integrity::clear(state, at, member)),
    }
}

/// The log index and timestamp of the entry being applied. The timestamp is for display only.
#[derive(Clone, Copy)]
pub(super) struct EntryContext {
    pub(super) index: u64,
    pub(super) unix_ms: u64,
}

pub(super) fn changed(is_changed: bool) -> Applied {
    if is_changed {
        Applied::Changed
    } else {
        Applied::Unchanged
    }
}

fn initial_member(founder: &InitialMember) -> (MemberName, Member) {
    let addresses = Addresses {
        peer: founder.peer.clone(),
        ..Addresses::default()
    };
    let member = Member {
        node: founder.node,
        kind: founder.kind,
        addresses,
        tags: Tags::default(),
        incarnation: None,
        joining: None,
    };
    (founder.name.clone(), member)
}

/// Appends a history entry. [`HistoryEntry::actor`] and [`HistoryEntry::outcome`] depend on the
/// delimiters in `reason`.
pub(super) fn record_history(
    state: &mut ClusterState,
    at: EntryContext,
    kind: EventKind,
    member: Option<&MemberName>,
    reason: String,
) {
    let epoch_state = state.reign.as_ref();
    state.history.push(HistoryEntry {
        index: at.index,
        at_unix_ms: at.unix_ms,
        epoch: epoch_state.map_or(Epoch::NONE, |epoch_state| epoch_state.epoch),
        what: <&str>::from(kind).to_owned(),
        member: member.cloned(),
        timeline: epoch_state.map(|epoch_state| epoch_state.timeline),
        lsn: epoch_state.map(|epoch_state| epoch_state.fork.unwrap_or(epoch_state.start)),
        reason,
    });
    let excess = state.history.len().saturating_sub(HISTORY_KEPT);
    state.history.drain(..excess);
}

pub(super) fn member_mut<'a>(
    state: &'a mut ClusterState,
    name: &MemberName,
) -> Result<&'a mut Member, Rejected> {
    state
        .members
        .get_mut(name)
        .ok_or_else(|| Rejected::UnknownMember(name.clone()))
}

fn describe(
    state: &mut ClusterState,
    name: &MemberName,
    addresses: &Addresses,
    tags: &Tags,
    incarnation: Option<Incarnation>,
) -> Result<Applied, Rejected> {
    let member = member_mut(state, name)?;
    let before = member.clone();
    member.addresses = addresses.clone();
    member.tags = tags.clone();
    member.incarnation = incarnation;
    Ok(changed(*member != before))
}

fn initialize(
    state: &mut ClusterState,
    at: EntryContext,
    name: &MemberName,
) -> Result<Applied, Rejected> {
    if state.system_identifier.is_some() {
        return Err(Rejected::WrongMoment(
            "the cluster is already initialized".to_owned(),
        ));
    }
    if member_mut(state, name)?.kind == MemberKind::Witness {
        return Err(Rejected::Refused(format!(
            "{name} is a witness: it has no PostgreSQL"
        )));
    }
    state.initializer = Some(name.clone());
    record_history(
        state,
        at,
        EventKind::Initialize,
        Some(name),
        "makes the first data directory".to_owned(),
    );
    Ok(Applied::Changed)
}

fn initialized(
    state: &mut ClusterState,
    at: EntryContext,
    name: &MemberName,
    system_identifier: u64,
    timeline: TimelineId,
) -> Result<Applied, Rejected> {
    if state.system_identifier.is_some() {
        return if state.system_identifier == Some(system_identifier) {
            Ok(Applied::Unchanged)
        } else {
            Err(Rejected::WrongMoment(
                "the cluster is already initialized with another system identifier".to_owned(),
            ))
        };
    }
    if state.initializer.as_ref() != Some(name) {
        return Err(Rejected::WrongMoment(format!(
            "{name} was not chosen to initialize the cluster"
        )));
    }
    state.system_identifier = Some(system_identifier);
    state.ledger.base = timeline;
    record_history(
        state,
        at,
        EventKind::Initialized,
        Some(name),
        format!("system identifier {system_identifier}"),
    );
    Ok(Applied::Changed)
}

/// Starts a new epoch, provided that the epoch, phase, incarnation and live sync quorums are
/// unchanged since the leader decided (compare-and-set).
fn apply_grant(
    state: &mut ClusterState,
    at: EntryContext,
    grant: &Grant,
) -> Result<Applied, Rejected> {
    let expected = state.epoch().next();
    if grant.epoch != expected {
        return Err(Rejected::WrongEpoch {
            given: grant.epoch,
            due: expected,
        });
    }
    if let Some(epoch_state) = &state.reign
        && epoch_state.phase == Phase::Granted
    {
        return Err(Rejected::WrongPhase {
            epoch: epoch_state.epoch,
            phase: epoch_state.phase.to_string(),
            needed: "revoked or released",
        });
    }
    if state.system_identifier.is_none() {
        return Err(Rejected::WrongMoment(
            "the cluster is not initialized yet".to_owned(),
        ));
    }
    let member = member_mut(state, &grant.member)?;
    if member.kind == MemberKind::Witness || member.incarnation != Some(grant.incarnation) {
        return Err(Rejected::WrongIncarnation {
            member: grant.member.clone(),
        });
    }
    if grant.live
        != state
            .live_rules
            .iter()
            .map(|rule| rule.id)
            .collect::<Vec<_>>()
    {
        return Err(Rejected::LiveChanged);
    }
    if grant.timeline <= state.ledger.highest() {
        return Err(Rejected::TimelineUsed(grant.timeline));
    }
    standby_cluster::check_own_primary(state)?;
    sync_quorum::check_grant(state, grant)?;
    state.standby_leader = None;
    state.missing_told = None;
    state.last_rule = grant.first_rule.id;
    state.live_rules.push(grant.first_rule.clone());
    state.ledger.entries.push(LedgerEntry {
        epoch: grant.epoch,
        member: grant.member.clone(),
        incarnation: grant.incarnation,
        timeline: grant.timeline,
        parent: grant.parent,
        start: grant.start,
        fork: None,
    });
    state.fast_forward = None;
    state.reign = Some(EpochState {
        epoch: grant.epoch,
        holder: grant.member.clone(),
        incarnation: grant.incarnation,
        timeline: grant.timeline,
        start: grant.start,
        phase: Phase::Granted,
        fork: None,
        is_activated: false,
        reason: grant.reason.clone(),
        ended_because: None,
    });
    let loss = grant
        .loss
        .as_ref()
        .map(|loss| format!("; may be lost: {loss}"))
        .unwrap_or_default();
    record_history(
        state,
        at,
        EventKind::Granted,
        Some(&grant.member),
        format!("{}{loss}", grant.reason),
    );
    Ok(Applied::Changed)
}

/// The latest epoch's state, provided that it is `epoch`.
pub(super) fn epoch_state_mut(
    state: &mut ClusterState,
    epoch: Epoch,
) -> Result<&mut EpochState, Rejected> {
    let current = state.epoch();
    match &mut state.reign {
        Some(epoch_state) if epoch_state.epoch == epoch => Ok(epoch_state),
        Some(_) | None => Err(Rejected::WrongEpoch {
            given: epoch,
            due: current,
        }),
    }
}

pub(super) fn require_granted(epoch_state: &EpochState) -> Result<(), Rejected> {
    if epoch_state.phase == Phase::Granted {
        return Ok(());
    }
    Err(Rejected::WrongPhase {
        epoch: epoch_state.epoch,
        phase: epoch_state.phase.to_string(),
        needed: "granted",
    })
}

fn revoke(
    state: &mut ClusterState,
    at: EntryContext,
    epoch: Epoch,
    reason: &str,
) -> Result<Applied, Rejected> {
    let epoch_state = epoch_state_mut(state, epoch)?;
    if epoch_state.phase != Phase::Granted {
        return Ok(Applied::Unchanged);
    }
    epoch_state.phase = Phase::Revoked;
    epoch_state.ended_because = Some(reason.to_owned());
    let holder = epoch_state.holder.clone();
    record_history(
        state,
        at,
        EventKind::Revoked,
        Some(&holder),
        reason.to_owned(),
    );
    Ok(Applied::Changed)
}

fn release(
    state: &mut ClusterState,
    at: EntryContext,
    epoch: Epoch,
    member: &MemberName,
    reason: &str,
) -> Result<Applied, Rejected> {
    // A late `Release` for an earlier epoch is harmless and must succeed, so the sender stops
    // retrying.
    if epoch < state.epoch() {
        return Ok(Applied::Unchanged);
    }
    let epoch_state = epoch_state_mut(state, epoch)?;
    if epoch_state.holder != *member {
        return Err(Rejected::Refused(format!(
            "{member} does not hold epoch {epoch}"
        )));
    }
    if epoch_state.phase == Phase::Released {
        return Ok(Applied::Unchanged);
    }
    epoch_state.phase = Phase::Released;
    epoch_state
        .ended_because
        .get_or_insert_with(|| reason.to_owned());
    record_history(
        state,
        at,
        EventKind::Released,
        Some(member),
        reason.to_owned(),
    );
    Ok(Applied::Changed)
}

fn promoted(
    state: &mut ClusterState,
    at: EntryContext,
    epoch: Epoch,
    member: &MemberName,
    fork: Lsn,
) -> Result<Applied, Rejected> {
    let epoch_state = epoch_state_mut(state, epoch)?;
    if epoch_state.holder != *member {
        return Err(Rejected::Refused(format!(
            "{member} does not hold epoch {epoch}"
        )));
    }
    if let Some(recorded) = epoch_state.fork {
        return if recorded == fork {
            Ok(Applied::Unchanged)
        } else {
            Err(Rejected::Refused(format!(
                "epoch {epoch} forked at {recorded}, not at {fork}"
            )))
        };
    }
    if fork < epoch_state.start {
        return Err(Rejected::Refused(format!(
            "fork LSN {fork} precedes the epoch's start LSN {}",
            epoch_state.start
        )));
    }
    epoch_state.fork = Some(fork);
    if let Some(entry) = state
        .ledger
        .entries
        .iter_mut()
        .find(|entry| entry.epoch == epoch)
    {
        entry.fork = Some(fork);
    }
    record_history(state, at, EventKind::Promoted, Some(member), String::new());
    Ok(Applied::Changed)
}

fn submit_request(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    kind: &RequestKind,
    by: &str,
) -> Result<Applied, Rejected> {
    if let Some(existing) = state.requests.get(id) {
        return if existing.kind == *kind {
            Ok(Applied::Unchanged)
        } else {
            Err(Rejected::Refused(format!(
                "request id {id} is already used by a different request ({})",
                existing.kind.verb()
            )))
        };
    }
    check_request(state, kind)?;
    if let RequestKind::Reinit {
        member,
        force: true,
        ..
    } = kind
    {
        cancel_reinits(state, at, member, by);
    }
    record_request(state, at, id, kind, None, by);
    Ok(Applied::Changed)
}

/// Fails the member's open reinit requests, which a forced reinit supersedes.
fn cancel_reinits(state: &mut ClusterState, at: EntryContext, member: &MemberName, by: &str) {
    let is_reinit = |kind: &RequestKind| matches!(kind, RequestKind::Reinit { member: target, .. } if target == member);
    let reason = format!("superseded by a forced reinit from {by}");
    let mut ended = 0;
    for request in state.requests.values_mut() {
        if request.is_open() && is_reinit(&request.kind) {
            request.step = Step::Ended(RequestOutcome::Failed {
                why: reason.clone(),
            });
            ended += 1;
        }
    }
    if ended > 0 {
        let text = format!("reinit of {member} {reason}");
        record_history(state, at, EventKind::RequestEnded, None, text);
    }
}

/// Records a request that has already been validated.
pub(super) fn record_request(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    kind: &RequestKind,
    limit_ms: Option<u64>,
    by: &str,
) {
    let request = Request {
        id: id.clone(),
        kind: kind.clone(),
        by: by.to_owned(),
        at_unix_ms: at.unix_ms,
        index: at.index,
        step: Step::Accepted,
        limit_ms,
    };
    state.requests.insert(id.clone(), request);
    trim_requests(state);
    record_history(
        state,
        at,
        EventKind::Request,
        None,
        format!("{} by {by}", kind.verb()),
    );
}

/// Checks that `name` is a member that runs PostgreSQL.
pub(super) fn require_database(state: &ClusterState, name: &MemberName) -> Result<(), Rejected> {
    match state.members.get(name).map(|member| member.kind) {
        None => Err(Rejected::UnknownMember(name.clone())),
        Some(MemberKind::Witness) => Err(Rejected::Refused(format!(
            "{name} is a witness: it has no PostgreSQL"
        ))),
        Some(MemberKind::Database) => Ok(()),
    }
}

pub(super) fn check_request(state: &ClusterState, kind: &RequestKind) -> Result<(), Rejected> {
    let target = kind.named_member();
    if let Some(name) = target {
        require_database(state, name)?;
    }
    let holder = state.granted().map(|epoch_state| &epoch_state.holder);
    if kind.moves_primary() {
        standby_cluster::check_own_primary(state)?;
        restore::check_move(state)?;
        if let Some(open) = state.moving_request() {
            return Err(Rejected::Refused(format!(
                "a {} is in progress (request {}); wait for it or cancel it",
                open.kind.verb(),
                open.id
            )));
        }
        if target.is_some() && target == holder {
            return Err(Rejected::Refused(format!(
                "{} is already the primary",
                target.map(MemberName::as_str).unwrap_or_default()
            )));
        }
    }
    if let RequestKind::Reinit {
        from_backup: true,
        from_primary: true,
        ..
    } = kind
    {
        let reason = "cannot reinitialize from both a backup and the primary";
        return Err(Rejected::Refused(reason.to_owned()));
    }
    if *kind == RequestKind::RestartPending {
        let open = state.open_requests();
        if let Some(other) = open.iter().find(|request| request.kind == *kind) {
            return Err(Rejected::Refused(format!(
                "a rolling restart is already in progress (request {})",
                other.id
            )));
        }
    }
    if matches!(kind, RequestKind::Switchover { .. }) && holder.is_none() {
        return Err(Rejected::Refused(
            "there is no primary to switch over from (see `clusterctl status`)".to_owned(),
        ));
    }
    if matches!(kind, RequestKind::Reinit { .. }) && target == holder {
        return Err(Rejected::Refused(
            "cannot reinitialize the primary; switch over first".to_owned(),
        ));
    }
    Ok(())
}

fn trim_requests(state: &mut ClusterState) {
    while state.requests.len() > REQUESTS_KEPT {
        let oldest = state
            .requests
            .values()
            .filter(|request| !request.is_open())
            .min_by_key(|request| request.index)
            .map(|request| request.id.clone());
        match oldest {
            Some(id) => state.requests.remove(&id),
            None => break,
        };
    }
}

fn open_request<'a>(
    state: &'a mut ClusterState,
    id: &RequestId,
) -> Result<&'a mut Request, Rejected> {
    match state.requests.get_mut(id) {
        Some(request) if request.is_open() => Ok(request),
        Some(_) => Err(Rejected::Refused(format!("request {id} has ended"))),
        None => Err(Rejected::Refused(format!("there is no request {id}"))),
    }
}

fn advance(state: &mut ClusterState, id: &RequestId, step: &Step) -> Result<Applied, Rejected> {
    let request = open_request(state, id)?;
    if matches!(step, Step::Ended(_)) {
        return Err(Rejected::Refused(
            "a request cannot be ended by a Step command; use End".to_owned(),
        ));
    }
    let is_new = request.step != *step;
    request.step = step.clone();
    Ok(changed(is_new))
}

fn end(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    outcome: &RequestOutcome,
) -> Result<Applied, Rejected> {
    let request = open_request(state, id)?;
    request.step = Step::Ended(outcome.clone());
    let text = match outcome {
        RequestOutcome::Done { text } => format!("{}: {text}", request.kind.verb()),
        RequestOutcome::Failed { why: reason } => {
            format!("{} failed: {reason}", request.kind.verb())
        }
    };
    record_history(state, at, EventKind::RequestEnded, None, text);
    Ok(Applied::Changed)
}
