//! Finds the timeline of a position, a transaction or a restore point.
//!
//! Each can occur again after a restore. The newest timeline then wins, as it does in PostgreSQL.

use std::collections::{BTreeMap, BTreeSet};

use cluster_core::{Lsn, TimelineId};

use super::Target;
use super::events::{Event, Kind};
use super::route::{Choice, Chooser};
use crate::Error;
use crate::format::lineage;

impl Chooser {
    pub fn by_position(&self, at: Lsn) -> Choice {
        let others = self.on_branches(|timeline, fork| {
            let wal = self.source.timeline_wal(timeline)?;
            if fork < at
                && wal.archived.contains(&wal.number(at))
                && let Some(end) = wal.end_of_record_at(at)?
            {
                return Ok(wal
                    .last_commit(fork, end)?
                    .filter(|commit| commit.start >= fork));
            }
            Ok(None)
        });
        self.prefer_newest(None, others)
    }

    pub fn by_record(&self) -> Result<Choice, Error> {
        let current = self.find_on(self.newest, Lsn::ZERO)?;
        let others = self.on_branches(|timeline, fork| self.find_on(timeline, fork));
        if let Some(event) = current {
            return Ok(self.prefer_newest(Some(event.end), others));
        }
        let others = others.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut message = format!(
            "{} is not in the WAL archive of timeline {} after backup {} ({})",
            self.target, self.newest, self.backups[0].id, self.backups[0].end
        );
        if let [only] = &others[..]
            && self.missing(self.newest, only.fork)?.is_none()
        {
            return Ok(Choice {
                found: Some(only.event.end),
                alternatives: vec![format!("{message}; using {only}")],
                ..only.timeline.into()
            });
        }
        let mut hints = BTreeSet::new();
        for &timeline in &self.timelines {
            if let Some(start) = self.starts(timeline, Lsn::ZERO).first() {
                hints.extend(self.missing(timeline, *start)?);
            }
        }
        for hint in hints {
            message += &format!("; {hint}");
        }
        for other in others {
            message += &format!("; it is on {other}");
        }
        Err(Error::Refused(message))
    }

    fn prefer_newest(&self, found: Option<Lsn>, others: Vec<Result<Match, Error>>) -> Choice {
        let note = |other| match other {
            Ok(other) => format!("{} is also on {other}", self.target),
            Err(error) => format!("an abandoned timeline was not searched: {error}"),
        };
        Choice {
            found,
            alternatives: others.into_iter().map(note).collect(),
            ..self.newest.into()
        }
    }

    /// Searches each other timeline from where it diverges from the newest.
    fn on_branches(
        &self,
        find: impl Fn(TimelineId, Lsn) -> Result<Option<Event>, Error>,
    ) -> Vec<Result<Match, Error>> {
        let main = self.path(self.newest);
        // Branches share records, so each is kept once, with its newest timeline.
        let (mut found, mut errors) = (BTreeMap::new(), Vec::new());
        for &timeline in &self.timelines {
            let path = self.path(timeline);
            let differing = main.iter().zip(&path).find(|(ours, theirs)| ours != theirs);
            let fork = differing
                .and_then(|(ours, theirs)| ours.until.into_iter().chain(theirs.until).min());
            let Some(fork) = fork else { continue };
            match find(timeline, fork) {
                Ok(Some(event)) => {
                    found.insert(
                        (event.time, event.end),
                        Match {
                            timeline,
                            fork,
                            event,
                        },
                    );
                }
                Ok(None) => {}
                Err(error) => errors.push(Err(error)),
            }
        }
        found.into_values().map(Ok).chain(errors).collect()
    }

    /// Describes the first WAL after `from` that a search along `timeline` cannot see.
    fn missing(&self, timeline: TimelineId, from: Lsn) -> Result<Option<String>, Error> {
        let wal = self.source.timeline_wal(timeline)?;
        let number = wal.first_incomplete(wal.number(from));
        let name = wal.name(number)?;
        Ok(if wal.is_pruned(number) {
            Some(format!("WAL from segment {} was pruned", name.as_str()))
        } else {
            (number < wal.end())
                .then(|| format!("it may be in the gap at segment {}", name.as_str()))
        })
    }

    /// The ends of the backups that lead to `timeline`, raised to `from`.
    fn starts(&self, timeline: TimelineId, from: Lsn) -> BTreeSet<Lsn> {
        let histories = &self.source.archive.histories;
        (self.backups.iter())
            .filter(|backup| lineage::reaches(histories, backup.timeline, backup.end, timeline))
            .map(|backup| backup.end.max(from))
            .collect()
    }

    /// Searches after each backup in turn, newest first, because most targets are recent.
    fn find_on(&self, timeline: TimelineId, from: Lsn) -> Result<Option<Event>, Error> {
        let wal = self.source.timeline_wal(timeline)?;
        let (mut last, mut failure) = (u64::MAX, None);
        for &start in self.starts(timeline, from).iter().rev() {
            let numbers = wal.available(start).take_while(|number| *number <= last);
            match wal.find(numbers, |event| event.start >= start && self.matches(event)) {
                Ok(None) => {}
                // A transaction ends once, but a name can be used again.
                Ok(found) => {
                    return match (&self.target, failure) {
                        (Target::Name(_), Some(error)) => Err(Error::Refused(format!(
                            "{error}; it may contain a later {}: select the earlier one with --backup",
                            self.target
                        ))),
                        _ => Ok(found),
                    };
                }
                Err(error) => failure = Some(error),
            }
            last = wal.number(start);
        }
        failure.map_or(Ok(None), Err)
    }

    fn matches(&self, event: &Event) -> bool {
        match (&self.target, &event.kind) {
            // WAL holds XIDs without the epoch that `txid_current()` includes.
            (Target::Xid(wanted), Kind::Commit(xid) | Kind::Abort(xid)) => {
                wanted & 0xFFFF_FFFF == u64::from(*xid)
            }
            (Target::Name(wanted), Kind::RestorePoint(name)) => wanted == name,
            _ => false,
        }
    }
}

/// An occurrence of the target on an abandoned timeline.
struct Match {
    timeline: TimelineId,
    /// Where that timeline diverges from the newest.
    fork: Lsn,
    event: Event,
}

impl std::fmt::Display for Match {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "abandoned timeline {}", self.timeline)?;
        self.event
            .time
            .map_or(Ok(()), |time| write!(out, " (--to {time})"))
    }
}
