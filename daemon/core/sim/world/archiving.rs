//! A model of WAL archiving with outages, in which standbys retain little WAL.
//!
//! S17: every segment that a primary has completed, and that the current primary's timeline includes, is
//! archived, or some member is going to archive it. There are two excuses: the loss of a disk, and a
//! failover in `async` mode that abandons the segment, even if a later failover returns to it.
//!
//! The model draws its own random numbers and changes nothing else, so it leaves the schedules as they are.

use std::collections::BTreeSet;
use std::ops::Range;

use cluster_core::features::backups::coverage::ArchiveCoverage;
use cluster_core::features::backups::state::archive_position::{ArchivePosition, Inheritance};
use cluster_core::{Epoch, Lsn, TimelineId};

use crate::faults::mutant::Mutant;
use crate::world::World;
use crate::world::network::{MS, Micros};
use crate::world::postgres::Data;
use crate::world::random::Random;

const SEGMENT_BYTES: u64 = 256;
const STEP: Micros = 200 * MS;

/// A segment's number and timeline.
type Segment = (u64, TimelineId);

fn span(number: u64) -> Range<Lsn> {
    Lsn(number * SEGMENT_BYTES)..Lsn((number + 1) * SEGMENT_BYTES)
}

/// The complete segments of `data` from `start` on.
fn segments(data: &Data, start: Lsn) -> impl Iterator<Item = Segment> {
    (start.0 / SEGMENT_BYTES..data.end.0 / SEGMENT_BYTES).filter_map(|number| {
        let mut history = data.history.iter();
        let (timeline, _) = history.rfind(|(_, begin)| *begin < span(number).end)?;
        Some((number, *timeline))
    })
}

fn includes(data: &Data, (number, timeline): &Segment) -> bool {
    data.end_on(*timeline) >= Some(span(*number).end)
}

fn last_boundary(data: &Data) -> Lsn {
    span(data.end.0 / SEGMENT_BYTES).start
}

/// One member's files and memory.
#[derive(Clone, Debug, Default)]
struct Host {
    oldest_wal: Lsn,
    /// The segments that are marked as ready.
    ready: BTreeSet<Segment>,
    /// As a primary, it has marked the segments before this LSN.
    marked: Lsn,
    /// The timeline that it was last promoted onto.
    promoted: Option<TimelineId>,
    since: Lsn,
    /// Its own last position, and the latest that it has seen in a report.
    position: Option<ArchivePosition>,
    seen: Option<ArchivePosition>,
    backlog: Option<Lsn>,
    stranded: BTreeSet<Segment>,
}

/// The state of the model.
pub struct Archiving {
    hosts: Vec<Host>,
    /// The segments that primaries have completed, and that the archive lacks.
    missing: BTreeSet<Segment>,
    is_down: bool,
    next_step: Micros,
    random: Random,
}

impl Archiving {
    pub fn new(seed: u64, count: usize) -> Archiving {
        Archiving {
            hosts: vec![Host::default(); count],
            missing: BTreeSet::new(),
            is_down: false,
            next_step: 0,
            random: Random::new(seed ^ 0xA2C4),
        }
    }

    /// Submits what a new primary has inherited, and what it has written since.
    fn mark(&mut self, node: usize, data: &Data) {
        let host = &mut self.hosts[node];
        if host.promoted.replace(data.timeline()) != Some(data.timeline()) {
            let mut before = data.clone();
            if let [.., _, (_, fork)] = data.history[..] {
                before.history.pop();
                before.end = fork;
            }
            let Inheritance { first, since } =
                Inheritance::of(host.seen, host.oldest_wal, before.wal_end());
            let first = first.map_or(Lsn::ZERO, |it| it.lsn).max(host.oldest_wal);
            host.ready.extend(segments(&before, first));
            (host.since, host.marked) = (since, last_boundary(&before));
        }
        host.ready.extend(segments(data, host.marked));
        self.missing.extend(segments(data, host.marked));
        host.marked = last_boundary(data);
    }

    fn keep(
        &mut self,
        node: usize,
        candidates: impl IntoIterator<Item = Segment>,
        is_stranded: impl Fn(&Segment) -> bool,
    ) {
        let stranded = candidates.into_iter().filter(is_stranded);
        self.hosts[node].stranded.extend(stranded);
    }
}

impl World {
    /// Runs `change` with the model, until a restore or an upgrade replaces the data.
    fn with_archiving(&mut self, change: impl FnOnce(&mut World, &mut Archiving)) {
        let newest = self.log.newest();
        let is_replaced = newest.restore.is_some() || newest.upgrades != Default::default();
        if let Some(mut model) = self.archiving.take().filter(|_| !is_replaced) {
            change(self, &mut model);
            self.archiving = Some(model);
        }
    }

    pub fn advance_archiving(&mut self) {
        self.with_archiving(|world, model| {
            for (node, host) in world.nodes.iter().enumerate() {
                if let (Some(_), Some(data)) = (host.postgres.writable(), &host.postgres.data) {
                    model.mark(node, data);
                }
            }
            if world.now >= model.next_step {
                model.next_step = world.now + STEP;
                model.is_down ^= model.random.chance(if model.is_down { 15 } else { 40 });
                for node in (0..world.nodes.len()).filter(|it| world.is_responsive(*it)) {
                    world.archive_on(node, model);
                    world.follow_backlog(node, model);
                }
                world.check_archive(model);
            }
        });
    }

