//! Determines where recovery stops on a route, or why the archive does not lead there.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use cluster_core::Lsn;
use jiff::{SignedDuration, Timestamp};

use super::events::{Event, Kind};
use super::timeline_wal::{Source, TimelineWal};
use super::{Route, Target, search};
use crate::format::limits::{Limits, RecordedSettings};
use crate::format::lineage::SegmentSize;
use crate::format::time::format_time;
use crate::progress::Meter;
use crate::wal::archive::Archive;
use crate::{Error, Repository};

/// How far before the target an unfinished `DROP DATABASE` is detected. It lasts about one checkpoint.
const DROP_LOOKBACK: SignedDuration = SignedDuration::from_secs(120);
const DROP_LOOKBACK_SEGMENTS: usize = 32;

/// The longest page header, which may lie between the end of a record and the start of the next.
const PAGE_HEADER: u64 = 40;

/// The last record that recovery replays.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Stop {
    /// Where it starts.
    pub record: Lsn,
    /// Where it ends.
    pub end: Lsn,
    /// The last commit up to it, in Unix milliseconds.
    pub newest_commit_unix_ms: Option<i64>,
}

impl Route {
    /// The position before which every record is to be replayed.
    ///
    /// # Errors
    /// [`Error::NotArchived`] if waiting may help, and [`Error::Gap`] unless `stops_at_gap`.
    pub async fn limit(&self, repository: &Repository, stops_at_gap: bool) -> Result<Lsn, Error> {
        let (mut shared, database) = (self.source.lock().await, self.backup.database);
        let earlier = shared.take();
        let archive = match &earlier {
            Some(_) => Arc::new(Archive::read(repository, database).await?),
            None => Arc::clone(&self.archive),
        };
        let mut source = Source::after(earlier, repository, archive, &self.backup).await?;
        let missing = {
            let wal = source.timeline_wal(self.timeline)?;
            let needed = wal.number(self.backup.needs_archive_from())..wal.end();
            let missing = needed.filter(|number| !wal.archived.contains(number));
            missing
                .map(|number| wal.name(number))
                .collect::<Result<Vec<_>, _>>()?
        };
        if !missing.is_empty() {
            let mut archive = Archive::clone(&source.archive);
            archive
                .await_uploads(repository, database, &missing)
                .await?;
            source =
                Source::after(Some(source), repository, Arc::new(archive), &self.backup).await?;
        }
        *shared = Some(source.clone());
        let route = self.clone();
        search(move || route.find_limit(&source.timeline_wal(route.timeline)?, stops_at_gap)).await
    }

    /// Extends the limit of [`Target::Latest`] by what was archived while the backup was unpacked.
    pub async fn refresh(
        &self,
        repository: &Repository,
        limit: Lsn,
        stops_at_gap: bool,
    ) -> Result<Lsn, Error> {
        if self.target != Target::Latest {
            return Ok(limit);
        }
        self.limit(repository, stops_at_gap).await
    }

    /// The last record before `limit`, in the archive or in the backup that is unpacked in `data`.
    pub async fn stop(
        &self,
        repository: &Repository,
        limit: Lsn,
        data: &Path,
    ) -> Result<Stop, Error> {
        let source = self.source(repository, Some(data)).await?;
        let route = self.clone();
        search(move || route.find_stop(&source.timeline_wal(route.timeline)?, limit)).await
    }

    /// Reads all WAL before `end`, in the archive or the `unpacked` backup, and returns the highest
    /// limits that it sets. Fails if it is damaged.
    pub async fn scan(
        &self,
        repository: &Repository,
        end: Lsn,
        unpacked: Option<&Path>,
        meter: &Meter,
    ) -> Result<Limits, Error> {
        let source = self.source(repository, unpacked).await?;
        let meter = meter.clone();
        let (timeline, start) = (self.timeline, self.backup.start);
        search(move || {
            let (wal, mut highest) = (source.timeline_wal(timeline)?, Limits::default());
            wal.prefetch(wal.number(start));
            let numbers = wal.number(start)..wal.number(Lsn(end.0.saturating_sub(1))) + 1;
            meter.set_total(numbers.end.saturating_sub(numbers.start) * source.size.bytes());
            for number in numbers {
                meter.add(source.size.bytes());
                for event in wal.events(number)? {
                    if let Kind::Limits(limits) = event.kind {
                        highest = highest.raised_to(limits);
                    }
                }
            }
            Ok(highest)
        })
        .await
    }

