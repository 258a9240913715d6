//! Selects the synchronous standbys from the settings, tags, zones and observed standby state.
//!
//! The function is pure: hysteresis comes from input durations, such as how long a standby has been
//! late. The last standby is never removed merely because the primary cannot reach it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::durability::Mode;
use crate::base::{Incarnation, MemberName, SyncQuorum};
use crate::features::settings::values::Settings;

/// A standby that has not acknowledged WAL for this long is stalled. With the `lan` preset it
/// leaves the sync quorum within 2 s.
pub const STALLED_AFTER: Duration = Duration::from_secs(1);

/// A volume counts as hung if no write probe has completed for this long; probes run every second
/// and take milliseconds. This is less than the half lease after which the primary's network is
/// blamed (1.5 s with `lan`).
pub const VOLUME_HUNG_AFTER: Duration = Duration::from_millis(1300);

/// How long a standby that was stalled or disconnected must stream before it joins a sync quorum
/// that already has enough standbys.
pub const PROBATION: Duration = Duration::from_secs(30);

/// Whether the leader can reach a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reachability {
    /// The leader has a recent report.
    Reachable,
    /// The leader has no recent report.
    Unreachable,
    /// There is no report, but the leader was elected too recently to tell.
    #[default]
    Unknown,
}

/// The inputs for selecting one standby.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StandbyFacts {
    /// Its incarnation, as recorded in the cluster state.
    pub incarnation: Option<Incarnation>,
    /// Its synchronous priority; 0 means never synchronous.
    pub priority: u32,
    /// It is in maintenance, which is why the priority is 0.
    pub in_maintenance: bool,
    /// Its server is about to be stopped or restarted, which is why the priority is 0.
    pub is_leaving: bool,
    /// It is in the primary's zone. Always false if no zones are configured.
    pub is_in_zone_of_primary: bool,
    /// Whether the leader can reach it.
    pub reachability: Reachability,
    /// Its daemon has been unreachable for long. A failover would wait for its seal in vain, so it
    /// stays synchronous only while no other standby can replace it.
    pub cannot_seal: bool,
    /// Why it cannot acknowledge commits, according to its own daemon.
    pub cannot_acknowledge: Option<String>,
    /// The primary has a walsender with its application name.
    pub is_connected: bool,
    /// How long it has been verified to stream without interruption.
    pub verified_for: Option<Duration>,
    /// How long it has not acknowledged WAL, as seen by the primary.
    pub late_for: Option<Duration>,
    /// While it is late, how long ago its flush position last advanced.
    pub progress_age: Option<Duration>,
    /// How long it has been trying to connect to this primary, by its own report.
    pub connecting_for: Option<Duration>,
    /// It was stalled or disconnected in this epoch and has not completed its probation since.
    pub has_failed: bool,
}

impl StandbyFacts {
    /// Why its priority is 0.
    pub fn exclusion_reason(&self) -> &'static str {
        match (self.in_maintenance, self.is_leaving) {
            (true, _) => "is in maintenance",
            (false, true) => "is about to be stopped",
            (false, false) => "is tagged nosync",
        }
    }

    /// Its priority when choosing among standbys that stream.
    fn rank(&self) -> u32 {
        if self.cannot_seal { 0 } else { self.priority }
    }

    /// Whether it is late, but shows no other sign of a fault.
    pub(super) fn is_only_late(&self) -> bool {
        is_late(self)
            && self.priority > 0
            && self.cannot_acknowledge.is_none()
            && self.reachability != Reachability::Unreachable
    }

    /// Whether it is connected and acknowledges WAL in time.
    pub fn acknowledges(&self) -> bool {
        self.is_connected && self.late_for.is_none_or(|late| late < STALLED_AFTER)
    }
}

/// The result of the selection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// The sync quorum needs no change.
    Unchanged,
    /// In `strict` mode, too few standbys acknowledge and `k` cannot be reduced.
    TooFew {
        /// How many standbys acknowledge now.
        confirm: usize,
    },
    /// No synchronous standby acknowledges, although the leader can reach them: the primary's
    /// network is at fault.
    PrimaryIsolated {
        /// How long this has been the case.
        lasted: Duration,
    },
    /// The sync quorum should change.
    Changed(Change),
}

/// The next sync quorum and how it differs from the current one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// The number of acknowledgements per commit.
    pub k: u32,
    /// The standbys that may acknowledge.
    pub set: BTreeMap<MemberName, Incarnation>,
    /// The standbys added.
    pub joining: Vec<MemberName>,
    /// The standbys removed, each with the cause.
    pub leaving: Vec<(MemberName, String)>,
}

/// The classification of the current synchronous standbys.
#[derive(Default)]
struct Classified {
    acknowledging: BTreeSet<MemberName>,
    /// Late or ineligible standbys that cannot be removed yet.
    kept: BTreeSet<MemberName>,
    leaving: BTreeMap<MemberName, String>,
    isolated_for: Option<Duration>,
}

