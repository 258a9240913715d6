//! Plans the recovery from a permanent loss of the Raft majority, from what each survivor reports.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::apply::{RecoverySpec, recover};
use super::state::{QuorumRecovery, RaftGeneration};
use super::survey::archive::{ArchiveContents, ArchiveState, Reader, plan_replay};
use super::survey::{Finding, Survey};
use crate::base::durability::Mode;
use crate::base::{
    Epoch, Incarnation, MemberKind, MemberName, NodeId, Rejected, TimelineId, WalEnd,
};
use crate::cluster::state::ClusterState;
use crate::features::sites::state::SiteReport;

/// The epochs that are left to the lost majority, beyond the last one in the state or the archive.
pub const EPOCHS_SKIPPED: u64 = 1000;

/// The timeline ids that are left to the lost majority, beyond the last one in the ledger or the
/// archive. The promotion writes a history file for each.
pub const TIMELINES_SKIPPED: u32 = 32;

/// What a member knows, read without a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survivor {
    /// Its Raft node id.
    pub node: NodeId,
    /// The generation of its Raft store.
    pub generation: RaftGeneration,
    /// The term and index of its last log entry.
    pub last_entry: (u64, u64),
    /// The state after that entry. A minority cannot know which entries were committed.
    pub state: ClusterState,
    /// The voters; two sets during a membership change.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The plan that created its Raft store, if one did.
    pub plan: Option<RecoveryPlan>,
    /// The members that were named as lost but answer it.
    pub answering: BTreeSet<MemberName>,
    /// The incarnation of its data directory, if that is usable.
    pub data: Option<Incarnation>,
    /// Its WAL position, if its server is running. This is not the verified end of WAL.
    pub position: Option<WalEnd>,
    /// Whether it could read the WAL archive.
    pub archive: ArchiveState,
    /// What it found there.
    #[serde(default, skip_serializing_if = "ArchiveContents::is_empty")]
    pub contents: ArchiveContents,
}

/// An operator's request to recover.
#[derive(Clone, Debug)]
pub struct RecoveryRequest {
    /// The members that are lost and fenced.
    pub lost: BTreeSet<MemberName>,
    /// Proceed although the archive may have WAL that cannot be replayed.
    pub accept_archive_loss: bool,
    /// The operator and the reason.
    pub by: String,
    /// The time for the history, in Unix milliseconds.
    pub unix_ms: u64,
    /// The random part of the new generation.
    pub random: u32,
}

/// Everything from which a survivor builds its new Raft store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoveryPlan {
    /// The recovery, which `state` also records.
    pub record: QuorumRecovery,
    /// Each survivor, and the generation that it must still have when it receives the plan.
    pub replaces: BTreeMap<MemberName, RaftGeneration>,
    /// The survivor whose state is carried over.
    pub source: MemberName,
    /// The log index from which the new group continues.
    pub index: u64,
    /// The state at that index.
    pub state: ClusterState,
    /// Consequences that the operator must know.
    pub warnings: Vec<String>,
}

impl RecoveryPlan {
    /// Whether `strict` mode requires more standbys than survive, so that no primary can open.
    pub fn blocks_writes(&self) -> bool {
        blocks_writes(&self.state)
    }

    /// Whether an earlier request has stored this plan on a survivor.
    pub fn is_resumed(&self, reports: &BTreeMap<MemberName, Survivor>) -> bool {
        let mut all = reports.values();
        all.any(|report| report.generation == self.record.generation)
    }

    /// The WAL that survives. `site` is the paired site's report, or why there is none. A new plan
    /// needs consent if the survey has an objection.
    pub fn survey(
        &self,
        reports: &BTreeMap<MemberName, Survivor>,
        site: Result<&SiteReport, String>,
    ) -> Survey {
        let survivors = || {
            reports
                .iter()
                .filter(|(name, _)| self.replaces.contains_key(*name))
        };
        let members = survivors().map(|(name, report)| {
            let finding = match (report.data, report.position) {
                (None, _) => Finding::Unaffected("it has no usable data directory"),
                (Some(_), Some(end)) => Finding::Ends(end),
                (Some(_), None) => Finding::Unknown("its end of WAL could not be read".to_owned()),
            };
            (name.clone(), finding)
        });
        let readings = survivors().map(|(_, report)| &report.archive);
        let archive = readings.map(|archive| match archive {
            _ if self.state.settings.standby_cluster.is_some() => {
                Finding::Unaffected("a standby cluster does not archive")
            }
            // Unlike a failover, a recovery may adopt timelines that the ledger lacks.
            ArchiveState::Ends(end) => Finding::Ends(*end),
            ArchiveState::Absent | ArchiveState::Unreadable(_) => {
                Finding::of_archive(&self.state, archive, &ArchiveContents::default())
            }
        });
        let archive = archive.max_by_key(|it| (it.end(), matches!(it, Finding::Unknown(_))));
        let archive = archive.unwrap_or_else(|| Finding::Unknown("no survivor read it".to_owned()));
        Survey::of_recovery(&self.state, members, site, archive)
    }
}