    /// Fails if replay up to `end` creates a tablespace where `is_forbidden`. A second call, with
    /// the `unpacked` backup and the first call's `end`, reads what the first could not.
    pub async fn reject_tablespaces(
        &self,
        repository: &Repository,
        end: Lsn,
        unpacked: Option<(&Path, Lsn)>,
        is_forbidden: fn(&Path) -> bool,
    ) -> Result<(), Error> {
        let (data, checked) = unpacked.unzip();
        let checked = checked.unwrap_or(Lsn::ZERO);
        let source = self.source(repository, data).await?;
        let route = self.clone();
        search(move || {
            let (wal, backup) = (source.timeline_wal(route.timeline)?, &route.backup);
            let listed = &route.archive.objects;
            let was_listed = |number| wal.name(number).is_ok_and(|it| listed.contains_key(&it));
            let was_read = |it| it < wal.number(checked) && was_listed(it) && was_listed(it + 1);
            let last = wal.end().max(wal.number(backup.end)) + 1;
            let last = last.min(wal.number(Lsn(end.0.saturating_sub(1))));
            let numbers = (wal.number(backup.start)..=last).filter(|it| !was_read(*it));
            let replayed = backup.start..end;
            let creates = |it: &Event| {
                replayed.contains(&it.start)
                    && matches!(&it.kind, Kind::Tablespace(path) if is_forbidden(path))
            };
            wal.find(numbers, creates)?.map_or(Ok(()), |event| {
                Err(Error::Refused(format!(
                    "a tablespace was created after the backup, at {}, and recovery would write \
                     into its live directory: take another backup, or choose an earlier target",
                    event.start
                )))
            })
        })
        .await
    }

    async fn source(&self, repository: &Repository, data: Option<&Path>) -> Result<Source, Error> {
        let mut source = match self.source.lock().await.as_ref() {
            Some(source) => source.clone(),
            None => Source::new(repository, Arc::clone(&self.archive), &self.backup).await?,
        };
        let Some(data) = data else { return Ok(source) };
        let size = SegmentSize::new(RecordedSettings::read(data)?.segment_bytes.into());
        source.size = size.unwrap_or(source.size);
        source.unpacked = Some(data.join("pg_wal"));
        Ok(source)
    }

    fn find_limit(&self, wal: &TimelineWal<'_>, stops_at_gap: bool) -> Result<Lsn, Error> {
        let last = wal.first_incomplete(wal.number(self.backup.needs_archive_from()));
        let reachable = wal.source.size.begin(last + 1);
        let has_gap = last < wal.end() || wal.is_pruned(last);
        let found = match self.target {
            Target::Latest if !has_gap => return Ok(reachable),
            Target::Latest => None,
            Target::Time(at) => self
                .find_time(wal, last, at)?
                .filter(|_| !self.is_tentative),
            Target::Lsn(at) if at >= reachable => None,
            Target::Lsn(at) => wal
                .end_of_record_at(at)?
                .or((at == self.backup.end).then_some(at)),
            Target::Xid(_) | Target::Name(_) => self.found.filter(|end| *end <= reachable),
        };
        if let Some(limit) = found {
            return self.before_unfinished_drop(wal, limit);
        }
        if has_gap && stops_at_gap {
            return Ok(reachable);
        }
        let commit = wal.last_commit(self.backup.end, reachable)?;
        let time = commit.and_then(|commit| commit.time);
        let last_reachable = match time.filter(|time| Target::Time(*time).may_follow(&self.backup))
        {
            Some(time) => format!("{time}"),
            None => format!(
                "the end of the backup, {} (--lsn {})",
                format_time(self.backup.ended_unix_ms),
                self.backup.end
            ),
        };
        if wal.is_pruned(last) {
            return Err(Error::Refused(format!(
                "the target is outside the retention window: WAL from segment {} was pruned; \
                 the last reachable time is {last_reachable}",
                wal.name(last)?.as_str()
            )));
        }
        if has_gap {
            let next = wal.archived.since(last).next().unwrap_or(wal.end());
            let first = wal.name(last)?.as_str().to_owned();
            return Err(Error::Gap {
                first,
                segments: next - last,
                last_reachable,
            });
        }
        let message = format!(
            "{} is after the end of the WAL archive on timeline {}; the last reachable time is {last_reachable}",
            self.target, self.timeline
        );
        let is_abandoned = self.timeline < wal.source.archive.newest_timeline(&[]);
        Err(if is_abandoned {
            Error::Refused(message)
        } else {
            Error::NotArchived(message)
        })
    }

