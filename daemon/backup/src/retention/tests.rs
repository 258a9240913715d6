//! Tests retention on fixed inventories and on random cluster histories.

use cluster_core::Epoch;
use cluster_core::base::wal::timeline::HistoryLine;

use super::*;
use crate::Extent;
use crate::storage::chain;
use crate::storage::holds::Pin;

const MIB: u64 = 1 << 20;
const HOUR: i64 = 3_600_000;

/// A seeded xorshift generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % limit
    }
}

/// The time, timeline and LSN of a commit.
#[derive(Clone, Copy, Debug)]
struct CommitPoint {
    at: i64,
    timeline: TimelineId,
    lsn: Lsn,
}

/// A cluster's history and the resulting repository.
struct SimulatedCluster {
    inventory: Inventory,
    commits: Vec<CommitPoint>,
    now: i64,
}

fn size() -> SegmentSize {
    SegmentSize::new(MIB).expect("a size")
}

fn name(timeline: TimelineId, number: u64) -> WalName {
    WalName::parse(&size().name(Segment { timeline, number })).expect("a name")
}

fn backup(number: usize, timeline: TimelineId, start: Lsn, end: Lsn, ended: i64) -> Manifest {
    Manifest {
        format: 1,
        id: format!("b{number:03}"),
        database: 7,
        major: 15,
        member: "m1".parse().expect("a name"),
        epoch: Epoch(timeline.0.into()),
        timeline,
        start,
        end,
        began_unix_ms: ended - 1000,
        ended_unix_ms: ended,
        key: None,
        packed: None,
        findings: Vec::new(),
        extent: Extent::Full,
        files: Vec::new(),
    }
}

/// Simulates writes, backups, failovers that lose a little WAL, and restores to an old target. Some
/// timeline IDs are skipped.
fn simulate(seed: u64) -> SimulatedCluster {
    let mut rng = Rng(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1);
    let mut cluster = SimulatedCluster {
        inventory: Inventory {
            size: Some(size()),
            ..Inventory::default()
        },
        commits: Vec::new(),
        now: 1_700_000_000_000,
    };
    let (mut timeline, mut at, mut history) = (TimelineId::FIRST, Lsn(MIB + 100), Vec::new());
    let mut begun = Lsn(0);
    for _ in 0..60 {
        cluster.now += 1 + i64::try_from(rng.below(HOUR as u64)).expect("small");
        match rng.below(10) {
            0..6 => {
                let to = Lsn(at.0 + 1 + rng.below(3 * MIB));
                archive(&mut cluster.inventory, timeline, at, to);
                at = to;
                let commit = CommitPoint {
                    at: cluster.now,
                    timeline,
                    lsn: at,
                };
                cluster.commits.push(commit);
            }
            6..8 => {
                // Starts at an LSN on the current timeline.
                let start = Lsn(at.0.saturating_sub(rng.below(MIB)).max(begun.0).max(1));
                let number = cluster.inventory.backups.len();
                let mut taken = backup(number, timeline, start, at, cluster.now);
                // As on a real server, the parent must precede the backup on the same timeline
                // history.
                let histories = &cluster.inventory.archive.histories;
                let before = cluster.inventory.backups.last().filter(|backup| {
                    backup.end <= start
                        && lineage::reaches(histories, backup.timeline, backup.end, timeline)
                });
                if let Some(before) = before.filter(|_| !number.is_multiple_of(3)) {
                    let chain = before.builds_on().iter().chain([&before.id]);
                    taken.extent = Extent::Since(chain.cloned().collect());
                }
                cluster.inventory.backups.push(taken);
            }
            _ => {
                let lost = match rng.below(4) {
                    0 => rng.below(20 * MIB),
                    _ => rng.below(MIB / 2),
                };
                let mut fork = Lsn(at.0.saturating_sub(lost).max(MIB + 100));
                // Find the timeline that contains the fork LSN.
                while history
                    .last()
                    .is_some_and(|line: &HistoryLine| line.end > fork)
                {
                    timeline = history.pop().expect("there is one").parent;
                }
                fork = fork.max(Lsn(MIB + 100));
                history.push(HistoryLine {
                    parent: timeline,
                    end: fork,
                });
                let highest = cluster.inventory.archive.histories.keys().next_back();
                let highest = highest.copied().unwrap_or(TimelineId::FIRST);
                timeline = TimelineId(highest.0 + 1 + u32::from(rng.below(3) == 0));
                let known = &mut cluster.inventory.archive.histories;
                known.insert(timeline, history.clone());
                archive(&mut cluster.inventory, timeline, fork, fork);
                (at, begun) = (fork, fork);
            }
        }
    }
    cluster
}

