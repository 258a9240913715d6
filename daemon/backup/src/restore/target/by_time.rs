//! Finds the timeline that was in use at a time.

use cluster_core::{Lsn, TimelineId};
use jiff::Timestamp;

use super::events::Event;
use super::route::{Choice, Chooser};
use crate::Error;

impl Chooser {
    pub fn by_time(&self, at: Timestamp) -> Result<Choice, Error> {
        // The timelines that may have started by `at`, but whose first WAL is missing or damaged.
        let mut unknown = Vec::new();
        for &timeline in self.timelines.iter().rev() {
            match self.had_started(timeline, at)? {
                Some(true) => return self.among(timeline, &unknown, at),
                Some(false) => unknown.clear(),
                None => unknown.push(timeline),
            }
        }
        Ok(self.newest.into())
    }

    /// Chooses between a timeline that had started by `at` and later ones that may have.
    fn among(
        &self,
        started: TimelineId,
        unknown: &[TimelineId],
        at: Timestamp,
    ) -> Result<Choice, Error> {
        let timeline = self.continuation(started, at)?;
        // Replay along `timeline` reports by itself what its own path lacks.
        let path = self.path(timeline);
        let rival = unknown
            .iter()
            .rfind(|other| path.iter().all(|span| span.timeline != **other));
        Ok(match rival {
            Some(&rival) if !self.was_in_use(started, timeline, at)? => Choice {
                is_tentative: true,
                ..rival.into()
            },
            _ => timeline.into(),
        })
    }

    /// `None` if the readable WAL does not show it.
    fn had_started(&self, timeline: TimelineId, at: Timestamp) -> Result<Option<bool>, Error> {
        let mut backups = self.backups.iter();
        if backups.any(|backup| backup.timeline == timeline && self.target.may_follow(backup)) {
            return Ok(Some(true));
        }
        let fork = self.source.timeline_wal(timeline)?.fork();
        let descendant = self.descendant(timeline).map(|(_, descendant)| descendant);
        for along in [timeline].into_iter().chain(descendant) {
            let (wal, end) = (
                self.source.timeline_wal(along)?,
                self.end_of(timeline, along),
            );
            let is_own = |event: &Event| (fork..end).contains(&event.start) && event.time.is_some();
            let mut unread = wal.number(fork);
            for number in wal
                .available(fork)
                .take_while(|number| *number <= wal.number(end))
            {
                let Ok(events) = wal.events(number) else {
                    continue;
                };
                match events.into_iter().find(is_own) {
                    Some(first) if first.time <= Some(at) => return Ok(Some(true)),
                    Some(_) if number == unread => return Ok(Some(false)),
                    Some(_) => break,
                    None => unread += u64::from(number == unread),
                }
            }
        }
        Ok(None)
    }

    /// Whether the WAL that leads to `along` has a record of `timeline` from `at` or later.
    fn was_in_use(
        &self,
        timeline: TimelineId,
        along: TimelineId,
        at: Timestamp,
    ) -> Result<bool, Error> {
        let (wal, end) = (
            self.source.timeline_wal(along)?,
            self.end_of(timeline, along),
        );
        let numbers = wal.available(Lsn::ZERO).rev();
        let last = numbers
            .filter(|number| *number <= wal.number(end))
            .find_map(|number| {
                let events = wal.events(number).ok()?.into_iter();
                events
                    .filter(|event| event.start < end)
                    .filter_map(|event| event.time)
                    .max()
            });
        Ok(last >= Some(at))
    }

    /// The timeline to follow for a time on `timeline`. After a failover, its last segment is
    /// archived only under a descendant's name. After a restore, it has commits that no descendant has.
    fn continuation(&self, timeline: TimelineId, at: Timestamp) -> Result<TimelineId, Error> {
        let Some((fork, descendant)) = self.descendant(timeline) else {
            return Ok(timeline);
        };
        let wal = self.source.timeline_wal(timeline)?;
        let is_abandoned = |event: &Event| event.start >= fork && event.commit_time().is_some();
        let gap = wal.first_incomplete(wal.number(fork));
        let is_needed = match wal.find(wal.available(fork), is_abandoned) {
            Ok(Some(first)) if wal.number(first.start) <= gap => {
                let other = self.source.timeline_wal(descendant)?;
                let number = wal.number(fork);
                first.time <= Some(at)
                    || !other.archived.contains(&number)
                    || other.events(number).is_err()
            }
            Ok(None) if !wal.is_pruned(gap) && gap >= wal.end() => false,
            // Missing or damaged WAL may hide an abandoned commit.
            _ => !self.was_in_use(timeline, descendant, at)?,
        };
        Ok(if is_needed { timeline } else { descendant })
    }

    /// The descendant that contains most of `timeline`, and where it forks.
    fn descendant(&self, timeline: TimelineId) -> Option<(Lsn, TimelineId)> {
        let forks = self
            .timelines
            .iter()
            .filter_map(|&other| Some((self.fork_from(timeline, other)?, other)));
        forks.max()
    }

    fn fork_from(&self, timeline: TimelineId, along: TimelineId) -> Option<Lsn> {
        self.path(along)
            .iter()
            .find(|span| span.timeline == timeline)?
            .until
    }

    fn end_of(&self, timeline: TimelineId, along: TimelineId) -> Lsn {
        self.fork_from(timeline, along).unwrap_or(Lsn(u64::MAX))
    }
}
