//! Gives each promotion an identifier in its timeline history file, and keeps a history file for
//! every skipped timeline id.
//!
//! PostgreSQL creates a history file by copying the parent's and appending one entry. A comment at
//! the end of the parent's file is therefore in the new file from its creation on. The comment is
//! removed from the parent's file after the promotion, before that file is archived, and at every
//! start. Until then, parsers ignore it because no entry follows it.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use cluster_backup::local::history_file::remove_pending_comment;
use cluster_core::base::wal::timeline::{
    HistoryLine, PLACEHOLDER, TimelineSwitch, parse_history, parse_switches, promotion_comment,
};
use cluster_core::{Lsn, TimelineId};
use cluster_host::files;
use cluster_host::wal::{SegmentName, history_timeline, segments_in};
use clusterd_guard::mutants;
use clusterd_guard::mutants::Mutant;

use crate::{Error, Postgres, WalDir, durable_file};

fn invalid_history(timeline: TimelineId) -> Error {
    Error::unusable(format!(
        "{} is not a valid history file",
        timeline.history_file()
    ))
}

impl WalDir {
    fn history_path(&self, timeline: TimelineId) -> PathBuf {
        self.path().join(timeline.history_file())
    }

    /// The switches that led to a timeline, oldest first. Empty if it has no history file.
    pub(crate) fn switches_of(&self, timeline: TimelineId) -> Result<Vec<TimelineSwitch>, Error> {
        let Some(text) = durable_file::read_lossy(&self.history_path(timeline))? else {
            return Ok(Vec::new());
        };
        parse_switches(&text).ok_or_else(|| invalid_history(timeline))
    }

    /// The timelines after `own` that have a real history file.
    pub async fn timelines_after(&self, own: TimelineId) -> Result<Vec<TimelineId>, Error> {
        let wal = self.clone();
        let mut known = durable_file::blocking(move || wal.real_timelines()).await??;
        known.retain(|timeline| *timeline > own);
        Ok(known)
    }

    /// Appends a new identifier to the history file of each timeline that recovery may be on, and
    /// returns these timelines. `checkpointed` is the timeline of the last restartpoint.
    pub(crate) fn append_promotion_comment(
        &self,
        checkpointed: TimelineId,
        cluster: Option<&str>,
    ) -> Result<Vec<TimelineId>, Error> {
        let comment = promotion_comment(rand::random(), cluster);
        let mut parents = vec![checkpointed];
        let known = self.real_timelines()?.into_iter();
        parents.extend(known.filter(|timeline| *timeline > checkpointed));
        for parent in &parents {
            let path = self.history_path(*parent);
            // No fsync is needed: PostgreSQL makes its copy durable, and the next start removes
            // what a crash leaves of the comment.
            let append = || -> io::Result<()> {
                let mut options = OpenOptions::new();
                let mut file = options.append(true).create(true).mode(0o600).open(&path)?;
                self.owner.chown(&path)?;
                file.write_all(comment.as_bytes())
            };
            append().map_err(Error::file("write", &path))?;
        }
        Ok(parents)
    }

    /// The timelines that have a history file other than a placeholder, in order.
    pub(crate) fn real_timelines(&self) -> Result<Vec<TimelineId>, Error> {
        let mut known = self.histories()?;
        known.retain(|(_, text)| !is_placeholder(text));
        Ok(known.into_iter().map(|(timeline, _)| timeline).collect())
    }

    /// Undoes [`WalDir::append_promotion_comment`] for these timelines.
    pub(crate) fn remove_promotion_comment(&self, parents: &[TimelineId]) -> Result<(), Error> {
        parents.iter().try_for_each(|parent| {
            let path = self.history_path(*parent);
            remove_pending_comment(&path).map_err(Error::file("restore", &path))
        })
    }

    /// Removes the comments left by an interrupted promotion, of this server or of its upstream.
    pub(crate) fn remove_leftover_comments(&self) -> Result<(), Error> {
        let known = self.histories()?;
        let timelines: Vec<TimelineId> = known.iter().map(|(timeline, _)| *timeline).collect();
        self.remove_promotion_comment(&timelines)
    }

    /// Writes a placeholder for every id that the newest timeline and its ancestors skipped. A
    /// cascading standby on an ancestor requests each of them.
    pub(crate) fn fill_skipped_timelines(&self) -> Result<(), Error> {
        let known = self.histories()?;
        let Some((newest, text)) = known.iter().rfind(|(_, text)| !is_placeholder(text)) else {
            return Ok(());
        };
        let ancestors = parse_history(text).ok_or_else(|| invalid_history(*newest))?;
        let oldest = ancestors.first().map_or(*newest, |line| line.parent);
        for timeline in (oldest.0..newest.0).map(TimelineId) {
            let is_ancestor = ancestors.iter().any(|line| line.parent == timeline);
            if !is_ancestor && known.iter().all(|(other, _)| *other != timeline) {
                self.write_placeholder(timeline)?;
            }
        }
        Ok(())
    }

