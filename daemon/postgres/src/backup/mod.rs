//! Copies the running server for snapshots and backups, and keeps the WAL archive free of gaps
//! across a promotion.

pub(crate) mod mode;
mod padding;
mod repository_identity;

use std::collections::BTreeMap;
use std::path::Path;

use cluster_backup::format::manifest::OWN_WAL;
use cluster_backup::wal::database_copies;
use cluster_core::base::wal::timeline::{PLACEHOLDER, parse_history};
use cluster_core::features::restore::state::origin::SOURCE_FILE;
use cluster_core::features::snapshots::state::RESTORED_NOTE;
use cluster_core::{Lsn, TimelineId, WalEnd};
use cluster_host::wal::SegmentName;
use cluster_host::{disk_space, files};
use tokio::sync::watch;

use crate::datadir::tree::remove_tree;
use crate::options::Progress;
use crate::wal::history_files::is_placeholder;
use crate::{DataDir, Error, Postgres, WalDir, durable_file};

/// Depth limit when measuring a data directory, because symbolic links may form a cycle.
const MAX_DEPTH: u32 = 12;

/// The manifest that pg_basebackup writes.
const MANIFEST: &str = "backup_manifest";

/// A finished base backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseBackup {
    /// The timeline of its WAL.
    pub timeline: TimelineId,
    /// Where WAL replay starts.
    pub start: Lsn,
    /// Where the backup becomes consistent.
    pub end: Lsn,
    /// Names of the files in the backup directory.
    pub files: Vec<String>,
}

impl Postgres {
    /// Takes a base backup into `path`, including the WAL that makes it consistent. Leftovers of an
    /// earlier attempt are removed first.
    ///
    /// # Errors
    /// There is not enough disk space, or pg_basebackup failed, was killed by fencing, or reported
    /// no WAL range.
    pub async fn base_backup_into(
        &self,
        path: &Path,
        label: &str,
        verifies_checksums: bool,
        progress: watch::Sender<Progress>,
    ) -> Result<BaseBackup, Error> {
        self.volumes().require_copyable().await?;
        remove_tree(path)?;
        durable_file::make_directory(path, self.owner())?;
        self.data().require_backup_space(path).await?;
        self.sessions().wait_for_new_tablespaces().await?;
        let options = self.options();
        let login = format!(
            "host='{}' port={} user='{}' application_name='backup~{}'",
            options.socket_dir.display(),
            options.port,
            options.superuser,
            options.member
        );
        let mut arguments = vec![
            format!("--dbname={login}"),
            format!("--pgdata={}", path.display()),
            "--format=tar".to_owned(),
            "--wal-method=stream".to_owned(),
            // Durability is the job of the code that stores the backup in the repository.
            "--no-sync".to_owned(),
            "--checkpoint=fast".to_owned(),
            "--manifest-checksums=CRC32C".to_owned(),
            format!("--label={label}"),
            "--no-password".to_owned(),
            "--progress".to_owned(),
            "--verbose".to_owned(),
        ];
        if !verifies_checksums {
            arguments.push("--no-verify-checksums".to_owned());
        }
        self.tools()
            .run_basebackup(arguments, &[path], progress)
            .await?;
        // The server silently omits a tablespace that has vanished meanwhile.
        self.volumes().require_all().await?;
        let path = path.to_owned();
        durable_file::blocking(move || checked_manifest(&path)).await?
    }
}

impl DataDir {
    async fn require_backup_space(&self, path: &Path) -> Result<(), Error> {
        let data = self.clone();
        let needed = tokio::task::spawn_blocking(move || data.bytes()).await;
        // An unknown size is not an error: pg_basebackup reports a full disk itself.
        let needed = needed.unwrap_or(0);
        let available = disk_space::available([path]).map_err(Error::UnknownSpace)?;
        if needed <= available {
            Ok(())
        } else {
            remove_tree(path)?;
            Err(Error::NoSpace {
                needs_bytes: needed,
                has_bytes: available,
            })
        }
    }

    /// The approximate size of a backup: the data directory and its tablespaces, without WAL. Walks
    /// the whole tree, so it may block for a while.
    pub fn bytes(&self) -> u64 {
        let all = bytes_below(&self.options.data_dir, MAX_DEPTH);
        all.saturating_sub(bytes_below(&self.wal.path(), MAX_DEPTH))
    }

    /// The file in which the restore of a snapshot recorded the origin of the data, if there is one.
    ///
    /// # Errors
    /// The file could not be read.
    pub fn restored_note(&self) -> Result<Option<String>, Error> {
        durable_file::read(&self.join(RESTORED_NOTE))
    }

    /// The same for the restore of a backup.
    ///
    /// # Errors
    /// The file could not be read.
    pub fn restore_source(&self) -> Result<Option<String>, Error> {
        durable_file::read(&self.join(SOURCE_FILE))
    }