fn archive(inventory: &mut Inventory, timeline: TimelineId, from: Lsn, to: Lsn) {
    for number in size().number(from)..=size().number(to) {
        let name = name(timeline, number);
        let object = format!("{}/00000001-aaaaaaaaaaaaaaaa.zst", name.folder(7));
        inventory.archive.objects.insert(name, vec![object]);
    }
}

/// The inventory after pruning.
fn pruned(inventory: &Inventory, plan: &Plan) -> Inventory {
    let mut remaining = inventory.clone();
    remaining
        .backups
        .retain(|backup| !plan.backups.contains(&backup.id));
    remaining
        .archive
        .objects
        .retain(|name, _| !plan.wal.contains(name));
    remaining
}

/// Whether every segment from a backup's start to an LSN exists on the path to a timeline.
fn has_all_wal(inventory: &Inventory, backup: &Manifest, to: Lsn, timeline: TimelineId) -> bool {
    let path = lineage::path(&inventory.archive.histories, timeline);
    (size().number(backup.start)..=size().number(to)).all(|number| {
        let timeline = lineage::timeline_of(&path, size(), number).expect("it has begun");
        inventory
            .archive
            .objects
            .contains_key(&name(timeline, number))
    })
}

/// Whether recovery along a timeline can reach a commit.
fn is_restorable(inventory: &Inventory, commit: CommitPoint, along: TimelineId) -> bool {
    let histories = &inventory.archive.histories;
    lineage::reaches(histories, commit.timeline, commit.lsn, along)
        && inventory.backups.iter().any(|backup| {
            chain::resolve(&inventory.backups, backup).is_ok()
                && backup.ended_unix_ms <= commit.at
                && backup.end <= commit.lsn
                && reaches(inventory, backup, along)
                && has_all_wal(inventory, backup, commit.lsn, along)
        })
}

#[test]
fn pitr_window_stays_restorable_for_any_cluster_history() {
    let (mut gone, mut commits, mut refused, mut chained) = (0, 0, 0, 0);
    for seed in 1..=300 {
        let cluster = simulate(seed);
        let mut rng = Rng(seed);
        let policy = Policy {
            window_ms: i64::try_from(rng.below(20)).expect("small") * HOUR,
            at_least: 1 + usize::try_from(rng.below(3)).expect("small"),
        };
        let Ok(plan) = plan(&cluster.inventory, policy, cluster.now) else {
            refused += 1;
            continue;
        };
        let remaining = pruned(&cluster.inventory, &plan);
        gone += plan.backups.len() + plan.wal.len();
        let main = Timelines::of(&cluster.inventory, cluster.now).main;
        let since = cluster.now - policy.window_ms;
        for commit in cluster.commits.iter().filter(|commit| commit.at >= since) {
            for along in [commit.timeline, main] {
                let before = is_restorable(&cluster.inventory, *commit, along);
                commits += usize::from(before);
                assert!(
                    !before || is_restorable(&remaining, *commit, along),
                    "seed {seed}: {commit:?} on timeline {along} is no longer restorable: \
                     {plan:#?}"
                );
            }
        }
        for kept in &remaining.backups {
            chained += kept.builds_on().len();
            assert!(
                chain::resolve(&remaining.backups, kept).is_ok(),
                "seed {seed}: {} has lost an ancestor: {plan:#?}",
                kept.id
            );
            assert!(
                !has_all_wal(&cluster.inventory, kept, kept.end, kept.timeline)
                    || has_all_wal(&remaining, kept, kept.end, kept.timeline),
                "seed {seed}: {} has lost WAL: {plan:#?}",
                kept.id
            );
        }
        let of_main = |inventory: &Inventory| {
            let backups = inventory.backups.iter();
            backups
                .filter(|backup| reaches(inventory, backup, main))
                .count()
        };
        assert!(of_main(&remaining) >= policy.at_least.min(of_main(&cluster.inventory)));
        // Pruning is idempotent.
        let again = super::plan(&remaining, policy, cluster.now).expect("it was possible before");
        assert!(again.is_empty(), "seed {seed}: {again:#?}");
    }
    // Guard against a vacuous test.
    assert!(gone > 300 && commits > 300, "{gone} {commits}");
    assert!(refused < 100 && chained > 100, "{refused} {chained}");
}

