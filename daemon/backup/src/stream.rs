//! WAL of a segment that is not full yet, in pieces that are sent as soon as they are written: the archive is behind by
//! less than a second, and not by a segment.
//!
//! `<database>/stream/<timeline>/<segment>/<epoch>-<from>-<to>-<hash>.zst`. The whole segment follows through the archive,
//! and from then on its pieces are of no use. Recovery reads them where the archive ends, and nowhere else.

use std::io::{Read, Seek, SeekFrom, Write};
use std::path::Path;

use bytes::Bytes;
use cluster_core::model::timeline::parse_history;
use cluster_core::model::{Epoch, Lsn, TimelineId};

use crate::archive::SegmentHeader;
use crate::lineage::{self, SegmentSize};
use crate::names::{self, WalName};
use crate::{Error, Repository, archive, streams, wal};

/// What was written between two places of a segment. Unit: bytes from its beginning.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Piece {
    from: u64,
    to: u64,
    hash: String,
    object: String,
}

impl Piece {
    /// None when this is no name of one.
    fn parse(object: &str) -> Option<Piece> {
        let mut parts = names::hash_of(object)?.splitn(3, '-');
        let mut place = || u64::from_str_radix(parts.next()?, 16).ok();
        let (from, to) = (place()?, place()?);
        (from < to).then_some(Piece {
            from,
            to,
            hash: parts.next()?.to_owned(),
            object: object.to_owned(),
        })
    }
}

/// Stores what was written from `from` on; says under which name. The same again is a success.
///
/// # Errors
/// The store.
pub async fn push(
    repository: &Repository,
    database: u64,
    epoch: Epoch,
    (segment, from): (&WalName, u64),
    content: Vec<u8>,
) -> Result<String, Error> {
    let key = repository.data_key_of_wal(database).await?;
    let to = from + content.len() as u64;
    let with = key.clone();
    let packed = tokio::task::spawn_blocking(move || {
        let hash = streams::hash(&content);
        Ok((hash, streams::pack(content.as_slice(), with.as_ref())?))
    });
    let folder = segment.pieces(database);
    let (hash, packed) = packed
        .await
        .map_err(|_| Error::GivenUp("compressing WAL"))?
        .map_err(streams::broken("store", &folder))?;
    let hash = names::short(&hash);
    let plain = format!("{folder}/{:08}-{from:08X}-{to:08X}-{hash}.zst", epoch.0);
    let object = key.map_or_else(|| plain.clone(), |key| names::sealed(&plain, key.as_str()));
    repository.put_new(&object, Bytes::from(packed)).await?;
    Ok(object)
}

/// Brings one file back: from the archive or, where that ends, from pieces, with zeros after them, as PostgreSQL leaves the
/// rest of a segment. `along`: the timeline that recovery is to get to. False when nothing is there.
///
/// # Errors
/// As [`wal::fetch`].
pub async fn fetch(
    repository: &Repository,
    database: u64,
    name: &WalName,
    along: Option<TimelineId>,
    to: &Path,
) -> Result<bool, Error> {
    /// Pieces are deleted once their segment is in the archive: then it is there.
    const TRIES: u32 = 3;
    let mut tried = 0;
    loop {
        tried += 1;
        if wal::fetch(repository, database, name, to).await? {
            return Ok(true);
        }
        if !name.is_segment() {
            return Ok(false);
        }
        match assemble(repository, database, name, along, to).await {
            Err(Error::Store {
                source: object_store::Error::NotFound { .. },
                ..
            }) if tried < TRIES => {}
            Ok(false) if tried == 1 && repository.stanza().is_none() => {}
            other => return other,
        }
    }
}

/// The timeline that goes on from `since` as far as the archive knows, found as PostgreSQL finds it: the highest of those
/// that are numbered without a gap.
///
/// # Errors
/// The store.
pub async fn newest(
    repository: &Repository,
    database: u64,
    since: TimelineId,
) -> Result<TimelineId, Error> {
    let mut newest = since;
    for number in since.0.saturating_add(1).. {
        let next = TimelineId(number);
        let history = WalName::parse(&next.history_file())?;
        let Some(object) = wal::find(repository, database, &history).await? else {
            break;
        };
        let text = archive::read_text(repository, &object).await?;
        let lines = parse_history(&text).unwrap_or_default();
        if lineage::is_real(&lines) && lines.iter().any(|line| line.parent == since) {
            newest = next;
        }
    }
    Ok(newest)
}

