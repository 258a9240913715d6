//! Chooses the timeline and the backup for a target.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster_core::{Lsn, TimelineId};
use jiff::Timestamp;
use tokio::sync::Mutex;

use super::timeline_wal::Source;
use super::{Target, search};
use crate::format::lineage;
use crate::format::lineage::TimelineSpan;
use crate::format::time::format_time;
use crate::wal::archive::Archive;
use crate::{Error, Manifest, Repository};

/// A backup, and the timeline along which it leads to a target.
#[derive(Clone, Debug)]
pub struct Route {
    /// The newest backup before the target.
    pub backup: Manifest,
    /// Always explicit, because PostgreSQL's search for the latest one ends at an unused number.
    pub timeline: TimelineId,
    /// The target as it was requested.
    pub target: Target,
    /// The end of the record of a transaction or restore point.
    pub(super) found: Option<Lsn>,
    /// Notes on other timelines that the target could mean.
    pub(crate) alternatives: Vec<String>,
    /// The timeline's start could not be read, so this route only serves to report why.
    pub(super) is_tentative: bool,
    /// Where the WAL ends, if an upgrade replaced the database after the target time.
    pub(crate) final_wal: Option<crate::storage::succession::FinalWal>,
    /// The listing from which the route was chosen.
    pub(super) archive: Arc<Archive>,
    /// The archive as [`Route::limit`] last saw it, which the later searches share.
    pub(super) source: Arc<Mutex<Option<Source>>>,
}

/// Chooses among `backups`, which are of one database, oldest first, and at least one. `is_named`
/// restricts the timelines to those that the only backup leads to.
pub(crate) async fn choose(
    repository: &Repository,
    backups: Vec<Manifest>,
    is_named: bool,
    target: Target,
    timeline: Option<TimelineId>,
) -> Result<Route, Error> {
    require_in_range(&backups, is_named, &target)?;
    let first = &backups[0];
    let archive = Arc::new(Archive::read(repository, first.database).await?);
    let histories = archive.histories.clone();
    let leads =
        |backup: &Manifest, to| lineage::reaches(&histories, backup.timeline, backup.end, to);
    let mut timelines = timelines_of(&archive, &backups);
    let unreadable = archive.without_history().pop_last();
    if let Some(timeline) = timeline {
        timelines = BTreeSet::from([timeline]);
    } else if let Some(newest) = unreadable.filter(|newest| Some(newest) > timelines.last()) {
        let problems = [&[format!("timeline {newest} has archived WAL but no readable history file (--timeline selects an older one)")][..], &archive.problems].concat();
        return Err(Error::Refused(problems.join("; ")));
    } else if is_named {
        timelines.retain(|timeline| leads(first, *timeline));
    }
    let newest = timelines.last().copied().unwrap_or(first.timeline);
    let Choice {
        timeline,
        found,
        alternatives,
        is_tentative,
    } = match target {
        Target::Latest => newest.into(),
        Target::Time(_) | Target::Lsn(_) if timelines.len() == 1 => newest.into(),
        _ => {
            let chooser = Chooser {
                source: Source::new(repository, Arc::clone(&archive), first).await?,
                backups: backups.clone(),
                timelines,
                newest,
                target: target.clone(),
            };
            search(move || chooser.choose()).await?
        }
    };
    let backup = backups.iter().rfind(|backup| {
        leads(backup, timeline)
            && target.may_follow(backup)
            && found.is_none_or(|end| backup.end <= end)
    });
    let backup = backup.cloned().ok_or_else(|| {
        Error::Refused(format!(
            "no backup before the target leads to timeline {timeline}: name a backup (the newest is {}) to restore an older timeline",
            backups[backups.len() - 1].id
        ))
    })?;
    Ok(Route {
        backup,
        timeline,
        target,
        found,
        alternatives,
        is_tentative,
        final_wal: None,
        archive,
        source: Arc::default(),
    })
}

fn require_in_range(backups: &[Manifest], is_named: bool, target: &Target) -> Result<(), Error> {
    let Manifest {
        id,
        end,
        ended_unix_ms,
        ..
    } = &backups[0];
    let time = format_time(*ended_unix_ms);
    Err(Error::Refused(match target {
        Target::Time(at) if *at > Timestamp::now() => format!("{at} is in the future"),
        _ if backups.iter().any(|backup| target.may_follow(backup)) => return Ok(()),
        _ if is_named => format!("backup {id} ended at {time} ({end}), after the target"),
        _ => format!(
            "no backup ended before the target: the first recoverable time is {time} ({end})"
        ),
    }))
}

/// Every timeline that was in use.
fn timelines_of(archive: &Archive, backups: &[Manifest]) -> BTreeSet<TimelineId> {
    let histories = archive
        .histories
        .iter()
        .filter(|(_, lines)| lineage::was_used(lines));
    let timelines = histories.map(|(timeline, _)| *timeline);
    timelines
        .chain(backups.iter().map(|backup| backup.timeline))
        .collect()
}

/// The result of a search. See [`Route`] for the fields.
pub(super) struct Choice {
    pub timeline: TimelineId,
    pub found: Option<Lsn>,
    pub alternatives: Vec<String>,
    pub is_tentative: bool,
}

impl From<TimelineId> for Choice {
    fn from(timeline: TimelineId) -> Self {
        Choice {
            timeline,
            found: None,
            alternatives: Vec::new(),
            is_tentative: false,
        }
    }
}

pub(super) struct Chooser {
    pub source: Source,
    pub backups: Vec<Manifest>,
    pub timelines: BTreeSet<TimelineId>,
    pub newest: TimelineId,
    pub target: Target,
}

impl Chooser {
    fn choose(&self) -> Result<Choice, Error> {
        match self.target {
            Target::Latest => Ok(self.newest.into()),
            Target::Time(at) => self.by_time(at),
            Target::Lsn(at) => Ok(self.by_position(at)),
            Target::Xid(_) | Target::Name(_) => self.by_record(),
        }
    }

    pub fn path(&self, timeline: TimelineId) -> Vec<TimelineSpan> {
        lineage::path(&self.source.archive.histories, timeline)
    }
}
