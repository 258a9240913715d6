//! Decides how much of the WAL archive the survivors of a lost majority can replay.
//!
//! The result is a prediction from reported positions. The first grant verifies it against the
//! sealed ends of WAL.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::{Epoch, Lsn, MemberName, TimelineId, WalEnd};
use crate::cluster::state::ClusterState;
use crate::features::quorum_recovery::state::RaftGeneration;

/// The result of reading the WAL archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveState {
    /// No archive is configured, or it has no WAL.
    Absent,
    /// The end of its newest timeline.
    Ends(WalEnd),
    /// It could not be read, for this reason.
    Unreadable(String),
}

/// What a survivor found in the WAL archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveContents {
    /// The survivor's own timeline and all later ones, in ascending order.
    pub timelines: Vec<ArchivedTimeline>,
    /// The latest epoch that archived WAL, if the archive records that.
    pub epoch: Epoch,
    /// The latest Raft generation that marked the repository.
    pub generation: Option<RaftGeneration>,
    /// The archive cannot be listed, so files were requested by name.
    pub is_probed: bool,
}

impl ArchiveContents {
    /// Whether nothing was found.
    pub fn is_empty(&self) -> bool {
        *self == ArchiveContents::default()
    }

    /// The end of the newest timeline that has WAL.
    pub fn end(&self) -> Option<WalEnd> {
        self.timelines.iter().rev().find_map(ArchivedTimeline::end)
    }
}

/// A timeline that has a history file or WAL in the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedTimeline {
    /// The timeline.
    pub id: TimelineId,
    /// Where it leaves its parent, if a history file shows that this cluster began it.
    pub fork: Option<WalEnd>,
    /// Its WAL, in ascending order.
    pub ranges: Vec<WalRange>,
}

impl ArchivedTimeline {
    pub(super) fn end(&self) -> Option<WalEnd> {
        let (timeline, lsn) = (self.id, self.ranges.last()?.last_record);
        Some(WalEnd { timeline, lsn })
    }
}

/// Archived WAL without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalRange {
    /// The start of its first segment.
    pub from: Lsn,
    /// The end of its bytes.
    pub to: Lsn,
    /// The end of its last complete record.
    pub last_record: Lsn,
}

/// One survivor's data and its view of the archive.
pub(crate) struct Reader<'a> {
    pub name: &'a MemberName,
    pub has_data: bool,
    pub position: Option<WalEnd>,
    pub archive: &'a ArchiveState,
    pub contents: &'a ArchiveContents,
}

/// What a recovery takes from the archive.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    /// The position that the new primary must reach.
    pub end: Option<WalEnd>,
    /// The timelines on the way there that the ledger lacks, oldest first, each with its fork.
    pub adopted: Vec<(TimelineId, WalEnd)>,
    /// The highest timeline id in the archive.
    pub highest: Option<TimelineId>,
    /// Commits that may be archived and will not be replayed.
    pub problem: Option<String>,
}

/// The part of a history that is on one timeline.
#[derive(Clone, Copy)]
struct Span {
    timeline: TimelineId,
    from: Lsn,
    until: Lsn,
}

impl Span {
    fn contains(self, at: WalEnd) -> bool {
        self.timeline == at.timeline && at.lsn <= self.until
    }

    fn at(self, lsn: Lsn) -> WalEnd {
        let timeline = self.timeline;
        WalEnd { timeline, lsn }
    }
}

impl Reader<'_> {
    fn timelines(&self) -> Vec<ArchivedTimeline> {
        match self.archive {
            // An earlier version reports only the end.
            ArchiveState::Ends(end) if self.contents.timelines.is_empty() => {
                vec![ArchivedTimeline {
                    id: end.timeline,
                    fork: None,
                    ranges: vec![WalRange {
                        from: Lsn::ZERO,
                        to: end.lsn,
                        last_record: end.lsn,
                    }],
                }]
            }
            ArchiveState::Ends(_) | ArchiveState::Absent | ArchiveState::Unreadable(_) => {
                self.contents.timelines.clone()
            }
        }
    }

    fn end(&self) -> Option<WalEnd> {
        match self.archive {
            ArchiveState::Ends(end) => Some(*end),
            ArchiveState::Absent | ArchiveState::Unreadable(_) => None,
        }
    }

    /// The last archived position of `history` that its WAL connects to. A survivor whose position
    /// is unknown is assumed to connect everywhere.
    fn reach(&self, history: &[Span]) -> Option<WalEnd> {
        let first = match self.position {
            Some(own) => history.iter().position(|span| span.contains(own))?,
            None => 0,
        };
        let (timelines, mut reached) = (self.timelines(), None);
        let mut covered = self.position.map(|own| own.lsn);
        for span in &history[first..] {
            for range in ranges_of(&timelines, span.timeline) {
                if covered.is_some_and(|covered| covered < range.from) {
                    break;
                }
                covered = covered.map(|covered| covered.max(range.to).min(span.until));
                // Replay cannot be stopped at a fork unless the next timeline is there too.
                if span.from < range.last_record && range.last_record <= span.until {
                    reached = Some(span.at(range.last_record));
                }
            }
        }
        reached
    }
}

fn ranges_of(timelines: &[ArchivedTimeline], id: TimelineId) -> &[WalRange] {
    match timelines.iter().find(|timeline| timeline.id == id) {
        Some(timeline) => &timeline.ranges,
        None => &[],
    }
}

