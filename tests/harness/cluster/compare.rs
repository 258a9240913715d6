//! The final check of a run: every member has every acknowledged row, and identical rows and WAL.
//!
//! Contents are compared because a member can stream without lag and still have diverged.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::clients::writer::{History, Row};
use crate::cluster::member::Member;
use crate::cluster::{Cluster, WAIT_TIMEOUT};
use crate::wait::wait_until;

/// Selects every row with its random mark.
const ROWS: &str = "SELECT writer || ' ' || number || ' ' || mark FROM written";

/// The result of comparing the members.
#[derive(Clone, Debug, Default)]
pub struct Comparison {
    /// The number of rows on the primary.
    pub rows: usize,
    /// Members that lack acknowledged rows, with the rows.
    pub missing: Vec<(String, Vec<Row>)>,
    /// Members whose rows differ from the primary's, with the number of differing rows.
    pub differing: Vec<(String, usize)>,
    /// Differences in WAL segments or timeline history files.
    pub wal: Vec<String>,
    /// The number of WAL segments compared byte by byte, summed over the standbys.
    pub segments: usize,
}

impl Comparison {
    /// Whether nothing is missing or different.
    pub fn is_equal(&self) -> bool {
        self.missing.is_empty() && self.differing.is_empty() && self.wal.is_empty()
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} rows on the primary", self.rows)?;
        for (member, rows) in &self.missing {
            let first = &rows[..rows.len().min(3)];
            write!(
                f,
                "; {member} lacks {} rows, including {first:?}",
                rows.len()
            )?;
        }
        for (member, rows) in &self.differing {
            write!(f, "; {member} differs in {rows} rows")?;
        }
        for difference in &self.wal {
            write!(f, "; WAL: {difference}")?;
        }
        write!(f, "; {} WAL segments compared", self.segments)
    }
}

impl Cluster {
    /// The number of members with PostgreSQL.
    pub fn database_count(&self) -> usize {
        self.members.iter().filter(|m| !m.is_witness).count()
    }

    /// Waits until every standby has replayed up to the primary's current flush LSN.
    pub fn wait_replayed(&self, primary: usize, limit: Duration) -> Result<()> {
        let end = self.sql(primary, "SELECT pg_current_wal_flush_lsn()::text")?;
        let end = end.concat();
        let query = format!("SELECT (pg_last_wal_replay_lsn() >= '{end}')::text");
        for standby in self.standbys_of(primary) {
            let name = &self.members[standby].name;
            wait_until(&format!("{name} has replayed {end}"), limit, || match self
                .sql(standby, &query)
            {
                Ok(found) if found == ["true"] => Ok(()),
                other => Err(format!("{other:?}")),
            })?;
        }
        Ok(())
    }

    /// Compares each member with the primary and with the acknowledged rows. The writers must have
    /// stopped and the cluster must be healthy. An error means that the comparison was
    /// inconclusive.
    pub fn compare(&self, primary: usize, history: &History) -> Result<Comparison> {
        let ended = self
            .sql(primary, crate::clients::sql::SWITCH_WAL)
            .context("switch the WAL segment")?
            .concat();
        self.wait_replayed(primary, WAIT_TIMEOUT)?;
        let expected = self.rows_of(primary)?;
        let mut found = Comparison {
            rows: expected.len(),
            ..Comparison::default()
        };
        let mut note_missing = |member: &Member, missing: Vec<Row>| {
            if !missing.is_empty() {
                found.missing.push((member.name.clone(), missing));
            }
        };
        note_missing(&self.members[primary], self.missing(primary, history)?);
        for standby in self.standbys_of(primary) {
            note_missing(&self.members[standby], self.missing(standby, history)?);
        }
        for standby in self.standbys_of(primary) {
            let differ = self
                .rows_of(standby)?
                .symmetric_difference(&expected)
                .count();
            if differ > 0 {
                let name = self.members[standby].name.clone();
                found.differing.push((name, differ));
            }
            self.compare_wal(primary, standby, &ended, &mut found)?;
        }
        Ok(found)
    }

    /// Fails unless all members are identical and have every acknowledged row.
    pub fn require_complete(&self, history: &History) -> Result<Comparison> {
        let primary = self.wait_replicating(WAIT_TIMEOUT)?;
        let found = self.compare(primary, history)?;
        ensure!(
            found.is_equal(),
            "of {} acknowledged rows: {found}",
            history.rows.len()
        );
        eprintln!("{} rows acknowledged; {found}", history.rows.len());
        Ok(found)
    }

    fn standbys_of(&self, primary: usize) -> impl Iterator<Item = usize> + '_ {
        (0..self.members.len())
            .filter(move |index| *index != primary && !self.members[*index].is_witness)
    }

    fn rows_of(&self, member: usize) -> Result<BTreeSet<String>> {
        let rows = self.sql(member, ROWS);
        let rows = rows.with_context(|| format!("read {}", self.members[member].name))?;
        Ok(rows.into_iter().collect())
    }

    /// Compares the current timeline's history file, and its segments up to `ended` that both
    /// members still have.
    fn compare_wal(
        &self,
        primary: usize,
        standby: usize,
        ended: &str,
        found: &mut Comparison,
    ) -> Result<()> {
        let (ours, theirs) = (&self.members[primary], &self.members[standby]);
        let timeline = ended.get(..8).context("invalid WAL segment name")?;
        let wal_dir = |member: &Member| member.data_dir().join("pg_wal");
        let mut compared = 0;
        for entry in fs::read_dir(wal_dir(ours)).context("list the primary's WAL")? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let is_segment = name.len() == ended.len() && name.as_str() <= ended;
            let is_history = name == format!("{timeline}.history");
            if !(is_history || is_segment && name.starts_with(timeline)) {
                continue;
            }
            let read = |member: &Member| fs::read(wal_dir(member).join(&name)).ok();
            // A segment may be recycled while it is read, so a mismatch is read again.
            let pair = || (read(ours), read(theirs));
            match Some(pair())
                .filter(|(our, their)| our == their)
                .unwrap_or_else(pair)
            {
                (Some(our), Some(their)) if our == their => compared += usize::from(is_segment),
                (Some(_), Some(_)) => found.wal.push(format!("{name} differs on {}", theirs.name)),
                (_, None) if is_history || name == ended => {
                    found
                        .wal
                        .push(format!("{name} is missing on {}", theirs.name));
                }
                _ => {}
            }
        }
        ensure!(
            compared > 0 || !found.wal.is_empty(),
            "no WAL segment up to {ended} was available to compare"
        );
        found.segments += compared;
        Ok(())
    }
}
