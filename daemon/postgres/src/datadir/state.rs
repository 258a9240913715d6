//! Inspects the data directory without a running server, and manages marker, signal and timeline
//! history files.
//!
//! The markers of an unfinished initdb, rewind or swap are kept outside PGDATA, because those
//! operations replace its contents. A directory with a marker is never started.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use cluster_core::model::wal::timeline::{HistoryLine, parse_history};
use cluster_core::model::{Lsn, TimelineId};
use cluster_host::pid_file::PID_FILE;
use cluster_host::wal::{SegmentName, history_timeline, segments_in};
use cluster_host::{files, installation};
use clusterd_guard::mutants::{self, Mutant};

use super::control_data::ControlData;
use super::tree::has_no_data;
use crate::marker::Marker;
pub use crate::marker::STANDBY_SIGNAL;
use crate::version::Major;
use crate::{Error, Postgres, durable_file, lock};

/// What the data directory contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataDirKind {
    /// It is missing or empty.
    Empty,
    /// A database cluster of our major version.
    Adoptable {
        /// Its major version.
        major: u32,
        /// Its system identifier.
        system_identifier: u64,
    },
    /// Something that must not be started.
    Unusable {
        /// The problem, as a message for the operator.
        why: String,
        /// Whether a new clone would fix it.
        clone_would_cure: bool,
    },
}

/// Identifies one version of a file's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileVersion {
    inode: u64,
    at: SystemTime,
}

impl FileVersion {
    fn of(path: &Path) -> Option<FileVersion> {
        let meta = path.metadata().ok()?;
        Some(FileVersion {
            inode: meta.ino(),
            at: meta.modified().ok()?,
        })
    }

    /// Whether any later write will get a different modification time. File times are only as
    /// precise as the kernel tick.
    fn is_stable(&self) -> bool {
        self.at.elapsed().is_ok_and(|age| age > TICK)
    }
}

/// Longer than the slowest tick of a Linux kernel (`CONFIG_HZ=100`).
const TICK: Duration = Duration::from_millis(20);

/// Written by `ALTER SYSTEM`. Its settings belong to the member, so a restore preserves them.
pub(crate) const AUTO_CONF: &str = "postgresql.auto.conf";

impl Postgres {
    /// A path in the data directory.
    pub(crate) fn data_path(&self, name: &str) -> PathBuf {
        self.options().data_dir.join(name)
    }

    /// Classifies the data directory. Reads only small files.
    pub async fn data_dir_kind(&self) -> Result<DataDirKind, Error> {
        match self.kind_by_files()? {
            Some(kind) => Ok(kind),
            None => Ok(self.kind_by_control(&self.control_data().await)),
        }
    }