/// Brings a file back for a standby that can stream as well: no timeline newer than `along` is told of, and of a segment in
/// which its timeline was left there is only what the next one has. False when nothing is there.
///
/// # Errors
/// As [`wal::fetch`].
pub async fn fetch_for_standby(
    repository: &Repository,
    database: u64,
    name: &WalName,
    along: TimelineId,
    to: &Path,
) -> Result<bool, Error> {
    let is_newer = archive::timeline_of(name).is_none_or(|own| own > along);
    if is_newer || !wal::fetch(repository, database, name, to).await? {
        return Ok(false);
    }
    if !name.is_segment() {
        return Ok(true);
    }
    let bytes = std::fs::metadata(to).map_or(0, |file| file.len());
    let size = SegmentSize::new(bytes)
        .ok_or_else(|| Error::Refused(format!("{} has {bytes} bytes", name.as_str())))?;
    let is_whole = end_of(repository, database, name, size, Some(along)).await? >= size.bytes();
    if !is_whole {
        // PostgreSQL goes by the exit code, but may find it later.
        let _ = std::fs::remove_file(to);
    }
    Ok(is_whole)
}

/// The beginning of a segment from its pieces; false when there are none.
///
/// # Errors
/// Two contents, damage, the store, the file. The destination is there as a whole or not at all.
pub async fn assemble(
    repository: &Repository,
    database: u64,
    name: &WalName,
    along: Option<TimelineId>,
    to: &Path,
) -> Result<bool, Error> {
    let objects = repository.list(&name.pieces(database)).await?;
    let mut pieces: Vec<Piece> = objects.iter().filter_map(|it| Piece::parse(it)).collect();
    pieces.sort();
    require_one_content(name, &pieces)?;
    let pieces = chain(&pieces);
    let Some(first) = pieces.first() else {
        return Ok(false);
    };
    let temporary = wal::unfinished(to);
    write(&temporary, |file| file.set_len(0))?;
    let header = paste(repository, first, u64::MAX, &temporary).await?;
    let size = header.and_then(|it| SegmentSize::new(it.bytes.into()));
    let size =
        size.ok_or_else(|| Error::Refused(format!("{} does not begin as WAL does", first.object)))?;
    let end = end_of(repository, database, name, size, along).await?;
    for piece in &pieces[1..] {
        paste(repository, piece, end, &temporary).await?;
    }
    write(&temporary, |file| {
        // What a timeline has after its end belongs to nobody.
        file.set_len(end.min(size.bytes()))?;
        file.set_len(size.bytes())?;
        file.sync_all()
    })?;
    wal::put_in_place(&temporary, to)?;
    Ok(true)
}

/// All pieces of a database.
///
/// # Errors
/// The store.
pub async fn list(repository: &Repository, database: u64) -> Result<Vec<String>, Error> {
    repository.list(&names::stream(database)).await
}

/// The segment size according to a streamed piece, for an archive without a complete segment.
pub(crate) async fn segment_size(
    repository: &Repository,
    database: u64,
) -> Result<Option<SegmentSize>, Error> {
    let objects = list(repository, database).await?;
    let mut pieces = objects.iter().filter_map(|object| Piece::parse(object));
    let Some(first) = pieces.rfind(|piece| piece.from == 0) else {
        return Ok(None);
    };
    let header = archive::read_header(repository, &first.object).await?;
    Ok(header.and_then(|header| SegmentSize::new(header.bytes.into())))
}

/// The segment that a piece is of.
pub fn segment_of(object: &str) -> Option<WalName> {
    WalName::parse(object.rsplit('/').nth(1)?).ok()
}

/// From the beginning of the segment on without a hole, by the fewest pieces.
fn chain(pieces: &[Piece]) -> Vec<&Piece> {
    let mut found: Vec<&Piece> = Vec::new();
    loop {
        let end = found.last().map_or(0, |last| last.to);
        let next = pieces.iter().filter(|it| it.from <= end && it.to > end);
        match next.max_by_key(|it| it.to) {
            Some(next) => found.push(next),
            None => return found,
        }
    }
}

/// A timeline has one writer, and sends a stretch once or as it was.
fn require_one_content(name: &WalName, sorted: &[Piece]) -> Result<(), Error> {
    let differ = |pair: &&[Piece]| {
        (pair[0].from, pair[0].to) == (pair[1].from, pair[1].to) && pair[0].hash != pair[1].hash
    };
    match sorted.windows(2).find(differ) {
        None => Ok(()),
        Some(pair) => Err(Error::TwoContents {
            name: name.as_str().to_owned(),
            objects: pair.iter().map(|it| it.object.clone()).collect(),
        }),
    }
}