    /// The end of the last transaction up to `at`, if the WAL shows that there was no later one.
    ///
    /// PostgreSQL would continue to just before the next commit. That gives the same rows, but also
    /// the locks and irreversible steps of the statement that the restore is meant to undo.
    fn find_time(
        &self,
        wal: &TimelineWal<'_>,
        last: u64,
        at: Timestamp,
    ) -> Result<Option<Lsn>, Error> {
        let is_later = |event: &Event| event.time > Some(at);
        let (mut low, mut high) = (wal.number(self.backup.end), last);
        while low + 1 < high {
            let middle = low.midpoint(high);
            // An unreadable segment may lie after the target. If it does not, the scan below reports it.
            let events = wal.events(middle).unwrap_or_default();
            if events.iter().any(Event::is_transaction) && !events.iter().any(is_later) {
                low = middle;
            } else {
                high = middle;
            }
        }
        let (mut limit, mut is_reached) = (self.backup.end, false);
        let final_wal = self.final_wal.filter(|it| it.timeline == self.timeline);
        // Records are aligned to 8 bytes.
        let is_last =
            |event: &Event| final_wal.is_some_and(|it| event.end.0.next_multiple_of(8) >= it.end.0);
        for number in low..=last {
            let events = match wal.events(number) {
                Err(_) if is_reached => break,
                events => events?,
            };
            for event in events {
                is_reached |= event.time >= Some(at) || is_last(&event);
                if !event.is_transaction() {
                    continue;
                }
                if is_later(&event) {
                    return Ok(Some(limit));
                }
                limit = limit.max(event.end);
            }
        }
        Ok(is_reached.then_some(limit))
    }

    /// Moves `limit` before a `DROP DATABASE` that has started but not committed, if that loses no commit.
    ///
    /// The statement marks the row in `pg_database` invalid, in place and possibly without an XID, and
    /// then deletes it. The search goes backward, and starts after `limit` to see that deletion.
    fn before_unfinished_drop(&self, wal: &TimelineWal<'_>, mut limit: Lsn) -> Result<Lsn, Error> {
        let (mut ended, mut deleters, mut last_commit) = (HashSet::new(), HashMap::new(), None);
        let numbers = (wal.number(self.backup.end)..=wal.number(limit) + 1).rev();
        for number in numbers.take(DROP_LOOKBACK_SEGMENTS + 1) {
            let events = match wal.events(number) {
                // Damage after the target must not prevent the restore.
                Err(_) if wal.source.size.begin(number) >= limit => continue,
                events => events?,
            };
            for event in events
                .iter()
                .rev()
                .take_while(|event| event.start >= self.backup.end)
            {
                match event.kind {
                    Kind::SharedDelete(block, xid) => drop(deleters.insert(block, xid)),
                    Kind::SharedUpdate(block) => {
                        let is_unfinished = deleters
                            .remove(&block)
                            .is_some_and(|xid| !ended.contains(&xid));
                        if is_unfinished && last_commit.is_some() {
                            return Err(Error::Refused(format!(
                                "DROP DATABASE was running at {}, and had already made the database unusable; \
                                 restore to --lsn {} to get it back",
                                self.target, event.start
                            )));
                        } else if is_unfinished {
                            limit = limit.min(event.start);
                        }
                    }
                    _ if event.start >= limit => {}
                    Kind::Restart => return Ok(limit),
                    Kind::Commit(xid) | Kind::Abort(xid) => {
                        ended.insert(xid);
                        last_commit = last_commit.or(event.commit_time());
                        let age = last_commit
                            .zip(event.time)
                            .map(|(last, time)| time.duration_until(last));
                        if age > Some(DROP_LOOKBACK) {
                            return Ok(limit);
                        }
                    }
                    _ => {}
                }
            }
        }
        Ok(limit)
    }

    fn find_stop(&self, wal: &TimelineWal<'_>, limit: Lsn) -> Result<Stop, Error> {
        let mut last = None;
        let numbers = wal.number(self.backup.start)..=wal.number(Lsn(limit.0.saturating_sub(1)));
        for number in numbers.rev() {
            wal.visit(number, &mut |record| {
                if record.start < limit.0 {
                    last = Some((Lsn(record.start), Lsn(record.end)));
                }
                Ok(())
            })?;
            if last.is_some() {
                break;
            }
        }
        // Only a limit at the end of the archive, which is a segment boundary, may lie after the last record.
        let size = wal.source.size;
        let is_open_ended = limit == size.begin(size.number(limit));
        let required = if is_open_ended {
            self.backup.end
        } else {
            Lsn(limit.0.saturating_sub(PAGE_HEADER)).max(self.backup.end)
        };
        let (record, end) = last.filter(|(_, end)| *end >= required).ok_or_else(|| {
            Error::Refused(format!(
                "the WAL of backup {} is not available up to {required}",
                self.backup.id
            ))
        })?;
        let commit = wal
            .last_commit(self.backup.start, Lsn(record.0 + 1))?
            .and_then(|commit| commit.time);
        if let (Target::Time(at), Some(commit)) = (&self.target, commit)
            && commit > *at
        {
            return Err(Error::Refused(format!(
                "backup {} contains a commit at {commit}, after the target; choose an earlier backup",
                self.backup.id
            )));
        }
        Ok(Stop {
            record,
            end,
            newest_commit_unix_ms: commit.map(Timestamp::as_millisecond),
        })
    }
}