    fn archive_on(&self, node: usize, model: &mut Archiving) {
        let (host, postgres) = (&mut model.hosts[node], &self.nodes[node].postgres);
        let primary = postgres.writable().and(postgres.data.as_ref());
        for _ in 0..if model.is_down { 0 } else { 8 } {
            let own = primary.and_then(|_| host.ready.pop_first());
            for segment in own.into_iter().chain(host.stranded.pop_first()) {
                model.missing.remove(&segment);
            }
        }
        let Some(data) = primary else { return };
        let current = (host.marked.0 / SEGMENT_BYTES, data.timeline());
        let (number, timeline) = host.ready.first().copied().unwrap_or(current);
        host.position = Some(ArchivePosition {
            epoch: self.nodes[node].durable.promoted,
            timeline: Some(timeline),
            start: span(number).start,
            since: host.since,
            is_late: host.ready.len() > 1,
        });
        if model.random.chance(50) {
            host.oldest_wal = host.oldest_wal.max(span(number).start);
        }
    }

    /// What the node knows of the primary that it would follow.
    fn archive_coverage(&self, node: usize, model: &Archiving) -> Option<ArchiveCoverage> {
        let epoch = self.state_of(node).followable()?;
        let primary = &model.hosts[self.index_of(&epoch.holder)?];
        let position = primary.position.filter(|it| it.epoch == epoch.epoch);
        (primary.promoted == Some(epoch.timeline)).then_some(ArchiveCoverage {
            timeline: epoch.timeline,
            oldest_wal: primary.oldest_wal,
            since: primary.since,
            position,
        })
    }

    /// Reports reach a member late, and a standby sometimes loses its slot.
    fn follow_backlog(&self, node: usize, model: &mut Archiving) {
        let (host, ledger) = (&self.nodes[node], &self.state_of(node).ledger);
        let coverage = self
            .archive_coverage(node, model)
            .filter(|it| it.position.is_some());
        let (Some(coverage), Some(data)) = (coverage, &host.postgres.data) else {
            return;
        };
        if !host.postgres.runs() || model.random.chance(500) {
            return;
        }
        let start = model.hosts[node]
            .backlog
            .filter(|_| self.mutant != Mutant::DropsUnarchivedWal);
        if let Some(start) = start.map(|it| it.max(model.hosts[node].oldest_wal)) {
            let is_stranded = |it: &Segment| coverage.stranded(ledger, it.1, span(it.0)).is_some();
            model.keep(node, segments(data, start), is_stranded);
        }
        let (own, is_standby) = (&mut model.hosts[node], host.durable.promoted == Epoch::NONE);
        (own.seen, own.backlog) = (coverage.position, coverage.backlog().filter(|_| is_standby));
        if is_standby {
            let has_lost_slot = model.random.chance(30);
            let retained = if has_lost_slot {
                data.end
            } else {
                coverage.oldest_wal
            };
            own.oldest_wal = own.oldest_wal.max(retained.min(last_boundary(data)));
        }
    }

    /// Runs before an attach, a rewind or a clone.
    pub fn keep_unarchived_wal(&mut self, node: usize) {
        self.with_archiving(|world, model| {
            let Some(coverage) = world.archive_coverage(node, model) else {
                // The daemon would wait for the report, which must not change the schedule.
                let ready = std::mem::take(&mut model.hosts[node].ready);
                return model.keep(node, ready, |_| true);
            };
            let ledger = &world.state_of(node).ledger;
            let is_stranded = |it: &Segment| {
                world.mutant != Mutant::DropsUnarchivedWal
                    && coverage.stranded(ledger, it.1, span(it.0)).is_some()
            };
            let ready = std::mem::take(&mut model.hosts[node].ready);
            if let Some(primary) = world.current_primary_data().filter(|_| !world.is_sync()) {
                let is_abandoned = |it: &Segment| ready.contains(it) && !includes(primary, it);
                model.missing.retain(|it| !is_abandoned(it));
            }
            model.keep(node, ready, is_stranded);
        });
    }

    /// A rewind or a clone leaves only the latest WAL.
    pub fn reset_oldest_wal(&mut self, node: usize) {
        self.with_archiving(|world, model| {
            let oldest = world.nodes[node].postgres.data.as_ref().map(last_boundary);
            model.hosts[node].oldest_wal = oldest.unwrap_or_default();
        });
    }

    /// The segments that this member was going to archive may be lost with its disk.
    pub fn lose_unarchived_wal(&mut self, node: usize) {
        self.with_archiving(|_, model| {
            let host = std::mem::take(&mut model.hosts[node]);
            model
                .missing
                .retain(|it| !host.ready.contains(it) && !host.stranded.contains(it));
        });
    }

    fn current_primary_data(&self) -> Option<&Data> {
        self.intact_data(self.index_of(&self.log.newest().followable()?.holder)?)
    }

    fn check_archive(&mut self, model: &mut Archiving) {
        let Some(data) = self.current_primary_data() else {
            return;
        };
        let is_due = |it: &&Segment| includes(data, it);
        let is_held = |it: &Segment| {
            model
                .hosts
                .iter()
                .any(|host| host.ready.contains(it) || host.stranded.contains(it))
        };
        // One member holds most of a long backlog, and a merge is much faster than a search for each.
        let ready = model.hosts.iter().map(|host| &host.ready);
        let longest = ready.max_by_key(|it| it.len()).expect("there are members");
        let others = model.missing.difference(longest);
        if let Some((number, timeline)) = others.filter(is_due).find(|it| !is_held(it)) {
            self.violated(&format!(
                "S17: no member will archive segment {number} of timeline {timeline}"
            ));
        }
    }
}