/// Why a recovery is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The existing group can still act.
    #[error(
        "a quorum of the Raft group answers ({0}); use `clusterctl members remove` or `members \
         replace` instead"
    )]
    HasQuorum(String),
    /// These members were named as lost, but are running.
    #[error("named as lost but still answering: {0}; fence each lost host first")]
    Answers(String),
    /// These members were not named as lost, and did not report.
    #[error("neither named as lost nor reachable: {0}; start each one, or add it to --lost")]
    Unaccounted(String),
    /// This name is not a member's.
    #[error("there is no member `{0}` (see `clusterctl list`)")]
    UnknownMember(MemberName),
    /// No database is left.
    #[error("no survivor has a usable data directory; restore a new cluster from the repository")]
    NoData,
    /// The archive may have commits that the new primary would lack.
    #[error("{0}; to proceed without those commits, use --accept-archive-loss")]
    Archive(String),
    /// The state cannot be carried over.
    #[error(transparent)]
    State(#[from] Rejected),
}

/// The survivor with the most recent log, by Raft's election rule. Its log contains every entry
/// that any survivor has applied.
pub fn most_recent(reports: &BTreeMap<MemberName, Survivor>) -> Option<(&MemberName, &Survivor)> {
    let all = reports.iter();
    all.max_by_key(|(_, survivor)| (survivor.generation, survivor.last_entry))
}

/// Returns a new plan, or the earlier one if it has already removed the lost members.
///
/// # Errors
/// [`Refusal`].
pub fn plan(
    request: &RecoveryRequest,
    reports: &BTreeMap<MemberName, Survivor>,
) -> Result<RecoveryPlan, Refusal> {
    let (source_name, source) = most_recent(reports).ok_or(Refusal::NoData)?;
    let old = &source.state;
    let earlier = old.quorum_recovery.as_ref();
    let is_known = |name: &MemberName| {
        old.members.contains_key(name) || earlier.is_some_and(|record| record.lost.contains(name))
    };
    if let Some(name) = request.lost.iter().find(|name| !is_known(name)) {
        return Err(Refusal::UnknownMember(name.clone()));
    }
    let is_repeated = !old.members.keys().any(|name| request.lost.contains(name));
    let mut stored = reports.values().filter_map(|report| report.plan.as_ref());
    let resumed = stored.find(|plan| is_repeated && plan.record.generation == source.generation);
    if resumed.is_none() {
        check_majority_is_lost(request, reports, source)?;
    }
    let (mut survivors, mut missing) = (BTreeMap::new(), Vec::new());
    for name in old.members.keys() {
        match reports.get(name) {
            _ if request.lost.contains(name) => {}
            Some(report) => {
                survivors.insert(name, report);
            }
            None => missing.push(name),
        }
    }
    if !missing.is_empty() {
        return Err(Refusal::Unaccounted(list(missing)));
    }
    match resumed {
        Some(plan) => Ok(plan.clone()),
        None => new_plan(request, &survivors, source_name, source),
    }
}

fn check_majority_is_lost(
    request: &RecoveryRequest,
    reports: &BTreeMap<MemberName, Survivor>,
    source: &Survivor,
) -> Result<(), Refusal> {
    let mut answering: BTreeSet<&MemberName> = BTreeSet::new();
    for (name, report) in reports {
        answering.extend(&report.answering);
        // A survivor that an earlier recovery did not reach cannot vote in this group.
        if report.generation == source.generation || request.lost.contains(name) {
            answering.insert(name);
        }
    }
    let members = &source.state.members;
    let known = answering.iter().filter_map(|name| members.get(*name));
    let nodes: BTreeSet<NodeId> = known
        .flat_map(|member| member.joining.into_iter().chain([member.node]))
        .collect();
    let has_majority =
        |voters: &BTreeSet<NodeId>| voters.intersection(&nodes).count() * 2 > voters.len();
    if source.voters.iter().all(has_majority) {
        return Err(Refusal::HasQuorum(list(answering)));
    }
    answering.retain(|name| request.lost.contains(*name));
    if answering.is_empty() {
        Ok(())
    } else {
        Err(Refusal::Answers(list(answering)))
    }
}