/// Selects the sync quorum to follow `current`, the latest one of the epoch.
pub fn select_quorum(
    settings: &Settings,
    current: &SyncQuorum,
    facts: &BTreeMap<MemberName, StandbyFacts>,
) -> Selection {
    let k = settings.wanted_k();
    if k == 0 {
        let leaving = current.set.keys();
        let leaving = leaving.map(|name| (name.clone(), "the mode is async".to_owned()));
        return compare(
            current,
            Change {
                leaving: leaving.collect(),
                ..Change::default()
            },
        );
    }
    let classified = classify(current, facts);
    let mut pool: BTreeSet<MemberName> = classified
        .acknowledging
        .union(&classified.kept)
        .cloned()
        .collect();
    // A standby that is on its way out stays only until another one replaces it.
    let stays = |name: &&MemberName| facts.get(*name).is_some_and(|standby| standby.rank() > 0);
    let is_short = (pool.iter().filter(stays).count() as u64) < u64::from(k);
    let is_local = |name: &&MemberName| facts.get(*name).is_some_and(|it| it.is_in_zone_of_primary);
    let lacks_other_zone = pool.iter().filter(stays).all(|name| is_local(&name));
    for (name, standby) in facts {
        let is_member =
            current.set.get(name).copied() == standby.incarnation && is_member(current, name);
        let is_proven = standby.verified_for.is_some_and(|proven| {
            is_short
                || lacks_other_zone && !standby.is_in_zone_of_primary
                || standby.reachability == Reachability::Reachable
                    && (!standby.has_failed || proven >= PROBATION)
        });
        if !is_member
            && standby.priority > 0
            && is_proven
            && standby.late_for.is_none()
            && standby.is_connected
        {
            pool.insert(name.clone());
        }
    }
    let chosen = choose(&pool, k, facts);
    // Preferences by tag or zone apply only if enough of the preferred standbys acknowledge.
    let confirmed = chosen
        .iter()
        .filter(|name| acknowledges(facts, name))
        .count() as u64;
    // A quorum that is in one zone already cannot be made to wait for another.
    let keeps_zones = settings.requires_other_zone()
        && facts.values().any(|it| !it.is_in_zone_of_primary)
        && current.set.keys().filter(is_local).count() < current.k as usize;
    let chosen = if confirmed >= u64::from(k) || keeps_zones {
        chosen
    } else {
        pool
    };
    let possible = u32::try_from(chosen.len()).unwrap_or(u32::MAX);
    let next_k = k.min(possible);
    if settings.mode == Mode::Strict && next_k < settings.k_min
        || keeps_zones && chosen.iter().filter(is_local).count() >= next_k as usize
    {
        return Selection::TooFew {
            confirm: classified.acknowledging.len(),
        };
    }
    let change = change(current, facts, &chosen, next_k, &classified.leaving);
    match (compare(current, change), classified.isolated_for) {
        (Selection::Unchanged, Some(lasted)) => Selection::PrimaryIsolated { lasted },
        (answer, _) => answer,
    }
}

fn is_member(current: &SyncQuorum, name: &MemberName) -> bool {
    current.set.contains_key(name)
}

fn acknowledges(facts: &BTreeMap<MemberName, StandbyFacts>, name: &MemberName) -> bool {
    facts.get(name).is_some_and(StandbyFacts::acknowledges)
}

fn classify(current: &SyncQuorum, facts: &BTreeMap<MemberName, StandbyFacts>) -> Classified {
    let mut classified = Classified::default();
    let (mut late, mut ineligible) = (Vec::new(), Vec::new());
    let mut is_unclear = false;
    for (name, incarnation) in &current.set {
        let Some(standby) = facts.get(name) else {
            classified
                .leaving
                .insert(name.clone(), "is no longer a cluster member".to_owned());
            continue;
        };
        if standby.incarnation != Some(*incarnation) {
            let cause = "its data directory was replaced".to_owned();
            classified.leaving.insert(name.clone(), cause);
        } else if is_late(standby) {
            late.push((name, standby));
        } else if standby.priority > 0 {
            classified.acknowledging.insert(name.clone());
        } else {
            ineligible.push((name, standby));
        }
    }
    // A standby that acknowledges shows that the primary's network works, and is kept until it has
    // a replacement.
    let has_eligible = !classified.acknowledging.is_empty();
    // So does one that is ready to join, such as a standby on probation.
    let mut spares = facts
        .iter()
        .filter(|(name, _)| !is_member(current, name))
        .map(|(_, standby)| standby)
        .filter(|standby| {
            standby.priority > 0 && standby.verified_for.is_some() && standby.acknowledges()
        });
    is_unclear |= spares.clone().next().is_some();
    let has_any =
        has_eligible || !ineligible.is_empty() || spares.any(|standby| standby.late_for.is_none());
    let late = late.into_iter().map(|entry| (entry, has_any));
    let ineligible = ineligible.into_iter().map(|entry| (entry, has_eligible));
    for ((name, standby), others_suffice) in late.chain(ineligible) {
        match why_drop(standby, others_suffice) {
            Some(cause) => {
                classified.leaving.insert(name.clone(), cause);
            }
            None => {
                classified.kept.insert(name.clone());
                is_unclear |= standby.reachability != Reachability::Reachable;
                // Time during which the standby was down or not configured for this primary does
                // not count against the primary, and neither does a backlog that it is working off.
                let late_for = standby.late_for.unwrap_or_default();
                let lasted = [standby.connecting_for, standby.progress_age]
                    .into_iter()
                    .flatten()
                    .fold(late_for, Duration::min);
                let shortest = classified
                    .isolated_for
                    .map_or(lasted, |shortest| shortest.min(lasted));
                classified.isolated_for = standby.late_for.and(Some(shortest));
            }
        }
    }
    if !classified.acknowledging.is_empty() || is_unclear {
        classified.isolated_for = None;
    }
    classified
}

