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
use cluster_core::model::wal::timeline::{
    PLACEHOLDER, TimelineSwitch, parse_history, parse_switches, promotion_comment,
};
use cluster_core::model::{Lsn, TimelineId};

use crate::datadir::state::is_placeholder;
use crate::{Error, Postgres, durable_file};

fn invalid_history(timeline: TimelineId) -> Error {
    Error::Unusable {
        why: format!("{} is not a valid history file", timeline.history_file()),
    }
}

impl Postgres {
    fn history_path(&self, timeline: TimelineId) -> PathBuf {
        self.data_path("pg_wal").join(timeline.history_file())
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
        let postgres = self.clone();
        let known = durable_file::blocking(move || postgres.histories()).await??;
        Ok(known
            .into_iter()
            .filter(|(timeline, text)| *timeline > own && !is_placeholder(text))
            .map(|(timeline, _)| timeline)
            .collect())
    }

    /// The switch point of a timeline, if its history file shows that clusterd made the promotion.
    pub async fn managed_fork(&self, timeline: TimelineId) -> Result<Option<Lsn>, Error> {
        let mut switches = self
            .on_disk(move |postgres| postgres.switches_of(timeline))
            .await??;
        Ok(switches
            .pop()
            .filter(|switch| switch.promotion.is_some())
            .map(|switch| switch.line.end))
    }

    /// Appends a new identifier to the history file of each timeline that recovery may be on, and
    /// returns these timelines. `checkpointed` is the timeline of the last restartpoint.
    pub(crate) fn append_promotion_comment(
        &self,
        checkpointed: TimelineId,
    ) -> Result<Vec<TimelineId>, Error> {
        let comment = promotion_comment(rand::random(), self.inputs().cluster_id.as_deref());
        let mut parents = vec![checkpointed];
        for (timeline, text) in self.histories()? {
            if timeline > checkpointed && !is_placeholder(&text) {
                parents.push(timeline);
            }
        }
        for parent in &parents {
            let path = self.history_path(*parent);
            // No fsync is needed: PostgreSQL makes its copy durable, and the next start removes
            // what a crash leaves of the comment.
            let append = || -> io::Result<()> {
                let mut options = OpenOptions::new();
                let mut file = options.append(true).create(true).mode(0o600).open(&path)?;
                self.owner().chown(&path)?;
                file.write_all(comment.as_bytes())
            };
            append().map_err(Error::file("write", &path))?;
        }
        Ok(parents)
    }

    /// Undoes [`Postgres::append_promotion_comment`] for these timelines.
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
                let path = self.history_path(timeline);
                durable_file::write(&path, PLACEHOLDER.as_bytes(), 0o600, self.owner())?;
            }
        }
        Ok(())
    }
}
