//! Checks that the archive has continuous WAL from a backup to a target. Performs no I/O.

use cluster_core::{Lsn, TimelineId};

use crate::format::lineage;
use crate::format::lineage::{Segment, SegmentSize};
use crate::format::manifest::Manifest;
use crate::format::names::WalName;
use crate::wal::archive::Archive;

/// The range of WAL to check.
#[derive(Clone, Copy, Debug)]
pub struct ContinuityQuery<'a> {
    /// The backup that recovery starts from.
    pub backup: &'a Manifest,
    /// The target LSN. `None` checks up to the newest segment.
    pub until: Option<Lsn>,
    /// Without a target LSN, check at least up to this segment number, which was reported to the
    /// server as archived.
    pub archived: Option<u64>,
    /// The WAL segment size.
    pub size: SegmentSize,
}

/// The result of a continuity check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Continuity {
    /// The timeline that recovery follows.
    pub timeline: TimelineId,
    /// The segments that recovery needs and the archive has, in order.
    pub segments: Vec<WalName>,
    /// The first recoverable LSN, at which the backup becomes consistent.
    pub first: Lsn,
    /// The last recoverable LSN: the end of the last segment before any gap.
    pub last: Lsn,
    /// The segments that recovery needs and the archive lacks, in order.
    pub missing: Vec<WalName>,
    /// The problems found.
    pub problems: Vec<String>,
}

/// Follows the timelines from the end of the backup's own WAL, and reports a gap as a problem.
/// Without a target, WAL that another site wrote only ends the recovery range.
pub fn follow(archive: &Archive, query: ContinuityQuery) -> Continuity {
    let mut result = trace(archive, query);
    if query.until.is_none() {
        let own = [query.backup.timeline, result.timeline];
        result
            .missing
            .retain(|name| !archive.is_from_other_site(name, &own));
    }
    result.problems.extend(describe_gap(&result.missing));
    result
}

/// Like [`follow`], but reports a gap only in [`Continuity::missing`].
pub fn trace(archive: &Archive, query: ContinuityQuery) -> Continuity {
    let ContinuityQuery {
        backup,
        until,
        archived,
        size,
    } = query;
    let timeline = lineage::newest(&archive.histories, backup.timeline, backup.end);
    let path = lineage::path(&archive.histories, timeline);
    let name_of = |number| {
        let timeline = lineage::timeline_of(&path, size, number)?;
        WalName::parse(&size.name(Segment { timeline, number })).ok()
    };
    let is_archived =
        |number| name_of(number).is_some_and(|name| archive.objects.contains_key(&name));
    let start = size.number(backup.needs_archive_from());
    let newest = archive
        .segments()
        .filter_map(|name| size.segment(name))
        .map(|segment| segment.number)
        .filter(|number| *number >= start && is_archived(*number))
        .max();
    let mut result = Continuity {
        timeline,
        segments: Vec::new(),
        first: backup.end,
        last: backup.end,
        missing: Vec::new(),
        problems: archive.problems.clone(),
    };
    for timeline in archive.without_history() {
        result.problems.push(format!(
            "timeline {timeline} has archived segments, but its history file {} is missing \
             or unreadable, so recovery cannot reach it",
            timeline.history_file()
        ));
    }
    let last = match (until, newest) {
        (Some(at), newest)
            if newest.is_none_or(|newest| newest < size.number(at)) && at > backup.end =>
        {
            result.problems.push(format!(
                "the target {at} is after the end of the archive ({})",
                newest.map_or(backup.end, |newest| size.begin(newest + 1))
            ));
            newest
        }
        (Some(at), _) => Some(size.number(at)),
        (None, newest) => newest.max(archived),
    };
    for number in last.map_or(0..0, |last| start..last + 1) {
        let Some(name) = name_of(number) else {
            continue;
        };
        if is_archived(number) {
            result.segments.push(name)
        } else {
            result.missing.push(name)
        }
        if result.missing.is_empty() {
            result.last = result.last.max(size.begin(number + 1));
        }
    }
    for name in &result.segments {
        let contents = archive.contents(name).len();
        if contents > 1 {
            result.problems.push(format!(
                "segment {} has {contents} different contents ({}): two servers have written it",
                name.as_str(),
                archive.objects[name].join(", ")
            ));
        }
    }
    result
}

