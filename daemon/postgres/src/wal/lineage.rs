//! Compares the WAL of another cluster's server with ours.
//!
//! Within a cluster the timeline ledger does this. For another cluster only its history files can,
//! and timeline ids alone prove nothing: two clusters can use the same id, even at the same switch
//! point. The identifier of the promotion tells them apart.

use std::collections::BTreeMap;

use cluster_core::base::remote_primary;
use cluster_core::base::wal::timeline::{TimelineSwitch, parse_switches};
use cluster_core::{Lsn, PostgresStatus, TimelineId};

use crate::options::Upstream;
use crate::wal::history_files::is_placeholder;
use crate::{Error, Postgres, Remote, WalDir, durable_file, tool};

/// How the local WAL relates to an upstream server's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineageRelation {
    /// Our WAL is a prefix of the upstream's, or the upstream is a standby that will catch up.
    Follows,
    /// The upstream is a primary whose WAL is a proper prefix of ours.
    Behind,
    /// The two have different WAL after some point.
    Diverged {
        /// False if both use one timeline id for different timelines, which `pg_rewind` cannot
        /// tell apart.
        can_rewind: bool,
    },
    /// The upstream has another database.
    OtherDatabase {
        /// The upstream's system identifier.
        system_identifier: u64,
    },
}

/// A server's WAL position and the timelines that led to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lineage {
    /// The system identifier.
    pub system_identifier: u64,
    /// The current timeline.
    pub timeline: TimelineId,
    /// The end of WAL.
    pub end: Lsn,
    /// The switches that led to the current timeline, oldest first. Empty without a history file.
    pub history: Vec<TimelineSwitch>,
}

impl Lineage {
    /// Parses psql's output for `IDENTIFY_SYSTEM`. The history is left empty.
    pub(crate) fn parse_identification(reply: &str) -> Result<Lineage, Error> {
        let parse = || {
            let mut columns = reply.trim().split('|');
            Some(Lineage {
                system_identifier: columns.next()?.parse().ok()?,
                timeline: TimelineId(columns.next()?.parse().ok()?),
                end: columns.next()?.parse().ok()?,
                history: Vec::new(),
            })
        };
        parse().ok_or_else(|| {
            Error::source_unreachable(format!(
                "unexpected reply to IDENTIFY_SYSTEM: {}",
                tool::tail(reply)
            ))
        })
    }

    /// Parses psql's output for `TIMELINE_HISTORY`.
    pub(crate) fn parse_history_reply(reply: &str) -> Result<Vec<TimelineSwitch>, Error> {
        let parsed = reply.split_once('|');
        let parsed = parsed.and_then(|(_name, content)| parse_switches(content));
        parsed.ok_or_else(|| {
            Error::source_unreachable(format!(
                "unexpected reply to TIMELINE_HISTORY: {}",
                tool::tail(reply)
            ))
        })
    }

    /// The ancestors and the current timeline, oldest first.
    fn timelines(&self) -> impl Iterator<Item = TimelineId> {
        let ancestors = self.history.iter().map(|switch| switch.line.parent);
        ancestors.chain([self.timeline])
    }

    /// The position of `other`'s timeline in [`Lineage::timelines`], if the same promotions led to
    /// it. History files are copied verbatim, so a promotion with an identifier is never the same
    /// as one without.
    fn index_of(&self, other: &Lineage) -> Option<usize> {
        let index = self.timelines().position(|own| own == other.timeline)?;
        // Without a history file there is nothing to compare.
        let is_unknown = other.history.is_empty() || self.history.is_empty();
        let is_same = is_unknown || self.history[..index] == other.history[..];
        (is_same && self.system_identifier == other.system_identifier).then_some(index)
    }

    /// Whether `other` is on our timeline, or on an ancestor and not beyond the switch point.
    pub fn contains(&self, other: &Lineage) -> bool {
        self.index_of(other).is_some_and(|index| {
            let left = self.history.get(index);
            left.is_none_or(|switch| other.end <= switch.line.end)
        })
    }