    /// Classifies the directory without running a tool. `None` if the result depends on the control
    /// file.
    pub(crate) fn kind_by_files(&self) -> Result<Option<DataDirKind>, Error> {
        if let Some(marker) = self.any_marker() {
            let why = format!("an earlier {} was interrupted", marker.as_str());
            return Ok(Some(unusable(why, true)));
        }
        let data_dir = &self.options().data_dir;
        match fs::read_dir(data_dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Some(DataDirKind::Empty));
            }
            Err(error) => {
                return Ok(Some(unusable(
                    format!("{}: {error}", data_dir.display()),
                    false,
                )));
            }
            Ok(_) if has_no_data(data_dir) => return Ok(Some(DataDirKind::Empty)),
            Ok(_) => {}
        }
        Ok(self.version_mismatch()?.map(|why| unusable(why, false)))
    }

    /// Why the directory's version does not match the configured binaries, if it does not.
    pub(crate) fn version_mismatch(&self) -> Result<Option<String>, Error> {
        let found = installation::data_version(&self.options().data_dir);
        let path = self.data_path(installation::VERSION_FILE);
        let Some(found) = found.map_err(Error::file("read", &path))? else {
            return Ok(Some(
                "the directory is not empty but has no PG_VERSION file".to_owned(),
            ));
        };
        let own = self.major();
        let is_wrong = Major::parse(&found) != Some(own);
        Ok(is_wrong.then(|| {
            format!("the data has major version {found}, but the binaries have version {own}")
        }))
    }

    pub(crate) fn kind_by_control(&self, control: &Result<ControlData, Error>) -> DataDirKind {
        match control {
            Ok(control) => DataDirKind::Adoptable {
                major: self.major().0,
                system_identifier: control.system_identifier,
            },
            Err(error) => unusable(error.to_string(), true),
        }
    }

    /// The control file, as parsed from `pg_controldata`. The result is cached until the file
    /// changes, because this call is on the critical path of a switchover.
    pub async fn control_data(&self) -> Result<ControlData, Error> {
        let postgres = self.clone();
        let cached = tokio::task::spawn_blocking(move || postgres.cached_control_data());
        let version = match cached.await {
            Ok(Ok(cached)) => return Ok(cached),
            Ok(Err(version)) => version,
            Err(_) => None,
        };
        let control = self.control_data_in(&self.options().data_dir).await;
        let settled = version.filter(FileVersion::is_stable);
        *lock(&self.inner.control) = settled.zip(control.as_ref().ok().cloned());
        control
    }

    /// The cached control data if the file is unchanged, otherwise the file's current version.
    pub(crate) fn cached_control_data(&self) -> Result<ControlData, Option<FileVersion>> {
        let version = FileVersion::of(&self.data_path("global/pg_control"));
        match &*lock(&self.inner.control) {
            Some((read, cached)) if Some(read) == version.as_ref() => Ok(cached.clone()),
            Some(_) | None => Err(version),
        }
    }

    /// Fills the cache ahead of time. Waits one tick first, so that a file just written by a
    /// checkpoint can be cached.
    pub async fn prefetch_control_data(&self) -> Result<(), Error> {
        tokio::time::sleep(TICK).await;
        self.control_data().await.map(drop)
    }

    /// The output of `pg_controldata` for display. Omits the mock authentication nonce, with which
    /// a client could find out whether a role exists.
    pub async fn control_data_text(&self) -> Result<String, Error> {
        let data_dir = self.options().data_dir.display().to_string();
        let output = self
            .read_tool("pg_controldata", &["-D".to_owned(), data_dir])
            .await?;
        let lines = output.stdout.lines();
        let shown = lines.filter(|line| !line.starts_with("Mock authentication nonce"));
        let text: String = shown.map(|line| format!("{line}\n")).collect();
        Ok(format!("{text}{}", output.stderr))
    }

    /// The control file of another directory, such as a copy.
    pub(crate) async fn control_data_in(&self, data_dir: &Path) -> Result<ControlData, Error> {
        let data_dir = data_dir.display().to_string();
        let output = self
            .read_tool("pg_controldata", &["-D".to_owned(), data_dir])
            .await?;
        if !output.success || output.stdout.is_empty() {
            return Err(Error::ControlData {
                label: output.stderr.trim().to_owned(),
            });
        }
        // `pg_controldata` only warns about a torn control file.
        if output.stdout.contains("WARNING") || output.stderr.contains("WARNING") {
            return Err(Error::ControlData {
                label: "CRC checksum".into(),
            });
        }
        ControlData::parse(&output.stdout)
    }

    /// Whether the operation was started and has not finished.
    pub fn has_marker(&self, marker: Marker) -> bool {
        // Any error other than "not found" counts as present.
        !matches!(
            self.state_path(marker.file()).symlink_metadata(),
            Err(error) if error.kind() == io::ErrorKind::NotFound
        )
    }

    /// The first marker found.
    pub fn any_marker(&self) -> Option<Marker> {
        Marker::ALL
            .into_iter()
            .find(|marker| self.has_marker(*marker))
    }

    pub(crate) fn set_marker(&self, marker: Marker, content: &str) -> Result<(), Error> {
        durable_file::write(
            &self.state_path(marker.file()),
            content.as_bytes(),
            0o600,
            self.owner(),
        )
    }

    pub(crate) fn clear_marker(&self, marker: Marker) -> Result<(), Error> {
        durable_file::remove(&self.state_path(marker.file()))
    }

    /// Whether `standby.signal` is in place.
    pub fn has_standby_signal(&self) -> bool {
        self.data_path(STANDBY_SIGNAL).is_file()
    }

    /// Durably creates `standby.signal`. A running primary ignores the file, and comes up read-only
    /// at its next start. Starts that were blocked are then allowed again.
    pub fn write_standby_signal(&self) -> Result<(), Error> {
        if mutants::is_on(Mutant::SignalNotPutBack) && self.data_path(PID_FILE).exists() {
            return self.unblock_starts();
        }
        durable_file::write(&self.data_path(STANDBY_SIGNAL), b"", 0o600, self.owner())?;
        self.unblock_starts()
    }

    /// The history files in `pg_wal`, by timeline.
    pub fn histories(&self) -> Result<Vec<(TimelineId, String)>, Error> {
        let wal = self.data_path("pg_wal");
        let mut found = Vec::new();
        for name in files::names(&wal).map_err(Error::file("list", &wal))? {
            if let Some(timeline) = history_timeline(&name)
                && let Some(text) = durable_file::read_lossy(&wal.join(&name))?
            {
                found.push((timeline, text));
            }
        }
        Ok(found)
    }

    /// Removes placeholder history files. A leftover one makes the next start fail.
    pub(crate) fn remove_placeholders(&self) -> Result<Vec<TimelineId>, Error> {
        let mut removed = Vec::new();
        for (timeline, text) in self.histories()? {
            if is_placeholder(&text) {
                durable_file::remove(&self.data_path("pg_wal").join(timeline.history_file()))?;
                removed.push(timeline);
            }
        }
        Ok(removed)
    }

    /// Adjusts the placeholder history files so that recovery finds the newest real timeline.
    ///
    /// PostgreSQL counts up from the last checkpoint's timeline to the first number without a
    /// history file. Numbers that were allocated but never used need a placeholder, or recovery
    /// would end on an old timeline although newer WAL exists. A placeholder above the newest real
    /// timeline would be taken as the recovery target, and the start would fail.
    pub(crate) fn adjust_placeholders(&self, checkpointed: TimelineId) -> Result<(), Error> {
        let known = self.histories()?;
        let is_real = |(_, text): &&(TimelineId, String)| !is_placeholder(text);
        let newest = known.iter().rfind(is_real);
        let newest = newest.map_or(checkpointed, |(newest, _)| *newest);
        let path = |timeline: TimelineId| self.data_path("pg_wal").join(timeline.history_file());
        for (timeline, _) in known.iter().filter(|(timeline, _)| *timeline > newest) {
            tracing::warn!(%timeline, "removing leftover placeholder history file before starting PostgreSQL");
            durable_file::remove(&path(*timeline))?;
        }
        let is_known = |number: &u32| known.iter().any(|(timeline, _)| timeline.0 == *number);
        for number in (checkpointed.next().0..newest.0).filter(|number| !is_known(number)) {
            let text = placeholder();
            durable_file::write(
                &path(TimelineId(number)),
                text.as_bytes(),
                0o600,
                self.owner(),
            )?;
        }
        Ok(())
    }

    /// Removes the history files that a diverged standby fetched for timelines it could not follow.
    /// They would make its next start fail.
    pub fn remove_histories_after(&self, timeline: TimelineId) -> Result<(), Error> {
        for (later, _) in self
            .histories()?
            .iter()
            .rev()
            .filter(|(id, _)| *id > timeline)
        {
            durable_file::remove(&self.data_path("pg_wal").join(later.history_file()))?;
        }
        Ok(())
    }

    /// The LSN at which a timeline forked from its parent, according to its history file.
    pub fn fork_of(&self, timeline: TimelineId) -> Result<Option<Lsn>, Error> {
        Ok(self.history_of(timeline)?.last().map(|line| line.end))
    }

    /// The ancestors of a timeline, oldest first. Empty if it has no history file.
    pub(crate) fn history_of(&self, timeline: TimelineId) -> Result<Vec<HistoryLine>, Error> {
        let path = self.data_path("pg_wal").join(timeline.history_file());
        let text = durable_file::read_lossy(&path)?;
        Ok(text
            .and_then(|text| parse_history(&text))
            .unwrap_or_default())
    }

    /// The timeline on which the byte before `end` was written, according to the files in `pg_wal`.
    ///
    /// A later timeline counts only if it has a segment at that position *and* forked before `end`:
    /// a diverged server may have history files of timelines that it never followed.
    pub(crate) fn timeline_on_disk(&self, end: Lsn, segment_bytes: u64) -> Option<TimelineId> {
        let mut segments = segments_in(&self.data_path("pg_wal")).ok()?;
        let histories = self.histories().ok()?;
        let last = Lsn(end.0.saturating_sub(1));
        segments.retain(|name| *name == SegmentName::at(name.timeline, last, segment_bytes));
        let timelines = segments.iter().map(|name| name.timeline);
        timelines.rev().find(|timeline| {
            *timeline == TimelineId::FIRST
                || histories.iter().any(|(known, text)| {
                    known == timeline
                        && !is_placeholder(text)
                        && parse_history(text)
                            .and_then(|lines| lines.last().map(|line| line.end < end))
                            .unwrap_or(false)
                })
        })
    }
}

/// Whether a history file is one of our placeholders: a fork at `0/0`, which PostgreSQL never writes.
pub(crate) fn is_placeholder(text: &str) -> bool {
    parse_history(text).is_some_and(|lines| lines.iter().any(|line| line.end == Lsn::ZERO))
}

/// The content of a placeholder history.
pub(crate) fn placeholder() -> String {
    cluster_core::model::wal::timeline::PLACEHOLDER.to_owned()
}

fn unusable(why: String, clone_would_cure: bool) -> DataDirKind {
    DataDirKind::Unusable {
        why,
        clone_would_cure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_is_distinguished_from_real_timeline_history() {
        assert!(is_placeholder(&placeholder()));
        assert!(!is_placeholder(
            "1\t0/3000060\tno recovery target specified\n"
        ));
    }
}