    /// Removes those files once the origin is recorded in the cluster state.
    ///
    /// # Errors
    /// The file could not be removed.
    pub fn remove_restored_note(&self) -> Result<(), Error> {
        durable_file::remove(&self.join(SOURCE_FILE))?;
        durable_file::remove(&self.join(RESTORED_NOTE))
    }
}

impl WalDir {
    /// Marks the complete WAL segments from `first` on as ready for archiving, because the previous
    /// primary may have failed before archiving them. Must run before the promotion, whose checkpoint
    /// recycles old segments.
    ///
    /// `newest` is the timeline of the WAL, which ends at `end`. The existing status files cannot
    /// be trusted: a standby also marks the incomplete last segment of a timeline it has left as
    /// done, and a segment that ends exactly at `end` has no status file yet.
    pub(crate) fn resubmit_for_archiving(
        &self,
        newest: TimelineId,
        end: Lsn,
        segment: u64,
        first: Option<WalEnd>,
    ) -> Result<(), Error> {
        if segment == 0 {
            return Ok(());
        }
        let first = first.map(|it| SegmentName::at(it.timeline, it.lsn, segment).to_string());
        let wal = self.path();
        let history = durable_file::read(&wal.join(newest.history_file()))?;
        let lines = history.and_then(|text| parse_history(&text));
        let mut ends: BTreeMap<TimelineId, Lsn> = BTreeMap::from([(newest, end)]);
        let ancestors = lines.unwrap_or_default();
        ends.extend(ancestors.iter().map(|line| (line.parent, line.end)));
        let status = wal.join("archive_status");
        // With `recovery_target_timeline = latest`, other tools stop at the first id without a
        // history file, so the archive needs one for each id that this promotion skips.
        let histories = self.histories()?;
        for (timeline, text) in &histories {
            if *timeline > newest && text == PLACEHOLDER {
                let ready = status.join(format!("{}.ready", timeline.history_file()));
                let marked = std::fs::write(&ready, "").and_then(|()| self.owner.chown(&ready));
                marked.map_err(Error::file("write", &ready))?;
            }
        }
        // An interrupted promotion can leave a segment without a history file. A checkpoint would submit
        // it, and an archive with a timeline of unknown ancestry cannot be pruned.
        let is_orphan = |name: &str| {
            SegmentName::parse(name).is_some_and(|SegmentName { timeline, .. }| {
                timeline > TimelineId::FIRST
                    && !ends.contains_key(&timeline)
                    && !histories
                        .iter()
                        .any(|(id, text)| *id == timeline && !is_placeholder(text))
            })
        };
        for name in files::names(&wal).map_err(Error::file("list", &wal))? {
            let done = status.join(format!("{name}.done"));
            let ready = status.join(format!("{name}.ready"));
            if is_orphan(&name) && !done.exists() {
                durable_file::write(&done, b"", self.owner)?;
                durable_file::remove(&ready)?;
            }
            // Names sort in the order in which PostgreSQL archives them.
            if first.as_ref().is_some_and(|first| name < *first) && done.exists() {
                continue;
            }
            let is_complete = is_whole(&name, &ends, segment);
            let is_history = name.ends_with(".history") && done.exists();
            // An earlier placeholder was submitted by the promotion that skipped its id.
            let is_placeholder = is_history
                && durable_file::read(&wal.join(&name))?.is_none_or(|text| is_placeholder(&text));
            if is_placeholder || !is_complete && !is_history || ready.exists() {
                continue;
            }
            // A timeline that ends with this segment may have ended in the middle of a switch.
            if let Some((start, end)) = bounds(&name, &ends, segment)
                && start.0.saturating_add(segment) == end.0
            {
                let path = wal.join(&name);
                padding::complete(&path, start).map_err(Error::file("write", &path))?;
            }
            let attempt = if done.exists() {
                std::fs::rename(&done, &ready)
            } else {
                std::fs::write(&ready, "").and_then(|()| self.owner.chown(&ready))
            };
            attempt.map_err(Error::file("write", &ready))?;
        }
        Ok(())
    }
}

/// Ignores files that disappear during the walk.
fn bytes_below(directory: &Path, depth: u32) -> u64 {
    let Some(below) = depth.checked_sub(1) else {
        return 0;
    };
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match std::fs::metadata(entry.path()) {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path(), below),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    });
    sizes.sum()
}

/// Whether `name` is a segment that its timeline filled completely.
fn is_whole(name: &str, ends: &BTreeMap<TimelineId, Lsn>, segment: u64) -> bool {
    bounds(name, ends, segment).is_some_and(|(start, end)| start.0.saturating_add(segment) <= end.0)
}