/// Describes a gap, truncating a long list of segments.
fn describe_gap(missing: &[WalName]) -> Option<String> {
    const MAX_NAMES: usize = 20;
    if missing.is_empty() {
        return None;
    }
    let names: Vec<&str> = missing
        .iter()
        .map(WalName::as_str)
        .take(MAX_NAMES)
        .collect();
    let more = match missing.len() - names.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    Some(format!(
        "gap in the WAL archive: {} missing: {}{more}",
        match missing.len() {
            1 => "1 segment is".to_owned(),
            many => format!("{many} segments are"),
        },
        names.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use cluster_core::Epoch;
    use cluster_core::base::wal::timeline::HistoryLine;

    use super::*;
    use crate::format::manifest;
    use crate::{Extent, StoredFile};

    const MIB16: u64 = 16 << 20;

    fn backup() -> Manifest {
        Manifest {
            format: 1,
            id: "a".to_owned(),
            database: 7,
            major: 15,
            member: "m1".parse().expect("a name"),
            epoch: Epoch(1),
            timeline: TimelineId(1),
            start: Lsn(3 * MIB16 + 40),
            end: Lsn(3 * MIB16 + 400),
            began_unix_ms: 0,
            ended_unix_ms: 0,
            key: None,
            packed: None,
            findings: Vec::new(),
            extent: Extent::Full,
            files: Vec::new(),
        }
    }

    /// Segments 3 and 4 of timeline 1, then 5 to 7 of timeline 3, which forks in segment 5.
    fn archive() -> Archive {
        let mut archive = Archive::default();
        for (timeline, number) in [(1, 3), (1, 4), (3, 5), (3, 6), (3, 7)] {
            add(&mut archive, timeline, number, "00000001-aaaaaaaaaaaaaaaa");
        }
        let line = HistoryLine {
            parent: TimelineId(1),
            end: Lsn(5 * MIB16 + 8),
        };
        archive.histories.insert(TimelineId(3), vec![line]);
        archive
    }

    fn name(timeline: u32, number: u64) -> WalName {
        let size = SegmentSize::new(MIB16).expect("a size");
        let timeline = TimelineId(timeline);
        WalName::parse(&size.name(Segment { timeline, number })).expect("a name")
    }

    fn add(archive: &mut Archive, timeline: u32, number: u64, object: &str) {
        let name = name(timeline, number);
        let object = format!("{}/{object}.zst", name.folder(7));
        archive.objects.entry(name).or_default().push(object);
    }

    fn check_until(archive: &Archive, until: Option<Lsn>) -> Continuity {
        let backup = backup();
        let size = SegmentSize::new(MIB16).expect("a size");
        let query = ContinuityQuery {
            backup: &backup,
            until,
            archived: None,
            size,
        };
        follow(archive, query)
    }

    #[test]
    fn path_follows_newest_timeline_to_newest_segment() {
        let found = check_until(&archive(), None);
        assert_eq!(found.problems, Vec::<String>::new());
        assert_eq!(found.timeline, TimelineId(3));
        assert_eq!(found.segments.len(), 5);
        assert_eq!(found.last, Lsn(8 * MIB16));
    }

    #[test]
    fn wal_gap_is_reported_by_name_only_before_the_target() {
        let mut archive = archive();
        archive.objects.remove(&name(3, 6));
        let found = check_until(&archive, None);
        assert_eq!(found.problems.len(), 1);
        assert!(found.problems[0].contains(name(3, 6).as_str()));
        assert_eq!(found.last, Lsn(6 * MIB16));
        assert!(
            check_until(&archive, Some(Lsn(5 * MIB16)))
                .problems
                .is_empty()
        );
        let beyond = check_until(&archive, Some(Lsn(9 * MIB16)));
        assert!(
            beyond.problems[0].contains("after the end"),
            "{:?}",
            beyond.problems
        );
        assert_eq!(beyond.problems.len(), 2);
    }

    /// After a change of repository, the first backup may come from a standby whose last checkpoint
    /// is old.
    #[test]
    fn wal_included_in_the_backup_is_not_a_gap() {
        let mut archive = archive();
        archive.objects.remove(&name(1, 3));
        archive.objects.remove(&name(1, 4));
        let mut backup = Manifest {
            end: Lsn(5 * MIB16 + 4),
            ..backup()
        };
        let size = SegmentSize::new(MIB16).expect("a size");
        let ask = |backup: &Manifest| {
            let query = ContinuityQuery {
                backup,
                until: None,
                archived: None,
                size,
            };
            follow(&archive, query)
        };
        assert_eq!(ask(&backup).missing, [name(1, 3), name(1, 4)]);
        backup.files = vec![StoredFile::of(manifest::OWN_WAL, Vec::new())];
        assert_eq!(ask(&backup).problems, Vec::<String>::new());
        assert_eq!(ask(&backup).last, Lsn(8 * MIB16));
    }

    #[test]
    fn reports_conflicting_segments_and_missing_history_file() {
        let mut archive = archive();
        add(&mut archive, 3, 6, "00000002-aaaaaaaaaaaaaaaa");
        assert!(check_until(&archive, None).problems.is_empty());
        add(&mut archive, 3, 6, "00000002-bbbbbbbbbbbbbbbb");
        assert!(check_until(&archive, None).problems[0].contains("different contents"));
        archive.histories.clear();
        let found = check_until(&archive, None);
        assert_eq!(found.timeline, TimelineId(1));
        assert!(found.problems[0].contains("00000003.history"));
    }

    #[test]
    fn backup_without_archived_wal_ends_at_consistency_point() {
        let found = check_until(&Archive::default(), None);
        assert!(found.problems.is_empty());
        assert_eq!((found.first, found.last), (backup().end, backup().end));
    }
}
