//! Distinguishes WAL gaps from running uploads and pruned WAL.

use cluster_core::Epoch;
use cluster_core::base::wal::timeline::HistoryLine;

use super::*;
use crate::format::lineage::Segment;
use crate::format::manifest;
use crate::storage::chunks;
use crate::{Extent, StoredFile, wal};

const MIB: u64 = 1 << 20;
const DATABASE: u64 = 7;

fn size() -> SegmentSize {
    SegmentSize::new(MIB).expect("a size")
}

fn name(timeline: u32, number: u64) -> WalName {
    let timeline = TimelineId(timeline);
    WalName::parse(&size().name(Segment { timeline, number })).expect("a name")
}

fn backup(timeline: u32, number: u64) -> Manifest {
    Manifest {
        format: 0,
        id: format!("b{number}"),
        database: DATABASE,
        major: 15,
        member: "m1".parse().expect("a name"),
        epoch: Epoch(1),
        timeline: TimelineId(timeline),
        start: Lsn(number * MIB + 40),
        end: Lsn(number * MIB + 400),
        began_unix_ms: 0,
        ended_unix_ms: i64::try_from(number).expect("small") * 1000,
        key: None,
        packed: None,
        findings: Vec::new(),
        extent: Extent::Full,
        files: vec![StoredFile::of(manifest::OWN_WAL, Vec::new())],
    }
}

/// Segments 1 to 29 of timeline 1, then 30 to 49 of timeline 3, which forks in segment 30. Backups
/// are at 5, 20 and 35.
fn sample_contents() -> RepositoryContents {
    let mut archive = Archive::default();
    let all = (1..30)
        .map(|number| (1, number))
        .chain((30..50).map(|number| (3, number)));
    for (timeline, number) in all {
        let name = name(timeline, number);
        let object = format!("{}/00000001-aaaaaaaaaaaaaaaa.zst", name.folder(DATABASE));
        archive.objects.insert(name, vec![object]);
    }
    let line = HistoryLine {
        parent: TimelineId(1),
        end: Lsn(30 * MIB + 8),
    };
    archive.histories.insert(TimelineId(3), vec![line]);
    RepositoryContents {
        backups: vec![backup(3, 35), backup(1, 5), backup(1, 20)],
        pinned: BTreeSet::new(),
        evidence: Evidence::default(),
        archive,
        size: Some(size()),
    }
}

fn first(found: &AuditReport) -> Option<&str> {
    found
        .first
        .as_ref()
        .map(|earliest| earliest.backup.as_str())
}

#[test]
fn gapless_archive_is_restorable_from_the_oldest_backup() {
    let (found, missing) = evaluate(&sample_contents(), Some(&name(3, 49)));
    assert!(found.is_good() && missing.is_empty(), "{found:?}");
    assert_eq!((found.backups, found.segments), (3, 45));
    let first = found.first.expect("one");
    assert_eq!((first.backup.as_str(), first.at_unix_ms), ("b5", 5000));
    assert_eq!(first.lsn, Lsn(5 * MIB + 400));
    assert_eq!(found.last, Some(Lsn(50 * MIB)));
}

#[test]
fn gap_is_reported_and_window_restarts_at_next_backup() {
    let mut contents = sample_contents();
    for number in [22, 23] {
        contents.archive.objects.remove(&name(1, number));
    }
    let (found, missing) = evaluate(&contents, None);
    assert_eq!(missing, [name(1, 22), name(1, 23)]);
    assert_eq!((found.missing, found.names.len()), (2, 2));
    assert_eq!(found.names[0], "000000010000000000000016");
    assert_eq!(first(&found), Some("b35"));
    assert_eq!(found.last, Some(Lsn(50 * MIB)));
    // A standby's backup starts before the gap, and includes the WAL that it needs.
    if let Some(newest) = contents.backups.first_mut() {
        newest.start = Lsn(21 * MIB);
    }
    let (found, _) = evaluate(&contents, None);
    assert_eq!(
        (first(&found), found.last),
        (Some("b35"), Some(Lsn(50 * MIB)))
    );
    // After a gap behind the newest backup, no backup reaches the end of the archive.
    contents.archive.objects.remove(&name(3, 36));
    let (found, _) = evaluate(&contents, None);
    assert_eq!((found.missing, found.first, found.last), (3, None, None));
}

#[test]
fn missing_segment_is_a_gap_only_once_reported_archived() {
    let mut contents = sample_contents();
    for number in [45, 49] {
        contents.archive.objects.remove(&name(3, number));
    }
    let (found, _) = evaluate(&contents, None);
    assert!(found.is_good(), "{found:?}");
    let (found, missing) = evaluate(&contents, Some(&name(3, 44)));
    assert!(found.is_good() && missing.is_empty(), "{found:?}");
    let (_, missing) = evaluate(&contents, Some(&name(3, 47)));
    assert_eq!(missing, [name(3, 45)]);
    // The newest segments are missing too.
    let (_, missing) = evaluate(&contents, Some(&name(3, 50)));
    assert_eq!(missing, [name(3, 45), name(3, 49), name(3, 50)]);
    // Progress on an abandoned timeline is ignored.
    let (found, _) = evaluate(&contents, Some(&name(1, 48)));
    assert!(found.is_good(), "{found:?}");
    // A new primary that archives an old segment again implies nothing about the newest.
    let (found, _) = evaluate(&contents, Some(&name(1, 12)));
    assert!(found.is_good(), "{found:?}");
}