    fn write_placeholder(&self, timeline: TimelineId) -> Result<(), Error> {
        let path = self.history_path(timeline);
        durable_file::write(&path, PLACEHOLDER.as_bytes(), self.owner)
    }

    /// The history files in `pg_wal`, by timeline.
    pub fn histories(&self) -> Result<Vec<(TimelineId, String)>, Error> {
        let wal = self.path();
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
                durable_file::remove(&self.history_path(timeline))?;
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
        for (timeline, _) in known.iter().filter(|(timeline, _)| *timeline > newest) {
            tracing::warn!(%timeline, "removing leftover placeholder history file before starting PostgreSQL");
            durable_file::remove(&self.history_path(*timeline))?;
        }
        let is_known = |number: &u32| known.iter().any(|(timeline, _)| timeline.0 == *number);
        for number in (checkpointed.next().0..newest.0).filter(|number| !is_known(number)) {
            self.write_placeholder(TimelineId(number))?;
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
            durable_file::remove(&self.history_path(*later))?;
        }
        Ok(())
    }

    /// The LSN at which a timeline forked from its parent, according to its history file.
    pub fn fork_of(&self, timeline: TimelineId) -> Result<Option<Lsn>, Error> {
        Ok(self.history_of(timeline)?.last().map(|line| line.end))
    }

    /// The id of the cluster that began a timeline, if its history file records one.
    ///
    /// # Errors
    /// The file could not be read.
    pub fn origin_of(&self, timeline: TimelineId) -> Result<Option<String>, Error> {
        let text = durable_file::read_lossy(&self.history_path(timeline))?;
        Ok(text.and_then(|text| parse_switches(&text)?.pop()?.cluster))
    }

    /// The ancestors of a timeline, oldest first. Empty if it has no history file.
    pub(crate) fn history_of(&self, timeline: TimelineId) -> Result<Vec<HistoryLine>, Error> {
        let path = self.history_path(timeline);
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
        let mut segments = segments_in(&self.path()).ok()?;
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

    /// The timelines that recovery would switch to from `own`, with their fork LSNs, oldest first.
    pub(crate) fn later_timelines(
        &self,
        own: TimelineId,
        replayed: Lsn,
    ) -> Result<Vec<(TimelineId, Lsn)>, Error> {
        let mut later = Vec::new();
        for (timeline, text) in self.histories()? {
            if timeline <= own || is_placeholder(&text) {
                continue;
            }
            let Some(lines) = parse_history(&text) else {
                continue;
            };
            let forks_from_own = |line: &&HistoryLine| line.parent == own;
            let is_reachable = lines
                .iter()
                .find(forks_from_own)
                .is_some_and(|line| line.end >= replayed);
            if let Some(last) = lines.last()
                && is_reachable
            {
                later.push((timeline, last.end));
            }
        }
        Ok(later)
    }

    /// Writes placeholder history files for the unused numbers below `timeline`. Returns the newest
    /// real timeline.
    pub(crate) fn write_placeholders(
        &self,
        timeline: TimelineId,
        checkpointed: TimelineId,
    ) -> Result<TimelineId, Error> {
        let taken = |why: String| Error::TimelineTaken {
            wanted: timeline,
            why,
        };
        let known = self.histories()?;
        if let Some((highest, _)) = known.last()
            && *highest >= timeline
        {
            return Err(taken(format!(
                "a history file for timeline {highest} already exists"
            )));
        }
        let own = known
            .iter()
            .rev()
            .find(|(_, text)| !is_placeholder(text))
            .map_or(checkpointed, |(newest, _)| *newest)
            .max(checkpointed);
        if own >= timeline {
            return Err(taken(format!("the server is already on timeline {own}")));
        }
        // Also cover the numbers that an earlier primary skipped.
        let first = known
            .iter()
            .find(|(_, text)| !is_placeholder(text))
            .map_or(own, |(first, _)| *first);
        if mutants::is_on(Mutant::TimelineNotChosen) {
            return Ok(own);
        }
        for skipped in (first.next().0..timeline.0).map(TimelineId) {
            if !self.history_path(skipped).exists() {
                self.write_placeholder(skipped)?;
            }
        }
        Ok(own)
    }
}

impl Postgres {
    /// The switch point of a timeline, if its history file shows that clusterd made the promotion.
    pub async fn managed_fork(&self, timeline: TimelineId) -> Result<Option<Lsn>, Error> {
        let mut switches = self
            .on_disk(move |postgres| postgres.wal().switches_of(timeline))
            .await??;
        Ok(switches
            .pop()
            .filter(|switch| switch.promotion.is_some())
            .map(|switch| switch.line.end))
    }
}

/// Whether a history file is one of our placeholders: a fork at `0/0`, which PostgreSQL never writes.
pub(crate) fn is_placeholder(text: &str) -> bool {
    parse_history(text).is_some_and(|lines| lines.iter().any(|line| line.end == Lsn::ZERO))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_is_distinguished_from_real_timeline_history() {
        assert!(is_placeholder(PLACEHOLDER));
        assert!(!is_placeholder(
            "1\t0/3000060\tno recovery target specified\n"
        ));
    }
}