/// Whether the standby has been late for too long, or is late and known to be down.
fn is_late(standby: &StandbyFacts) -> bool {
    let is_down = standby.cannot_acknowledge.is_some() && !standby.is_connected;
    is_down && standby.late_for.is_some()
        || standby.late_for.is_some_and(|late| late >= STALLED_AFTER)
}

/// Why the standby can be removed: it reports a fault itself, the leader cannot reach it either, or
/// other standbys acknowledge.
///
/// The primary's report alone never removes the last standby. Otherwise a primary that is losing
/// its network could switch to asynchronous replication just before it disappears, and prevent a
/// failover.
fn why_drop(standby: &StandbyFacts, others_suffice: bool) -> Option<String> {
    if let Some(cause) = &standby.cannot_acknowledge {
        return Some(cause.clone());
    }
    if standby.reachability == Reachability::Unreachable {
        return Some("is unreachable".to_owned());
    }
    if !others_suffice {
        return None;
    }
    Some(if standby.priority == 0 {
        standby.exclusion_reason().to_owned()
    } else {
        "is not acknowledging commits in time".to_owned()
    })
}

/// Selects whole priority classes, highest first, until there are `k` standbys. If another zone is
/// available, fewer than `k` come from the primary's zone, so that every acknowledged commit is in
/// two zones.
fn choose(
    pool: &BTreeSet<MemberName>,
    k: u32,
    facts: &BTreeMap<MemberName, StandbyFacts>,
) -> BTreeSet<MemberName> {
    let fact = |name: &MemberName| facts.get(name).cloned().unwrap_or_default();
    let has_other_zone = pool.iter().any(|name| !fact(name).is_in_zone_of_primary);
    let mut by_priority: Vec<(u32, &MemberName)> =
        pool.iter().map(|name| (fact(name).rank(), name)).collect();
    by_priority.sort_by(|left, right| right.0.cmp(&left.0).then_with(|| left.1.cmp(right.1)));
    let mut chosen = BTreeSet::new();
    let mut in_primary_zone = 0;
    let mut class = None;
    for (priority, name) in by_priority {
        if class != Some(priority) && chosen.len() as u64 >= u64::from(k) {
            break;
        }
        class = Some(priority);
        if fact(name).is_in_zone_of_primary && has_other_zone {
            if in_primary_zone + 1 >= k {
                continue;
            }
            in_primary_zone += 1;
        }
        chosen.insert(name.clone());
    }
    chosen
}

fn change(
    current: &SyncQuorum,
    facts: &BTreeMap<MemberName, StandbyFacts>,
    chosen: &BTreeSet<MemberName>,
    k: u32,
    leaving: &BTreeMap<MemberName, String>,
) -> Change {
    let set: BTreeMap<MemberName, Incarnation> = chosen
        .iter()
        .filter_map(|name| Some((name.clone(), facts.get(name)?.incarnation?)))
        .collect();
    let is_new = |name: &&MemberName| current.set.get(*name) != set.get(*name);
    let joining = set.keys().filter(is_new).cloned().collect();
    let gone = current
        .set
        .iter()
        .filter(|entry| set.get(entry.0) != Some(entry.1));
    let leaving = gone.map(|(name, _)| {
        let ineligible = facts.get(name).filter(|standby| standby.priority == 0);
        let cause = leaving.get(name).cloned();
        let cause = cause.or_else(|| Some(ineligible?.exclusion_reason().to_owned()));
        let silent = facts.get(name).filter(|facts| facts.cannot_seal);
        let cause = cause.or_else(|| silent.map(|_| "its clusterd is unreachable".to_owned()));
        let cause =
            cause.unwrap_or_else(|| "other standbys are preferred by priority or zone".to_owned());
        (name.clone(), cause)
    });
    Change {
        k,
        leaving: leaving.collect(),
        joining,
        set,
    }
}

fn compare(current: &SyncQuorum, change: Change) -> Selection {
    if change.k == current.k && change.set == current.set {
        Selection::Unchanged
    } else {
        Selection::Changed(change)
    }
}