fn new_plan(
    request: &RecoveryRequest,
    survivors: &BTreeMap<&MemberName, &Survivor>,
    source_name: &MemberName,
    source: &Survivor,
) -> Result<RecoveryPlan, Refusal> {
    let old = &source.state;
    let with_data = survivors.iter().filter(|(_, report)| report.data.is_some());
    let most_advanced = with_data.max_by_key(|(_, report)| report.position);
    let Some((most_advanced, _)) = most_advanced.filter(|_| old.system_identifier.is_some()) else {
        return Err(Refusal::NoData);
    };
    let replay = plan_replay(old, &readers(survivors));
    if let Some(problem) = &replay.problem
        && !request.accept_archive_loss
    {
        return Err(Refusal::Archive(problem.clone()));
    }
    let known = old.ledger.highest();
    let highest = known.max(replay.highest.unwrap_or(known));
    // The archive may be all that is left of an earlier recovery.
    let (mut epoch, mut generation) = (old.epoch(), source.generation);
    for report in survivors.values() {
        epoch = epoch.max(report.contents.epoch);
        generation = generation.max(report.contents.generation.unwrap_or(generation));
    }
    // The survivors' view of the synchronous standbys may be stale, and the majority may have
    // continued without them. Only the survival of every database proves anything, and only if the
    // archive shows no primary that they do not know.
    let has_every_database = old.members.iter().all(|(name, member)| {
        member.kind == MemberKind::Witness
            || survivors
                .get(name)
                .is_some_and(|report| report.data.is_some())
    });
    let spec = RecoverySpec {
        record: QuorumRecovery {
            generation: generation.next(request.random),
            lost: request.lost.clone(),
            epoch: Epoch(epoch.0 + replay.adopted.len() as u64 + EPOCHS_SKIPPED),
            archived: replay.end,
            is_lossless: has_every_database && highest == known && replay.problem.is_none(),
        },
        survivors: survivors
            .iter()
            .map(|(name, report)| ((*name).clone(), (report.node, report.data)))
            .collect(),
        timeline: TimelineId(highest.0.saturating_add(TIMELINES_SKIPPED)),
        adopted: replay.adopted,
        most_advanced: (*most_advanced).clone(),
        by: request.by.clone(),
        index: source.last_entry.1 + 1,
        unix_ms: request.unix_ms,
    };
    let state = recover(old, &spec)?;
    let mut warnings: Vec<String> = replay.problem.into_iter().collect();
    warnings.extend(consequences(old, &state));
    for (timeline, fork) in &spec.adopted {
        warnings.push(format!(
            "the lost members began timeline {timeline} at {fork}; it is replayed from the archive"
        ));
    }
    if survivors.values().any(|report| report.contents.is_probed) {
        warnings.push(
            "restore_command cannot list the archive, so WAL after a missing file may be overlooked"
                .to_owned(),
        );
    }
    Ok(RecoveryPlan {
        replaces: survivors
            .iter()
            .map(|(name, report)| ((*name).clone(), report.generation))
            .collect(),
        source: source_name.clone(),
        index: spec.index,
        warnings,
        record: spec.record,
        state,
    })
}

fn readers<'a>(survivors: &BTreeMap<&'a MemberName, &'a Survivor>) -> Vec<Reader<'a>> {
    let mut readers = Vec::new();
    for (&name, &report) in survivors {
        readers.push(Reader {
            name,
            has_data: report.data.is_some(),
            position: report.position,
            archive: &report.archive,
            contents: &report.contents,
        });
    }
    readers
}

fn blocks_writes(state: &ClusterState) -> bool {
    let settings = &state.settings;
    settings.mode == Mode::Strict
        && settings.standby_cluster.is_none()
        && settings.k_min as usize >= state.databases().count()
}

fn consequences(old: &ClusterState, new: &ClusterState) -> Vec<String> {
    let mut warnings = Vec::new();
    if blocks_writes(new) {
        warnings.push(
            "mode strict is kept and too few standbys survive, so writes will block; add members, \
             or run `clusterctl settings set mode=sync`"
                .to_owned(),
        );
    } else if new.databases().count() == 1 {
        warnings.push("only one copy of the data is left until members are added".to_owned());
    }
    let mut databases = new.databases();
    if databases.all(|(name, _)| new.never_promoted(name).is_some()) {
        warnings.push(
            "tags or maintenance mode exclude every survivor from promotion; change them after \
             the recovery, or run `clusterctl failover`"
                .to_owned(),
        );
    }
    for request in old.open_requests() {
        let verb = request.kind.verb();
        warnings.push(format!("request {} ({verb}) is cancelled", request.id));
    }
    if old.pause.is_some() {
        warnings.push("the pause ends".to_owned());
    }
    warnings
}

fn list<'a>(names: impl IntoIterator<Item = &'a MemberName>) -> String {
    let names: Vec<&str> = names.into_iter().map(MemberName::as_str).collect();
    names.join(", ")
}
