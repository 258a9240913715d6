//! Checks whether the WAL of another cluster's server continues from the end of ours.
//!
//! Within a cluster the timeline ledger answers this. For another cluster only its history files
//! do, and timeline numbers alone prove nothing: after a split, two clusters use the same numbers
//! for different timelines.

use cluster_core::model::replication::standby_cluster;
use cluster_core::model::wal::timeline::{HistoryLine, parse_history};
use cluster_core::model::{Lsn, PostgresStatus, TimelineId};

use crate::postgres::conf::conninfo;
use crate::postgres::options::Upstream;
use crate::postgres::server::tool;
use crate::postgres::{Error, Postgres};

/// A server's WAL position and the timelines that led to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lineage {
    /// The system identifier.
    pub system_identifier: u64,
    /// The current timeline.
    pub timeline: TimelineId,
    /// The end of WAL.
    pub end: Lsn,
    /// The ancestors of the current timeline, oldest first.
    pub history: Vec<HistoryLine>,
}

impl Lineage {
    /// Whether this lineage contains `timeline` up to `end`. `began` is the LSN at which that
    /// timeline forked, or `None` if it has no history file.
    pub fn contains(&self, timeline: TimelineId, began: Option<Lsn>, end: Lsn) -> bool {
        let index = self
            .history
            .iter()
            .position(|entry| entry.parent == timeline);
        let is_last = timeline == self.timeline;
        let index = index.or(is_last.then_some(self.history.len()));
        let Some(index) = index else {
            return false;
        };
        let begins = index.checked_sub(1).map(|before| self.history[before].end);
        // A timeline without a local history file came with the base backup, so its fork cannot be
        // compared.
        let is_same = began.is_none() || began == begins;
        is_same && self.history.get(index).is_none_or(|entry| end <= entry.end)
    }

    /// Whether all of `other`'s WAL is part of this lineage.
    fn descends_from(&self, other: &Lineage) -> bool {
        let began = other.history.last().map(|entry| entry.end);
        self.contains(other.timeline, began, other.end)
    }
}

impl Postgres {
    /// Queries a server's lineage, as a standby does before it streams.
    ///
    /// # Errors
    /// The server is unreachable, or its reply is malformed.
    pub async fn lineage_of(&self, upstream: &Upstream) -> Result<Lineage, Error> {
        let reply = self
            .run_replication_command(upstream, "IDENTIFY_SYSTEM")
            .await?;
        let malformed = || Error::SourceUnreachable {
            why: format!(
                "could not determine its timeline history; IDENTIFY_SYSTEM returned: {}",
                reply.trim()
            ),
        };
        let mut columns = reply.trim().split('|');
        let (database, timeline, end) = (columns.next(), columns.next(), columns.next());
        let database = database.and_then(|field| field.parse().ok());
        let timeline = timeline
            .and_then(|field| field.parse().ok())
            .map(TimelineId);
        let end = end.and_then(|field| field.parse().ok());
        let known = database.zip(timeline).zip(end);
        let ((database, timeline), end) = known.ok_or_else(malformed)?;
        let mut lineage = Lineage {
            system_identifier: database,
            timeline,
            end,
            history: Vec::new(),
        };
        if timeline == TimelineId::FIRST {
            return Ok(lineage);
        }
        let command = format!("TIMELINE_HISTORY {timeline}");
        let file = self.run_replication_command(upstream, &command).await?;
        let lines = file.split_once('|').map(|(_name, lines)| lines);
        lineage.history = lines.and_then(parse_history).ok_or_else(malformed)?;
        Ok(lineage)
    }

    /// Whether this standby can follow `upstream`: both have the same system identifier, and our
    /// WAL is a prefix of the upstream's. If the upstream is a standby, its WAL may instead be a
    /// prefix of ours, because it will catch up.
    ///
    /// # Errors
    /// One of the two servers could not be queried.
    pub async fn shares_lineage_with(&self, upstream: &Upstream) -> Result<bool, Error> {
        let lineage = self.lineage_of(upstream).await?;
        let PostgresStatus::Standby(own) = self.observe().await else {
            let why = "the local server is not a responding standby".to_owned();
            return Err(Error::Unusable { why });
        };
        let local = Lineage {
            system_identifier: self.control_data().await?.system_identifier,
            timeline: own.timeline,
            end: own.end_of_wal(),
            history: self.history_of(own.timeline)?,
        };
        let is_primary = upstream.member.as_str() == standby_cluster::REMOTE;
        let is_compatible =
            lineage.descends_from(&local) || !is_primary && local.descends_from(&lineage);
        Ok(local.system_identifier == lineage.system_identifier && is_compatible)
    }

    /// Runs one replication protocol command. Returns the reply's columns, separated by `|`.
    pub(crate) async fn run_replication_command(
        &self,
        upstream: &Upstream,
        command: &str,
    ) -> Result<String, Error> {
        let connection = conninfo::replication_command(self.options(), upstream);
        let args = ["-XAtqw", "-d", &connection, "-c", command].map(str::to_owned);
        let output = self.read_tool("psql", &args).await?;
        if output.success {
            Ok(output.stdout)
        } else {
            Err(Error::SourceUnreachable {
                why: tool::tail(&output.stderr),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lineage_is_identified_by_timeline_start_points() {
        let entry = |parent, end| HistoryLine {
            parent: TimelineId(parent),
            end: Lsn(end),
        };
        let lineage = Lineage {
            system_identifier: 1,
            timeline: TimelineId(8),
            end: Lsn(900),
            history: vec![entry(1, 100), entry(7, 500)],
        };
        let has = |timeline, began: Option<u64>, end| {
            lineage.contains(TimelineId(timeline), began.map(Lsn), Lsn(end))
        };
        assert!(has(7, Some(100), 500), "ends exactly at the fork");
        assert!(!has(7, Some(100), 501), "continues past the fork");
        assert!(has(8, Some(500), 900));
        assert!(!has(8, Some(600), 900), "same number, different fork");
        assert!(!has(6, Some(100), 200) && has(1, None, 50));
    }
}