/// The start of the segment `name`, and the end of its timeline.
fn bounds(name: &str, ends: &BTreeMap<TimelineId, Lsn>, segment: u64) -> Option<(Lsn, Lsn)> {
    let name = SegmentName::parse(name)?;
    name.start(segment).zip(ends.get(&name.timeline).copied())
}

/// The file list is skipped while parsing, because it grows with the database.
#[derive(serde::Deserialize)]
struct WalRanges {
    #[serde(rename = "WAL-Ranges", default)]
    ranges: Vec<serde_json::Value>,
}

/// Reads the manifest of `pg_basebackup`, and checks that replay reproduces every copied database.
pub(crate) fn checked_manifest(path: &Path) -> Result<BaseBackup, Error> {
    let (backup, archive) = (read_manifest(path)?, path.join(OWN_WAL));
    let wal = backup.start..backup.end;
    let checked = if archive.exists() {
        database_copies::check_archive(&archive, wal)
    } else {
        database_copies::check_directory(&path.join("pg_wal"), wal)
    };
    checked.map_err(|error| Error::InvalidCopy {
        why: cluster_host::error_chain(&error),
    })?;
    Ok(backup)
}

fn read_manifest(path: &Path) -> Result<BaseBackup, Error> {
    let invalid = |why: &str| Error::InvalidCopy {
        why: format!("{MANIFEST}: {why}"),
    };
    let file =
        std::fs::File::open(path.join(MANIFEST)).map_err(|error| invalid(&error.to_string()))?;
    let WalRanges { mut ranges } = serde_json::from_reader(std::io::BufReader::new(file))
        .map_err(|error| invalid(&error.to_string()))?;
    // PostgreSQL lists the newest timeline first.
    ranges.sort_by_key(|range| range["Timeline"].as_u64());
    let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else {
        return Err(invalid("lists no WAL ranges"));
    };
    let position = |range: &serde_json::Value, key: &str| {
        let text = range[key].as_str();
        text.and_then(|text| text.parse::<Lsn>().ok())
            .ok_or_else(|| invalid(&format!("has no {key}")))
    };
    let timeline = last["Timeline"]
        .as_u64()
        .and_then(|number| u32::try_from(number).ok());
    let files = files::names(path).map_err(Error::file("list", path))?;
    Ok(BaseBackup {
        timeline: TimelineId(timeline.ok_or_else(|| invalid("has no timeline"))?),
        start: position(first, "Start-LSN")?,
        end: position(last, "End-LSN")?,
        files,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_segments_complete_on_their_timeline_are_rearchived() {
        // Timeline 2 was left in the middle of segment 5, timeline 3 ends with segment 7.
        let ends = BTreeMap::from([
            (TimelineId(2), Lsn(5 * 0x40_0000 + 100)),
            (TimelineId(3), Lsn(8 * 0x40_0000)),
        ]);
        for (name, expected) in [
            ("000000020000000000000004", true),
            ("000000020000000000000005", false),
            ("000000030000000000000005", true),
            ("000000030000000000000007", true),
            ("000000030000000000000008", false),
            ("000000010000000000000001", false),
            ("000000040000000000000001", false),
            ("00000003.history", false),
            ("000000020000000000000005.partial", false),
            ("archive_status", false),
        ] {
            assert_eq!(is_whole(name, &ends, 0x40_0000), expected, "{name}");
        }
    }

    #[test]
    fn positions_are_read_from_the_manifest() {
        let path = tempfile::tempdir().expect("temporary directory");
        let text = r#"{ "PostgreSQL-Backup-Manifest-Version": 1, "Files": [],
            "WAL-Ranges": [{ "Timeline": 3, "Start-LSN": "0/2000028", "End-LSN": "0/2000100" }] }"#;
        std::fs::write(path.path().join(MANIFEST), text).expect("written");
        let found = read_manifest(path.path()).expect("described");
        assert_eq!(found.timeline, TimelineId(3));
        assert_eq!((found.start, found.end), (Lsn(0x200_0028), Lsn(0x200_0100)));
        // A standby that switched timelines during the backup.
        let text = r#"{ "WAL-Ranges": [
            { "Timeline": 4, "Start-LSN": "0/2000090", "End-LSN": "0/2000200" },
            { "Timeline": 3, "Start-LSN": "0/2000028", "End-LSN": "0/2000090" }] }"#;
        std::fs::write(path.path().join(MANIFEST), text).expect("written");
        let found = read_manifest(path.path()).expect("described");
        assert_eq!(found.timeline, TimelineId(4));
        assert_eq!((found.start, found.end), (Lsn(0x200_0028), Lsn(0x200_0200)));
        std::fs::write(path.path().join(MANIFEST), "{}").expect("written");
        assert!(read_manifest(path.path()).is_err());
    }
}
