//! Truncates the WAL of a restored data directory where recovery stopped, so that any later start
//! ends there too.
//!
//! Recovery that stops at a target leaves later WAL in `pg_wal`, which the next start would replay.
//! If a timeline forks in the middle of a segment, recovery reads the newer timeline's file even
//! for the records before the fork. When the target is before the fork, that file is renamed to the
//! older timeline.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use cluster_core::base::wal::timeline::{HistoryLine, ancestor_history, parse_history};
use cluster_core::{Lsn, TimelineId};
use cluster_host::files;

use crate::Error;
use crate::format::lineage::{Histories, Segment, SegmentSize, TimelineSpan, path, timeline_of};
use crate::format::names::WalName;
use crate::wal::archive::SegmentHeader;

/// `pg_wal` of a stopped server.
struct Wal {
    dir: PathBuf,
    size: SegmentSize,
}

/// Truncates the WAL of a stopped server at `end`, which recovery reached while following `along`.
/// Returns the timeline of `end`.
///
/// # Errors
/// Fails on a file error. Recovery must then be repeated.
pub fn end_at(data: &Path, along: TimelineId, end: Lsn) -> Result<TimelineId, Error> {
    let dir = data.join("pg_wal");
    let size = segment_size(&dir)?;
    let wal = Wal { dir, size };
    let lines = wal.history(along)?;
    let spans = path(&Histories::from([(along, lines)]), along);
    let timeline = timeline_at(&spans, end);
    let number = size.number(end);
    let name = |timeline| size.name(Segment { timeline, number });
    let final_segment = wal.dir.join(name(timeline));
    // If `end` is a segment boundary, the segment is not needed.
    let kept = (size.begin(number) != end).then(|| final_segment.clone());
    if let (Some(final_segment), Some(read)) = (&kept, timeline_of(&spans, size, number)) {
        let read = wal.dir.join(name(read));
        if read != *final_segment && read.exists() {
            fs::rename(&read, final_segment).map_err(Error::file("rename", &read))?;
        }
        zero_tail(final_segment, end.0 % size.bytes())?;
    }
    wal.write_history(timeline, along)?;
    wal.drop_later(timeline, number, kept.as_deref())?;
    files::sync(&wal.dir).map_err(Error::file("sync", &wal.dir))?;
    Ok(timeline)
}

/// The timeline of the last byte before `end`.
fn timeline_at(spans: &[TimelineSpan], end: Lsn) -> TimelineId {
    let holds = |span: &&TimelineSpan| span.until.is_none_or(|until| end <= until);
    let found = spans.iter().find(holds).or(spans.last());
    found.map_or(TimelineId::FIRST, |span| span.timeline)
}

/// Zeroes a segment from an offset on, like the unwritten part of a new segment.
fn zero_tail(segment: &Path, from: u64) -> Result<(), Error> {
    let attempt = || -> std::io::Result<()> {
        let opened = fs::OpenOptions::new().write(true).open(segment)?;
        let length = opened.metadata()?.len();
        let rest = usize::try_from(length.saturating_sub(from)).unwrap_or(0);
        opened.write_all_at(&vec![0; rest], from)?;
        opened.sync_all()
    };
    attempt().map_err(Error::file("write", segment))
}

fn names_in(dir: &Path) -> Result<Vec<String>, Error> {
    files::names(dir).map_err(Error::file("list", dir))
}

fn segment_size(dir: &Path) -> Result<SegmentSize, Error> {
    for name in names_in(dir)? {
        if !WalName::parse(&name).is_ok_and(|name| name.is_segment()) {
            continue;
        }
        let mut head = [0; SegmentHeader::BYTES];
        let read =
            fs::File::open(dir.join(&name)).and_then(|file| file.read_exact_at(&mut head, 0));
        let found = read.ok().and_then(|()| SegmentHeader::parse(&head));
        if let Some(size) = found.and_then(|header| SegmentSize::new(header.bytes.into())) {
            return Ok(size);
        }
    }
    Err(Error::Refused(format!(
        "{} contains no valid WAL segment",
        dir.display()
    )))
}

