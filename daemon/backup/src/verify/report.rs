//! The report of a verification, as it is printed and stored.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use cluster_core::{Lsn, TimelineId};
use cluster_host::clock::millis;
use cluster_host::error_chain;
use serde::{Deserialize, Serialize};

use crate::format::names::WalName;
use crate::format::time::format_time;
use crate::storage::damage::{self, DamageLog, Kind, Record};
use crate::{Error, Manifest};

pub use cluster_core::features::backups::state::run::Verdict;
pub use cluster_core::features::backups::state::run::VerifyLevel as Level;

/// The format version of [`Report`].
pub const FORMAT: u32 = 1;

/// The result of one level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// No problem was found.
    Passed,
    /// At least one problem was found.
    Failed,
    /// The level did not run, because an earlier one failed or time ran out. Never counts as a
    /// pass.
    NotTried,
}

/// The findings of one level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The level.
    pub level: Level,
    /// The result.
    pub outcome: Outcome,
    /// The duration in milliseconds.
    pub took_ms: u64,
    /// The checks that were run.
    pub checked: Vec<String>,
    /// The checks that were skipped, with the reasons.
    pub skipped: Vec<String>,
    /// The problems found.
    pub problems: Vec<String>,
    /// The backups and segments that are at fault, rather than this host or the store, each with
    /// its first problem.
    #[serde(skip)]
    pub blamed: BTreeMap<(String, Kind), String>,
    /// The WAL segments that were read.
    #[serde(skip)]
    pub segments: Vec<WalName>,
}

impl Findings {
    /// Adds an error, and blames the backup whose damage it shows.
    pub fn fail(&mut self, error: &Error) {
        match damage::blamed_by(error) {
            Some((_, backup)) => self.blame(backup, error_chain(error)),
            None => self.problems.push(error_chain(error)),
        }
    }

    /// Adds a problem that makes a backup or a segment unusable.
    pub fn blame(&mut self, backup: &str, problem: String) {
        self.blamed
            .entry((backup.to_owned(), Kind::Damaged))
            .or_insert_with(|| problem.clone());
        self.problems.push(problem);
    }

    /// Marks a backup whose restored database is corrupt.
    pub fn mark(&mut self, backup: &str, reason: &str) {
        self.blamed
            .insert((backup.to_owned(), Kind::Marked), reason.to_owned());
    }

    /// The findings of a level that has not run yet.
    pub fn new(level: Level) -> Findings {
        Findings {
            level,
            outcome: Outcome::NotTried,
            took_ms: 0,
            checked: Vec::new(),
            skipped: Vec::new(),
            problems: Vec::new(),
            blamed: BTreeMap::new(),
            segments: Vec::new(),
        }
    }

    /// Sets the outcome and the duration.
    pub fn end(mut self, took: std::time::Duration) -> Findings {
        self.outcome = if self.problems.is_empty() {
            Outcome::Passed
        } else {
            Outcome::Failed
        };
        self.took_ms = millis(took);
        self
    }
}

/// The measurements of a verification. Each is set once it is known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measurements {
    /// The uncompressed bytes read from the backup and the archive.
    pub bytes: u64,
    /// The WAL segment size, in bytes.
    pub segment_bytes: Option<u64>,
    /// The timeline that recovery follows.
    pub timeline: Option<TimelineId>,
    /// The first recoverable LSN.
    pub first: Option<Lsn>,
    /// The last recoverable LSN: the end of the newest reachable segment.
    pub last: Option<Lsn>,
    /// The time from the start of the restore until the server has committed a write at the target,
    /// in milliseconds.
    pub rto_ms: Option<u64>,
    /// The newest commit in the restored copy, in Unix milliseconds.
    pub newest_commit_unix_ms: Option<i64>,
    /// The age of that commit when the verification started, in milliseconds. Measured only when
    /// the whole archive is replayed.
    pub rpo_ms: Option<u64>,
}

/// The report of one verification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The format version.
    pub format: u32,
    /// The verification ID.
    pub id: String,
    /// System identifier of the database, or 0 if it is unknown.
    pub database: u64,
    /// The backup ID. `None` if no backup could be chosen.
    pub backup: Option<String>,
    /// The requested level.
    pub level: Level,
    /// A description of the recovery target.
    pub target: String,
    /// The overall result.
    pub verdict: Verdict,
    /// The user who requested the verification.
    pub by: String,
    /// The host on which it ran.
    pub host: String,
    /// The version of `clusterd-backup`.
    pub version: String,
    /// The version of the PostgreSQL server that was started.
    pub postgres: Option<String>,
    /// The start time, in Unix milliseconds.
    pub began_unix_ms: i64,
    /// The end time, in Unix milliseconds.
    pub ended_unix_ms: i64,
    /// The measurements.
    pub measured: Measurements,
    /// Problems outside any level, such as no usable backup or an interruption.
    pub problems: Vec<String>,
    /// The levels, in order.
    pub levels: Vec<Findings>,
}

impl Report {
    /// Sets the verdict. Success requires that every requested level passed, and a timeout takes
    /// precedence.
    pub fn conclude(&mut self, timed_out: bool) {
        let passed = |level: &Findings| level.outcome == Outcome::Passed;
        let all_passed = self
            .levels
            .iter()
            .any(|findings| findings.level == self.level)
            && self.levels.iter().all(passed)
            && self.problems.is_empty();
        self.verdict = match (timed_out, all_passed) {
            (true, _) => Verdict::TimedOut,
            (false, true) => Verdict::Successful,
            (false, false) => Verdict::Failed,
        };
    }