#[test]
fn wal_pruned_after_a_pinned_backup_is_not_a_gap() {
    let mut contents = sample_contents();
    contents.pinned.insert("b5".to_owned());
    for number in 8..20 {
        contents.archive.objects.remove(&name(1, number));
    }
    let (found, _) = evaluate(&contents, None);
    assert!(found.is_good(), "{found:?}");
    assert_eq!(first(&found), Some("b20"));
    contents.pinned.clear();
    assert_eq!(evaluate(&contents, None).0.missing, 12);
}

#[test]
fn reports_timeline_with_no_archived_wal() {
    let (found, _) = evaluate(&sample_contents(), Some(&name(4, 49)));
    assert!(found.problems[0].contains("timeline 4"), "{found:?}");
    let mut contents = sample_contents();
    contents.backups.clear();
    let (found, _) = evaluate(&contents, None);
    assert!(found.is_good() && found.first.is_none(), "{found:?}");
    contents.backups = vec![backup(2, 40)];
    let (found, _) = evaluate(&contents, None);
    assert!(
        found
            .problems
            .iter()
            .any(|problem| problem.contains("leads to")),
        "{found:?}"
    );
}

async fn push(repository: &Repository, dir: &std::path::Path, number: u64) {
    let mut content = vec![0; 1 << 20];
    content[2] = 2;
    content[8..16].copy_from_slice(&(number * MIB).to_le_bytes());
    content[24..32].copy_from_slice(&DATABASE.to_le_bytes());
    content[32..36].copy_from_slice(&(1_u32 << 20).to_le_bytes());
    let path = dir.join("segment");
    std::fs::write(&path, content).expect("written");
    let name = name(1, number);
    let pushed = wal::push(repository, DATABASE, Epoch(1), &name, &path).await;
    pushed.expect("pushed");
}

#[tokio::test]
async fn audit_reports_lost_segment_but_not_one_listed_late() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = dir.path().join("repository").display().to_string();
    let repository = Repository::open(&at).expect("opens");
    let folder = dir.path().join("copied");
    std::fs::create_dir(&folder).expect("made");
    std::fs::write(folder.join("base.tar"), "a copy").expect("written");
    let files = ["base.tar".to_owned()];
    let stored = chunks::store(&repository, backup(1, 2), &folder, &files).await;
    stored.expect("stored");
    for number in 1..8 {
        push(&repository, dir.path(), number).await;
    }
    let archived = name(1, 7);
    let found = audit_archive(&repository, DATABASE, Some(&archived)).await;
    let found = found.expect("looked");
    assert!(found.is_good(), "{found:?}");
    assert_eq!((found.segments, first(&found)), (6, Some("b2")));

    let lost = wal::find(&repository, DATABASE, &name(1, 4)).await;
    let lost = lost.expect("listed").expect("there");
    repository.delete(&lost).await.expect("deleted");
    let found = audit_archive(&repository, DATABASE, Some(&archived)).await;
    let found = found.expect("looked");
    assert_eq!(found.names, [name(1, 4).as_str()]);
    assert!(found.first.is_none() && !found.is_good());

    // A segment that the listing omitted is looked up by name.
    push(&repository, dir.path(), 4).await;
    let mut archive = Archive::default();
    let again = recheck_missing(&repository, DATABASE, &[name(1, 4)], &mut archive).await;
    again.expect("asked");
    assert!(archive.objects.contains_key(&name(1, 4)));
}

#[test]
fn wal_of_a_passive_period_limits_the_window_but_is_not_a_gap() {
    // The other site wrote timeline 2, from segment 25 to the fork of timeline 3.
    let mut contents = sample_contents();
    let line = |parent, number: u64| HistoryLine {
        parent: TimelineId(parent),
        end: Lsn(number * MIB + 8),
    };
    let archive = &mut contents.archive;
    let lines = vec![line(1, 25), line(2, 30)];
    archive.histories.insert(TimelineId(3), lines);
    assert_eq!(evaluate(&contents, None).0.missing, 5);
    for (timeline, cluster) in [(2, "other"), (3, "own")] {
        let origins = &mut contents.archive.origins;
        origins.insert(TimelineId(timeline), cluster.to_owned());
    }
    let (found, _) = evaluate(&contents, None);
    assert!(found.is_good(), "{found:?}");
    assert_eq!(first(&found), Some("b35"));
    contents.archive.objects.remove(&name(1, 22));
    contents.backups.retain(|backup| backup.id != "b35");
    let (found, missing) = evaluate(&contents, None);
    assert_eq!(missing, [name(1, 22)]);
    assert!(found.problems[0].contains("take a new backup"), "{found:?}");
}