/// Where in this segment the timeline was left on the way to another one; else the segment's end. A primary that was cut off
/// may have sent more than that.
async fn end_of(
    repository: &Repository,
    database: u64,
    name: &WalName,
    size: SegmentSize,
    along: Option<TimelineId>,
) -> Result<u64, Error> {
    let own = archive::timeline_of(name);
    let (Some(along), Some(segment)) = (along.filter(|it| Some(*it) != own), size.segment(name))
    else {
        return Ok(size.bytes());
    };
    let history = WalName::parse(&along.history_file())?;
    let Some(object) = wal::find(repository, database, &history).await? else {
        return Ok(size.bytes());
    };
    let text = archive::read_text(repository, &object).await?;
    let lines = parse_history(&text).unwrap_or_default();
    let left = lines.iter().find(|line| Some(line.parent) == own);
    let Lsn(begin) = size.begin(segment.number);
    Ok(left.map_or(size.bytes(), |line| line.end.0.saturating_sub(begin)))
}

/// Writes a piece where it belongs, up to `end`; the header that it begins with, if it does.
async fn paste(
    repository: &Repository,
    piece: &Piece,
    end: u64,
    to: &Path,
) -> Result<Option<SegmentHeader>, Error> {
    let (from, to) = (piece.from, to.to_owned());
    let failed = streams::broken("read", &piece.object);
    let pasted = streams::read_object(
        repository,
        &piece.object,
        Some(&piece.hash),
        move |content| {
            let mut head = Vec::new();
            let limit = SegmentHeader::BYTES as u64;
            content.take(limit).read_to_end(&mut head).map_err(failed)?;
            let header = SegmentHeader::parse(&head);
            write(&to, |file| {
                file.seek(SeekFrom::Start(from))?;
                let whole = head.as_slice().chain(content);
                std::io::copy(&mut whole.take(end.saturating_sub(from)), file)?;
                file.flush()
            })?;
            Ok(header)
        },
    );
    pasted.await
}