/// Three backups, a day apart, on one timeline, and WAL throughout.
fn three() -> SimulatedCluster {
    let mut inventory = Inventory {
        size: Some(size()),
        ..Inventory::default()
    };
    let now = 100 * 24 * HOUR;
    for (number, days) in [(1, 10), (2, 5), (3, 1)] {
        let start = Lsn(number * 10 * MIB);
        let ended = now - days * 24 * HOUR;
        let number = usize::try_from(number).expect("small");
        let end = Lsn(start.0 + 100);
        let taken = backup(number, TimelineId(1), start, end, ended);
        inventory.backups.push(taken);
    }
    archive(&mut inventory, TimelineId(1), Lsn(5 * MIB), Lsn(40 * MIB));
    SimulatedCluster {
        inventory,
        commits: Vec::new(),
        now,
    }
}

fn days(window: i64, at_least: usize) -> Policy {
    Policy {
        window_ms: window * 24 * HOUR,
        at_least,
    }
}

#[test]
fn keeps_base_backup_of_window_and_prunes_older_ones() {
    let cluster = three();
    let plan = plan(&cluster.inventory, days(4, 1), cluster.now).expect("a plan");
    assert_eq!(plan.backups, ["b001"]);
    let reason = plan.keep["b002"].join("; ");
    assert!(reason.contains("start of the window"), "{reason}");
    assert_eq!(plan.wal.first(), Some(&name(TimelineId(1), 5)));
    assert_eq!(plan.wal.last(), Some(&name(TimelineId(1), 19)));
    assert_eq!(plan.wal.len(), 15);
}

#[test]
fn count_pins_and_leases_retain_backups_outside_window() {
    let mut cluster = three();
    let deleted = |cluster: &SimulatedCluster, policy| {
        plan(&cluster.inventory, policy, cluster.now)
            .expect("a plan")
            .backups
    };
    assert_eq!(deleted(&cluster, days(0, 1)), ["b001", "b002"]);
    assert_eq!(deleted(&cluster, days(0, 2)), ["b001"]);
    cluster.inventory.leases.push(Lease {
        id: "x".to_owned(),
        backup: "b002".to_owned(),
        what: "restore".to_owned(),
        by: "me".to_owned(),
        expires_unix_ms: cluster.now + 1,
    });
    assert_eq!(deleted(&cluster, days(0, 1)), ["b001"]);
    cluster.inventory.leases[0].expires_unix_ms = cluster.now;
    assert_eq!(deleted(&cluster, days(0, 1)), ["b001", "b002"]);
    cluster.inventory.pins.push(Pin {
        backup: "b001".to_owned(),
        why: "the year's end".to_owned(),
        by: "me".to_owned(),
        at_unix_ms: 0,
    });
    let plan = plan(&cluster.inventory, days(0, 1), cluster.now).expect("a plan");
    assert_eq!(plan.backups, ["b002"]);
    // A pinned backup keeps only its own WAL and one more segment.
    for (number, deleted) in [(9, true), (10, false), (11, false), (12, true), (30, false)] {
        let name = name(TimelineId(1), number);
        assert_eq!(plan.wal.contains(&name), deleted, "{number}");
    }
}