/// Follows the cluster's latest history as far as any survivor can.
pub(crate) fn plan_replay(state: &ClusterState, readers: &[Reader]) -> Replay {
    let all = readers.iter().flat_map(Reader::timelines);
    let highest = all.map(|timeline| timeline.id).max();
    let best = readers.iter().max_by_key(|reader| reader.end());
    let Some((best, archive_end)) = best.and_then(|best| Some((best, best.end()?))) else {
        return Replay {
            highest,
            problem: readers.iter().find_map(unreadable),
            ..Replay::default()
        };
    };
    let timelines = best.timelines();
    let unknown = unknown_ancestry(state, &timelines, archive_end.timeline);
    let mut adopted = unknown.clone().unwrap_or_default();
    let history = latest_history(state, readers, &timelines, &adopted);
    let with_data = || readers.iter().filter(|reader| reader.has_data);
    let end = with_data()
        .filter_map(|reader| reader.reach(&history))
        .max();
    let positions = with_data().filter_map(|reader| reader.position);
    let in_history = positions.filter(|own| history.iter().any(|span| span.contains(*own)));
    let kept = in_history.max().max(end);
    let mut unused = Vec::new();
    for span in &history {
        unused.extend(unused_ranges(&timelines, *span, kept));
    }
    let cause = if unknown.is_none() {
        let later = timelines.iter();
        for timeline in later.filter(|timeline| timeline.id > state.ledger.highest()) {
            let span = Span {
                timeline: timeline.id,
                from: timeline.fork.map_or(Lsn::ZERO, |fork| fork.lsn),
                until: Lsn(u64::MAX),
            };
            unused.extend(unused_ranges(&timelines, span, None));
        }
        "no history file shows that this cluster began that timeline"
    } else if kept.is_none() {
        "the WAL of every survivor has diverged from it"
    } else {
        "the WAL that leads there is missing, or no survivor with data can read it"
    };
    adopted.retain(|(id, _)| end.is_some_and(|end| *id <= end.timeline));
    Replay {
        end,
        adopted,
        highest,
        problem: (!unused.is_empty()).then(|| {
            format!(
                "the WAL archive continues to {archive_end}, but {cause}; not replayed: {}",
                unused.join(", ")
            )
        }),
    }
}

fn unreadable(reader: &Reader) -> Option<String> {
    let ArchiveState::Unreadable(cause) = reader.archive else {
        return None;
    };
    Some(format!(
        "the WAL archive may have later commits, but {} cannot read it: {cause}",
        reader.name
    ))
}

/// The timelines from the ledger to `newest`, oldest first. `None` if they cannot be traced.
fn unknown_ancestry(
    state: &ClusterState,
    timelines: &[ArchivedTimeline],
    newest: TimelineId,
) -> Option<Vec<(TimelineId, WalEnd)>> {
    let (mut ancestry, mut id) = (Vec::new(), newest);
    while id > state.ledger.highest() {
        state.own_epoch_state()?;
        let timeline = timelines.iter().find(|timeline| timeline.id == id)?;
        let fork = timeline.fork.filter(|fork| fork.timeline < id)?;
        ancestry.insert(0, (id, fork));
        id = fork.timeline;
    }
    let is_known = ancestry.is_empty() || state.ledger.position(id, Lsn::ZERO).is_some();
    is_known.then_some(ancestry)
}

/// The history of the latest primary that is known to have been promoted, oldest span first.
fn latest_history(
    state: &ClusterState,
    readers: &[Reader],
    timelines: &[ArchivedTimeline],
    adopted: &[(TimelineId, WalEnd)],
) -> Vec<Span> {
    if state.own_epoch_state().is_none() {
        return Vec::new();
    }
    let has_wal = |id: TimelineId| {
        let mut positions = readers.iter().filter_map(|reader| reader.position);
        !ranges_of(timelines, id).is_empty() || positions.any(|own| own.timeline == id)
    };
    let mut entries = state.ledger.entries.iter();
    let promoted = entries.rfind(|entry| entry.fork.is_some() || has_wal(entry.timeline));
    let known = promoted.map_or(state.ledger.base, |entry| entry.timeline);
    let mut timeline = adopted.last().map_or(known, |(id, _)| *id);
    let (mut history, mut until) = (Vec::new(), Lsn(u64::MAX));
    let newest_first = state.ledger.forks().rev();
    let by_timeline: BTreeMap<_, _> = newest_first.map(|entry| (entry.timeline, entry)).collect();
    loop {
        let recorded = by_timeline.get(&timeline).map(|entry| WalEnd {
            timeline: entry.parent,
            lsn: entry.fork(),
        });
        let archived = adopted.iter().find(|(id, _)| *id == timeline);
        let fork = archived.map(|(_, fork)| *fork).or(recorded);
        history.push(Span {
            timeline,
            from: fork.map_or(Lsn::ZERO, |fork| fork.lsn),
            until,
        });
        let Some(fork) = fork else {
            history.reverse();
            return history;
        };
        (timeline, until) = (fork.timeline, fork.lsn);
    }
}

/// Describes the archived WAL of `span` that comes after `kept`.
fn unused_ranges(timelines: &[ArchivedTimeline], span: Span, kept: Option<WalEnd>) -> Vec<String> {
    let start = match kept {
        Some(kept) if kept.timeline > span.timeline => return Vec::new(),
        Some(kept) if kept.timeline == span.timeline => kept.lsn,
        Some(_) | None => span.from,
    };
    let describe = |range: &WalRange| {
        let (from, to) = (range.from.max(start), range.last_record.min(span.until));
        (from < to).then(|| format!("timeline {} from {from} to {to}", span.timeline))
    };
    let ranges = ranges_of(timelines, span.timeline);
    ranges.iter().filter_map(describe).collect()
}