    /// How this lineage relates to that of an upstream server. Ours must have been read first.
    fn relation_to(&self, upstream: &Lineage, is_primary: bool) -> LineageRelation {
        if self.system_identifier != upstream.system_identifier {
            let system_identifier = upstream.system_identifier;
            return LineageRelation::OtherDatabase { system_identifier };
        }
        if let Some(index) = self.index_of(upstream) {
            let left = self.history.get(index);
            if is_primary && upstream.end < left.map_or(self.end, |switch| switch.line.end) {
                return LineageRelation::Behind;
            }
        }
        if upstream.contains(self) || !is_primary && self.contains(upstream) {
            return LineageRelation::Follows;
        }
        let pairs = self.history.iter().zip(&upstream.history);
        let common = pairs.take_while(|(own, other)| own == other).count();
        let mut positions = BTreeMap::new();
        for (index, timeline) in upstream.timelines().enumerate() {
            positions.entry(timeline).or_insert(index);
        }
        // A twin has the same id as one of our timelines, but other promotions led to it.
        let has_twin = self.timelines().enumerate().any(|(index, own)| {
            let twin = positions.get(&own);
            twin.is_some_and(|other| *other != index || index > common)
        });
        LineageRelation::Diverged {
            can_rewind: !has_twin,
        }
    }
}

impl Remote {
    /// Queries a server's lineage, as a standby does before it streams.
    ///
    /// # Errors
    /// The server is unreachable, or its reply is malformed.
    pub async fn lineage_of(&self, upstream: &Upstream) -> Result<Lineage, Error> {
        let reply = self
            .run_replication_command(upstream, "IDENTIFY_SYSTEM")
            .await?;
        let mut lineage = Lineage::parse_identification(&reply)?;
        if lineage.timeline != TimelineId::FIRST {
            let command = format!("TIMELINE_HISTORY {}", lineage.timeline);
            let reply = self.run_replication_command(upstream, &command).await?;
            lineage.history = Lineage::parse_history_reply(&reply)?;
        }
        Ok(lineage)
    }
}

impl WalDir {
    /// The lineage of the local WAL that ends at `end` on `timeline`. The server need not run.
    ///
    /// # Errors
    /// The history file could not be read.
    pub async fn local_lineage(
        &self,
        system_identifier: u64,
        timeline: TimelineId,
        end: Lsn,
    ) -> Result<Lineage, Error> {
        let wal = self.clone();
        let history = durable_file::blocking(move || wal.switches_of(timeline)).await??;
        Ok(Lineage {
            system_identifier,
            timeline,
            end,
            history,
        })
    }

    /// The start of the later timeline that recovery heads for, if there is a history file of one.
    fn recovery_target(&self, current: &Lineage) -> Result<Option<Lineage>, Error> {
        let known = self.histories()?;
        let newest = known.iter().rfind(|(_, text)| !is_placeholder(text));
        let newest = newest.filter(|(timeline, _)| *timeline > current.timeline);
        let target = newest.and_then(|(timeline, text)| {
            let history = parse_switches(text)?;
            Some(Lineage {
                system_identifier: current.system_identifier,
                timeline: *timeline,
                end: history.last()?.line.end,
                history,
            })
        });
        Ok(target.filter(|target| target.contains(current)))
    }
}