#[test]
fn a_chain_stays_as_long_as_its_last_backup_does() {
    let mut cluster = three();
    let chain = |ids: &[&str]| Extent::Since(ids.iter().map(|id| (*id).to_owned()).collect());
    cluster.inventory.backups[1].extent = chain(&["b001"]);
    cluster.inventory.backups[2].extent = chain(&["b001", "b002"]);
    let plan = |cluster: &SimulatedCluster| {
        super::plan(&cluster.inventory, days(0, 1), cluster.now).expect("a plan")
    };
    let kept = plan(&cluster);
    assert!(kept.backups.is_empty(), "{kept:?}");
    assert_eq!(kept.keep["b001"], ["b003 depends on it"]);
    // A backup whose ancestor is missing does not count.
    cluster.inventory.backups[2].extent = Extent::Full;
    cluster.inventory.backups[1].extent = chain(&["b000"]);
    let policy = days(0, 2);
    let kept = super::plan(&cluster.inventory, policy, cluster.now).expect("a plan");
    assert_eq!(kept.backups, ["b002"]);
}

#[test]
fn prunes_nothing_when_inventory_is_inconclusive() {
    let reason = |inventory: &Inventory| {
        let refused = plan(inventory, days(0, 1), 1 << 50);
        refused.expect_err("refused").to_string()
    };
    let mut inventory = three().inventory;
    archive(&mut inventory, TimelineId(3), Lsn(40 * MIB), Lsn(41 * MIB));
    assert!(reason(&inventory).contains("00000003.history"));
    // A timeline that no backup leads to.
    let line = HistoryLine {
        parent: TimelineId(1),
        end: Lsn(MIB),
    };
    inventory
        .archive
        .histories
        .insert(TimelineId(3), vec![line]);
    assert!(reason(&inventory).contains("take a backup first"));
    let mut inventory = three().inventory;
    inventory.size = None;
    assert!(reason(&inventory).contains("segment size"));
    inventory.backups.clear();
    let nothing = plan(&inventory, days(0, 1), 1 << 50).expect("a plan");
    assert!(nothing.is_empty());
}

#[test]
fn partial_wal_is_pruned_once_segment_is_archived_or_pruned() {
    let mut cluster = three();
    let piece = |number| {
        let folder = name(TimelineId(1), number).partial_folder(7);
        format!("{folder}/00000001-00000000-00000100-aaaaaaaaaaaaaaaa.zst")
    };
    let (old, archived, newest) = (piece(2), piece(39), piece(41));
    cluster.inventory.partial_wal = vec![old.clone(), archived.clone(), newest];
    let plan = plan(&cluster.inventory, days(4, 1), cluster.now).expect("a plan");
    assert_eq!(plan.partial_wal, [old, archived]);
}

#[test]
fn incomplete_backup_is_pruned_after_a_day_of_inactivity() {
    let mut cluster = three();
    for (id, age) in [("old", ABORTED_AFTER_MS + 1), ("new", ABORTED_AFTER_MS)] {
        cluster.inventory.incomplete.push(IncompleteBackup {
            id: id.to_owned(),
            objects: Vec::new(),
            newest_unix_ms: cluster.now - age,
        });
    }
    let plan = plan(&cluster.inventory, days(30, 1), cluster.now).expect("a plan");
    assert_eq!(plan.aborted, ["old"]);
    assert!(plan.backups.is_empty());
}

/// Damages and marks random backups. Returns the IDs of the restorable ones and of the clean ones.
fn spoil(inventory: &mut Inventory, rng: &mut Rng) -> [Vec<String>; 2] {
    let (mut usable, mut clean) = (Vec::new(), Vec::new());
    for backup in &mut inventory.backups {
        let has_parent = backup
            .builds_on()
            .last()
            .is_none_or(|id| usable.contains(id));
        match rng.below(8) {
            0 => inventory
                .evidence
                .add(&backup.id, Condition::Damaged(String::new())),
            1 => inventory
                .evidence
                .add(&backup.id, Condition::Unknown(String::new())),
            _ if !has_parent => {}
            2 | 3 => {
                backup.findings.push("a corrupt index".to_owned());
                usable.push(backup.id.clone());
            }
            _ => {
                usable.push(backup.id.clone());
                clean.push(backup.id.clone());
            }
        }
    }
    [usable, clean]
}