    /// Records the damage found in `backup` and its ancestors, and clears the records that stood
    /// `before` the verification and that it has disproved.
    ///
    /// # Errors
    /// Fails if a record cannot be written.
    pub async fn record(
        &self,
        log: DamageLog<'_>,
        backup: &Manifest,
        before: &[Record],
    ) -> Result<(), Error> {
        for findings in &self.levels {
            for ((id, kind), reason) in &findings.blamed {
                log.add(id, findings.level, *kind, reason).await?;
            }
            for record in before {
                // Only the first level reads all of the ancestors.
                let was_read = record.backup == backup.id
                    || findings
                        .segments
                        .iter()
                        .any(|name| name.as_str() == record.backup)
                    || record.level == Level::Files && backup.builds_on().contains(&record.backup);
                if was_read && record.level == findings.level && findings.outcome == Outcome::Passed
                {
                    log.clear(record).await?;
                }
            }
        }
        Ok(())
    }

    /// Formats the report as one line of a list.
    pub fn line(&self) -> String {
        format!(
            "{}  {:<10}  {:<7}  backup {}  until {}  by {} on {}  {}{}",
            format_time(self.began_unix_ms),
            self.verdict.as_str(),
            self.level.as_str(),
            self.backup.as_deref().unwrap_or("-"),
            self.target,
            self.by,
            self.host,
            seconds(u64::try_from(self.ended_unix_ms - self.began_unix_ms).unwrap_or(0)),
            self.measured
                .rto_ms
                .map_or_else(String::new, |rto| format!("  RTO {}", seconds(rto))),
        )
    }

    /// Formats the full report for display.
    pub fn text(&self) -> String {
        let mut text = format!(
            "{}: backup {} of database {}, level {}, until {}\n",
            self.verdict.as_str(),
            self.backup.as_deref().unwrap_or("(none)"),
            self.database,
            self.level.as_str(),
            self.target
        );
        for problem in &self.problems {
            let _ = writeln!(text, "  ! {problem}");
        }
        for level in &self.levels {
            let outcome = match level.outcome {
                Outcome::Passed => "passed",
                Outcome::Failed => "FAILED",
                Outcome::NotTried => "not run",
            };
            let took = seconds(level.took_ms);
            let _ = writeln!(text, "  {:<8}{outcome}  {took}", level.level.as_str());
            let marked = [
                (" ", &level.checked),
                ("-", &level.skipped),
                ("!", &level.problems),
            ];
            for (mark, lines) in marked {
                for line in lines {
                    let _ = writeln!(text, "    {mark} {line}");
                }
            }
        }
        let measured = &self.measured;
        if let (Some(first), Some(last)) = (measured.first, measured.last) {
            let _ = writeln!(text, "  recoverable from {first} to {last}");
        }
        if let Some(rto) = measured.rto_ms {
            let _ = writeln!(
                text,
                "  RTO {} (from the start of the restore until connections are accepted)",
                seconds(rto)
            );
        }
        if let Some(commit) = measured.newest_commit_unix_ms {
            let age = measured.rpo_ms.map_or_else(String::new, |age| {
                format!(
                    ": RPO {} (its age when the verification started)",
                    seconds(age)
                )
            });
            let _ = writeln!(text, "  newest commit {}{age}", format_time(commit));
        }
        let _ = writeln!(
            text,
            "  {} bytes read; by {} on {}, {} to {}",
            measured.bytes,
            self.by,
            self.host,
            format_time(self.began_unix_ms),
            format_time(self.ended_unix_ms)
        );
        text
    }
}

fn seconds(millis: u64) -> String {
    format!("{}.{:03} s", millis / 1000, millis % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(levels: Vec<Findings>) -> Report {
        Report {
            format: FORMAT,
            id: "x".to_owned(),
            database: 7,
            backup: None,
            level: Level::Archive,
            target: "latest".to_owned(),
            verdict: Verdict::Failed,
            by: "me".to_owned(),
            host: "here".to_owned(),
            version: "0".to_owned(),
            postgres: None,
            began_unix_ms: 0,
            ended_unix_ms: 1500,
            measured: Measurements::default(),
            problems: Vec::new(),
            levels,
        }
    }

    #[test]
    fn only_a_run_whose_every_level_passed_is_successful() {
        let passed = |level| Findings::new(level).end(std::time::Duration::ZERO);
        let verdict = |levels, is_late| {
            let mut report = report(levels);
            report.conclude(is_late);
            report.verdict
        };
        let both = || vec![passed(Level::Files), passed(Level::Archive)];
        assert_eq!(verdict(both(), false), Verdict::Successful);
        assert_eq!(verdict(both(), true), Verdict::TimedOut);
        assert_eq!(verdict(vec![passed(Level::Files)], false), Verdict::Failed);
        assert_eq!(verdict(Vec::new(), false), Verdict::Failed);
        let skipped = vec![passed(Level::Files), Findings::new(Level::Archive)];
        assert_eq!(verdict(skipped, false), Verdict::Failed);
    }
}