impl Wal {
    /// The lines of a timeline's history file. Empty for the first timeline.
    fn history(&self, timeline: TimelineId) -> Result<Vec<HistoryLine>, Error> {
        let path = self.dir.join(timeline.history_file());
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(_) if timeline == TimelineId::FIRST => return Ok(Vec::new()),
            Err(source) => return Err(Error::file("read", &path)(source)),
        };
        parse_history(&text).ok_or_else(|| {
            let path = path.display();
            Error::Refused(format!("{path} is not a valid timeline history file"))
        })
    }

    /// Removes every segment from `number` on except `kept`, and the files of all later timelines.
    fn drop_later(
        &self,
        timeline: TimelineId,
        number: u64,
        kept: Option<&Path>,
    ) -> Result<(), Error> {
        let status = self.dir.join("archive_status");
        for name in names_in(&self.dir)? {
            let Ok(parsed) = WalName::parse(&name) else {
                continue;
            };
            let path = self.dir.join(&name);
            let is_late = match self.size.segment(&parsed) {
                Some(segment) => segment.number >= number || segment.timeline > timeline,
                None => name.as_str() > timeline.history_file().as_str(),
            };
            if !is_late || Some(path.as_path()) == kept {
                continue;
            }
            fs::remove_file(&path).map_err(Error::file("remove", &path))?;
            for end in ["ready", "done"] {
                let _ = fs::remove_file(status.join(format!("{name}.{end}")));
            }
        }
        // The archive already has the complete version of the last segment, so do not archive the
        // truncated one.
        if let Some(name) = kept.and_then(Path::file_name) {
            let done = status.join(format!("{}.done", name.to_string_lossy()));
            fs::write(&done, "").map_err(Error::file("write", &done))?;
        }
        Ok(())
    }

    /// PostgreSQL needs the history file to find the timeline on which to continue.
    fn write_history(&self, timeline: TimelineId, along: TimelineId) -> Result<(), Error> {
        let path = self.dir.join(timeline.history_file());
        if timeline == TimelineId::FIRST || path.exists() {
            return Ok(());
        }
        // An exact copy, so that the identifiers of the promotions are kept.
        let source = self.dir.join(along.history_file());
        let later = fs::read_to_string(&source).map_err(Error::file("read", &source))?;
        let text = ancestor_history(&later, timeline);
        fs::write(&path, text).map_err(Error::file("write", &path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 20;

    /// A segment with a valid header, filled with its timeline ID.
    fn segment(dir: &Path, timeline: u32, number: u64) -> PathBuf {
        let size = SegmentSize::new(SIZE).expect("a size");
        let timeline = TimelineId(timeline);
        let path = dir.join(size.name(Segment { timeline, number }));
        let mut bytes = vec![timeline.0 as u8; SIZE as usize];
        bytes[2..4].copy_from_slice(&2_u16.to_le_bytes());
        bytes[8..16].copy_from_slice(&(number * SIZE).to_le_bytes());
        bytes[32..36].copy_from_slice(&(SIZE as u32).to_le_bytes());
        fs::write(&path, bytes).expect("written");
        path
    }

    /// Timeline 2 forks from timeline 1 in the middle of segment 5.
    fn fixture() -> (tempfile::TempDir, PathBuf) {
        let temp = tempfile::tempdir().expect("a folder");
        let wal = temp.path().join("pg_wal");
        fs::create_dir_all(wal.join("archive_status")).expect("made");
        for (timeline, number) in [(1, 4), (2, 5), (2, 6), (2, 7)] {
            segment(&wal, timeline, number);
        }
        let fork = Lsn(5 * SIZE + SIZE / 2);
        fs::write(wal.join("00000002.history"), format!("1\t{fork}\tno\n")).expect("written");
        (temp, wal)
    }

    fn remaining(wal: &Path) -> Vec<String> {
        let mut names = names_in(wal).expect("listed");
        names.sort();
        names.retain(|name| name != "archive_status");
        names
    }

    #[test]
    fn removes_wal_after_target_and_keeps_earlier_wal() {
        let (temp, wal) = fixture();
        let end = Lsn(6 * SIZE + 4096);
        let on = end_at(temp.path(), TimelineId(2), end).expect("ended");
        assert_eq!(on, TimelineId(2));
        let names = [
            "000000010000000000000004",
            "00000002.history",
            "000000020000000000000005",
            "000000020000000000000006",
        ];
        assert_eq!(remaining(&wal), names);
        let bytes = fs::read(wal.join(names[3])).expect("read");
        assert_eq!((bytes[4095], bytes[4096], bytes.len() as u64), (2, 0, SIZE));
        let again = end_at(temp.path(), TimelineId(2), end).expect("ended again");
        assert_eq!(
            (again, remaining(&wal)),
            (on, names.map(str::to_owned).to_vec())
        );
    }

    #[test]
    fn target_before_fork_uses_the_parent_timeline() {
        let (temp, wal) = fixture();
        let end = Lsn(5 * SIZE + 8192);
        let on = end_at(temp.path(), TimelineId(2), end).expect("ended");
        assert_eq!(on, TimelineId(1));
        let names = ["000000010000000000000004", "000000010000000000000005"];
        assert_eq!(remaining(&wal), names);
        let bytes = fs::read(wal.join(names[1])).expect("read");
        assert_eq!((bytes[8191], bytes[8192]), (2, 0), "as recovery read it");
    }

    #[test]
    fn target_on_segment_boundary_removes_the_next_segment() {
        let (temp, wal) = fixture();
        end_at(temp.path(), TimelineId(2), Lsn(6 * SIZE)).expect("ended");
        assert_eq!(
            remaining(&wal).last().expect("some"),
            "000000020000000000000005"
        );
    }
}