impl Postgres {
    /// Compares this standby's WAL with that of `upstream`.
    ///
    /// # Errors
    /// One of the two servers could not be queried.
    pub async fn compare_lineage(&self, upstream: &Upstream) -> Result<LineageRelation, Error> {
        let PostgresStatus::Standby(own) = self.observe().await else {
            let why = "the local server is not a responding standby".to_owned();
            return Err(Error::Unusable { why });
        };
        let system_identifier = self.control().read().await?.system_identifier;
        let local = self
            .wal()
            .local_lineage(system_identifier, own.timeline, own.end_of_wal())
            .await?;
        let (postgres, current) = (self.clone(), local.clone());
        let target =
            durable_file::blocking(move || postgres.wal().recovery_target(&current)).await??;
        let lineage = self.remote().lineage_of(upstream).await?;
        let is_primary = upstream.member.as_str() == remote_primary::REMOTE;
        let relation = local.relation_to(&lineage, is_primary);
        // Recovery would insist on a timeline that the upstream does not have. `pg_rewind` finds
        // nothing to do, because no WAL of that timeline was replayed.
        let is_misdirected = target.is_some_and(|target| {
            !lineage.contains(&target) && (is_primary || !target.contains(&lineage))
        });
        Ok(match relation {
            LineageRelation::Follows if is_misdirected => {
                LineageRelation::Diverged { can_rewind: false }
            }
            relation => relation,
        })
    }
}

#[cfg(test)]
mod tests {
    use cluster_core::base::wal::timeline::HistoryLine;

    use super::LineageRelation::{Behind, Diverged, Follows, OtherDatabase};
    use super::*;

    const REWIND: LineageRelation = Diverged { can_rewind: true };
    const CLONE: LineageRelation = Diverged { can_rewind: false };

    /// Each switch is a parent, a switch point and an identifier, which may be empty.
    fn lineage(switches: &[(u32, u64, &str)], timeline: u32, end: u64) -> Lineage {
        let history = switches.iter().map(|(parent, end, id)| TimelineSwitch {
            line: HistoryLine {
                parent: TimelineId(*parent),
                end: Lsn(*end),
            },
            promotion: (!id.is_empty()).then(|| (*id).to_owned()),
            cluster: None,
        });
        Lineage {
            system_identifier: 1,
            timeline: TimelineId(timeline),
            end: Lsn(end),
            history: history.collect(),
        }
    }

    #[test]
    fn a_standby_is_compared_with_a_primary() {
        let (a, b) = ((1, 100, "a"), (7, 500, "b"));
        let primary = lineage(&[a, b], 8, 900);
        for (own, expected) in [
            (lineage(&[], 1, 50), Follows),
            (lineage(&[a], 7, 500), Follows),
            (lineage(&[a, b], 8, 900), Follows),
            (lineage(&[], 8, 600), Follows),
            (lineage(&[a, b], 8, 901), Behind),
            (lineage(&[a, b, (8, 901, "c")], 9, 950), Behind),
            (lineage(&[a, b, (8, 900, "c")], 9, 950), REWIND),
            (lineage(&[a], 7, 501), REWIND),
            (lineage(&[a, (7, 500, "c")], 9, 600), REWIND),
            (lineage(&[a, (7, 400, "c")], 8, 600), CLONE),
            (lineage(&[a, (7, 500, "twin")], 8, 600), CLONE),
            (lineage(&[a, (7, 500, "")], 8, 600), CLONE),
            (lineage(&[(1, 100, "twin")], 7, 200), CLONE),
            (lineage(&[(1, 100, "twin"), (7, 300, "c")], 9, 400), CLONE),
        ] {
            assert_eq!(own.relation_to(&primary, true), expected, "{own:?}");
        }
    }

    #[test]
    fn an_upstream_standby_may_be_behind() {
        let own = lineage(&[(1, 100, ""), (2, 500, "")], 3, 900);
        let upstream = |end| lineage(&[(1, 100, "")], 2, end);
        assert_eq!(own.relation_to(&upstream(500), false), Follows);
        assert_eq!(own.relation_to(&upstream(501), false), REWIND);
    }

    #[test]
    fn another_database_is_recognized_first() {
        let other = Lineage::parse_identification("77|1|0/60|\n").expect("valid");
        let expected = OtherDatabase {
            system_identifier: 77,
        };
        assert_eq!(lineage(&[], 1, 50).relation_to(&other, true), expected);
        assert!(!other.contains(&lineage(&[], 1, 50)));
        assert!(Lineage::parse_identification("77|x").is_err());
    }
}