fn write(
    path: &Path,
    change: impl FnOnce(&mut std::fs::File) -> std::io::Result<()>,
) -> Result<(), Error> {
    let mut options = std::fs::OpenOptions::new();
    let options = options.write(true).create(true).truncate(false);
    let written = options.open(path).and_then(|mut file| change(&mut file));
    written.map_err(|source| Error::File {
        verb: "write",
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    struct Room {
        place: tempfile::TempDir,
        repository: Repository,
        content: Vec<u8>,
    }

    impl Room {
        /// A segment of 1 MiB, the second of its timeline.
        fn new() -> Room {
            let place = tempfile::tempdir().expect("a directory");
            let at = place.path().join("repository").display().to_string();
            let mut content: Vec<u8> = (0..MIB).map(|at| (at % 251) as u8).collect();
            content[2] = 2;
            content[8..16].copy_from_slice(&(MIB as u64).to_le_bytes());
            content[24..32].copy_from_slice(&7_u64.to_le_bytes());
            content[32..36].copy_from_slice(&(1_u32 << 20).to_le_bytes());
            Room {
                repository: Repository::open(&at).expect("opens"),
                place,
                content,
            }
        }

        async fn push(&self, from: usize, to: usize) -> String {
            let content = self.content[from..to].to_vec();
            let place = (&segment(), from as u64);
            let pushed = push(&self.repository, 7, Epoch(3), place, content).await;
            pushed.expect("pushed")
        }

        /// How much of the segment came back.
        async fn fetch(&self, along: Option<u32>) -> Result<Option<usize>, Error> {
            let to = self.place.path().join("back");
            let along = along.map(TimelineId);
            if !fetch(&self.repository, 7, &segment(), along, &to).await? {
                return Ok(None);
            }
            let back = std::fs::read(&to).expect("it is there");
            assert_eq!(back.len(), MIB, "PostgreSQL takes whole segments only");
            let same = back.iter().zip(&self.content);
            let same = same.take_while(|(one, other)| one == other).count();
            assert!(back[same..].iter().all(|byte| *byte == 0), "after {same}");
            Ok(Some(same))
        }
    }

    fn segment() -> WalName {
        WalName::parse("000000010000000000000001").expect("a name")
    }

    #[tokio::test]
    async fn a_segment_begins_with_its_pieces_up_to_the_first_that_is_missing() {
        let room = Room::new();
        assert_eq!(room.fetch(None).await.expect("asked"), None);
        room.push(50, 900).await;
        assert_eq!(room.fetch(None).await.expect("asked"), None);
        room.push(0, 100).await;
        // Sent again by a daemon that was started anew.
        room.push(0, 60).await;
        room.push(901, 1000).await;
        assert_eq!(room.fetch(None).await.expect("read"), Some(900));
        room.push(0, MIB).await;
        assert_eq!(room.fetch(None).await.expect("read"), Some(MIB));
    }

    #[tokio::test]
    async fn the_whole_segment_is_taken_once_it_is_archived() {
        let room = Room::new();
        room.push(0, 100).await;
        let file = room.place.path().join("segment");
        std::fs::write(&file, &room.content).expect("written");
        let pushed = wal::push(&room.repository, 7, Epoch(3), &segment(), &file).await;
        pushed.expect("pushed");
        assert_eq!(room.fetch(None).await.expect("read"), Some(MIB));
    }

    #[tokio::test]
    async fn what_a_lost_primary_wrote_after_its_end_is_left_out() {
        let room = Room::new();
        room.push(0, 500).await;
        room.push(500, 900).await;
        let file = room.place.path().join("history");
        let fork = Lsn(MIB as u64 + 600);
        std::fs::write(&file, format!("1\t{fork}\tno\n")).expect("written");
        let name = WalName::parse("00000002.history").expect("a name");
        let pushed = wal::push(&room.repository, 7, Epoch(4), &name, &file).await;
        pushed.expect("pushed");
        assert_eq!(room.fetch(Some(2)).await.expect("read"), Some(600));
        assert_eq!(room.fetch(Some(1)).await.expect("read"), Some(900));
    }

    #[tokio::test]
    async fn a_standby_gets_no_newer_timeline_and_nothing_that_left_its_own() {
        let room = Room::new();
        let file = room.place.path().join("file");
        let store = async |name: &str, content: &[u8]| {
            std::fs::write(&file, content).expect("written");
            let name = WalName::parse(name).expect("a name");
            let pushed = wal::push(&room.repository, 7, Epoch(3), &name, &file).await;
            pushed.expect("pushed");
        };
        let fork = Lsn(2 * MIB as u64 + 600);
        store("00000002.history", format!("1\t{fork}\tno\n").as_bytes()).await;
        store("00000003.history", format!("1\t{fork}\tno\n").as_bytes()).await;
        store("000000010000000000000001", &room.content).await;
        store("000000010000000000000002", &room.content).await;
        for (name, along, is_there) in [
            ("00000002.history", 2, true),
            ("00000003.history", 2, false),
            ("000000010000000000000001", 2, true),
            // The old primary went on in it after it had lost its place.
            ("000000010000000000000002", 2, false),
            ("000000010000000000000002", 1, true),
            ("000000010000000000000003", 1, false),
        ] {
            let to = room.place.path().join("back");
            let (wanted, along) = (WalName::parse(name).expect("a name"), TimelineId(along));
            let found = fetch_for_standby(&room.repository, 7, &wanted, along, &to).await;
            assert_eq!(found.expect("asked"), is_there, "{name} along {along}");
            assert_eq!(to.exists(), is_there, "{name} along {along}");
            let _ = std::fs::remove_file(&to);
        }
    }

    #[tokio::test]
    async fn the_newest_timeline_is_the_last_that_goes_on_from_this_one() {
        let room = Room::new();
        let file = room.place.path().join("file");
        let newest = async |since| {
            let found = newest(&room.repository, 7, TimelineId(since)).await;
            found.expect("asked").0
        };
        assert_eq!(newest(1).await, 1);
        for (timeline, parents) in [
            (2, "1\t0/300\tno\n"),
            (3, "1\t0/300\tno\n2\t0/400\tno\n"),
            // Of a server that was on timeline 1 only.
            (4, "1\t0/350\tno\n"),
            (6, "1\t0/300\tno\n2\t0/400\tno\n3\t0/500\tno\n"),
        ] {
            std::fs::write(&file, parents).expect("written");
            let name = WalName::parse(&TimelineId(timeline).history_file()).expect("a name");
            let pushed = wal::push(&room.repository, 7, Epoch(3), &name, &file).await;
            pushed.expect("pushed");
        }
        assert_eq!(newest(2).await, 3, "4 has left it, and 6 is not next");
        assert_eq!(newest(1).await, 4);
    }

    #[tokio::test]
    async fn two_writers_and_damage_are_told() {
        let mut room = Room::new();
        let object = room.push(0, 500).await;
        assert_eq!(segment_of(&object), Some(segment()));
        let path = room.place.path().join("repository").join(&object);
        let good = std::fs::read(&path).expect("read");
        std::fs::write(&path, &good[..good.len() / 2]).expect("damaged");
        let damaged = room.fetch(None).await.expect_err("found");
        println!("{damaged}");
        std::fs::write(&path, good).expect("repaired");
        room.content[400] += 1;
        room.push(0, 500).await;
        let error = room.fetch(None).await.expect_err("refused").to_string();
        assert!(error.contains("two servers"), "{error}");
    }
}