#[test]
fn a_worse_backup_never_displaces_a_better_one() {
    let (mut checked, mut damaged_gone) = (0, 0);
    for seed in 1..=300 {
        let SimulatedCluster {
            mut inventory,
            commits,
            now,
        } = simulate(seed);
        let mut rng = Rng(seed);
        let classes = spoil(&mut inventory, &mut rng);
        let policy = Policy {
            window_ms: i64::try_from(rng.below(8)).expect("small") * HOUR,
            at_least: 1 + usize::try_from(rng.below(3)).expect("small"),
        };
        let Ok(plan) = plan(&inventory, policy, now) else {
            continue;
        };
        let remaining = pruned(&inventory, &plan);
        let main = Timelines::of(&inventory, now).main;
        damaged_gone += plan
            .backups
            .iter()
            .filter(|id| !classes[0].contains(id))
            .count();
        let last_clean = classes[1].iter().any(|id| plan.keep.contains_key(id));
        assert!(
            classes[1].is_empty() || last_clean,
            "seed {seed}: {plan:#?}"
        );
        let histories = &inventory.archive.histories;
        let on_main = commits
            .iter()
            .filter(|commit| lineage::reaches(histories, commit.timeline, commit.lsn, main));
        for commit in on_main.filter(|commit| commit.at >= now - policy.window_ms) {
            for class in &classes {
                let restores = |inventory: &Inventory| {
                    inventory.backups.iter().any(|backup| {
                        class.contains(&backup.id)
                            && chain::resolve(&inventory.backups, backup).is_ok()
                            && backup.ended_unix_ms <= commit.at
                            && reaches(inventory, backup, main)
                            && has_all_wal(inventory, backup, commit.lsn, main)
                    })
                };
                checked += usize::from(restores(&inventory));
                assert_eq!(
                    restores(&inventory),
                    restores(&remaining),
                    "seed {seed}: {commit:?} {plan:#?}"
                );
            }
        }
        let counted = |inventory: &Inventory| {
            let clean = inventory
                .backups
                .iter()
                .filter(|backup| classes[1].contains(&backup.id));
            clean
                .filter(|backup| reaches(inventory, backup, main))
                .count()
                .min(policy.at_least)
        };
        assert_eq!(counted(&remaining), counted(&inventory), "seed {seed}");
    }
    assert!(
        checked > 100 && damaged_gone > 100,
        "{checked} {damaged_gone}"
    );
}

#[test]
fn an_orphaned_segment_does_not_prevent_pruning_but_a_lost_history_does() {
    for (from, to, is_orphan) in [(33, 33, true), (33, 34, false), (40, 40, false)] {
        let SimulatedCluster {
            mut inventory, now, ..
        } = three();
        archive(
            &mut inventory,
            TimelineId(9),
            Lsn(from * MIB),
            Lsn(to * MIB),
        );
        inventory
            .archive
            .ignore_orphans(&inventory.backups, inventory.size);
        assert_eq!(
            plan(&inventory, days(0, 1), now).is_ok(),
            is_orphan,
            "{from} {to}"
        );
    }
}

#[test]
fn a_full_repository_loses_an_unfinished_backup_unless_it_is_leased() {
    let SimulatedCluster {
        mut inventory, now, ..
    } = three();
    inventory.is_full = true;
    for id in ["abandoned", "live"] {
        inventory.incomplete.push(IncompleteBackup {
            id: id.to_owned(),
            objects: Vec::new(),
            newest_unix_ms: now,
        });
    }
    inventory.leases.push(Lease {
        id: "x".to_owned(),
        backup: "live".to_owned(),
        what: "backup".to_owned(),
        by: "me".to_owned(),
        expires_unix_ms: now + 1,
    });
    assert_eq!(
        plan(&inventory, days(0, 1), now).expect("a plan").aborted,
        ["abandoned"]
    );
    // A prune was killed after it had deleted the manifest that this reader uses.
    inventory.leases[0].what = "restore".to_owned();
    assert!(plan(&inventory, days(0, 1), now).is_err());
}
