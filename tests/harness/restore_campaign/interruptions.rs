//! A history on an object store in which every backup and restore meets a fault, while a relation
//! grows and shrinks across the 1 GB segment boundary.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, ensure};
use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::content::{CHECK_INDEX, Content};
use super::faults::Fault;
use super::oracle::{Kind, Point};
use super::recorder::Recorder;
use super::{Outcome, log, start};
use crate::{ClusterBuilder, WAIT_TIMEOUT, wait_until};

/// The number of pages in a segment of a relation.
const SEGMENT: u32 = 131_072;
/// One row fills a page, so that a gigabyte needs little WAL and little space in the store.
const LARGE: &str = "CREATE TABLE large (value bytea DEFAULT sha512(float8send(random())), padding char(400) DEFAULT '') \
    WITH (fillfactor = 10, autovacuum_enabled = off)";
const LARGE_DIGEST: &str = "SELECT concat_ws(' ', pg_relation_size('large'), count(*), \
    sum(hashtextextended(ctid || value::text, 0))) FROM large";
/// 12 MB that do not compress, so that every transfer is long enough to be interrupted.
const NOISE: &str = "DROP TABLE IF EXISTS noise; CREATE TABLE noise AS \
    SELECT string_agg(sha512(float8send(random())), '') FROM generate_series(1, 200000) AS id GROUP BY id / 20";
const NOISE_DIGEST: &str = "SELECT sum(hashtextextended(noise::text, 0)) FROM noise";
/// The name of the standalone copy.
const COPY: &str = "copy";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Restore {
    Whole,
    /// Onto the previous copy.
    Delta,
    /// Only the database with the large relation.
    OneDatabase,
}

struct Target {
    point: Point,
    large: Vec<String>,
    noise: Vec<String>,
}

struct History {
    recorder: Recorder,
    /// How often each fault hit each kind of work.
    hits: BTreeMap<String, usize>,
}

/// Runs the history and prints its progress.
///
/// # Errors
/// A command failed or a copy is wrong. Later steps build on each result, so the run ends there.
pub fn run_interrupted(rounds: u32, major: Option<u32>, seed: u64) -> Result<Outcome> {
    // Small objects, so that an interrupted backup has some to resume from.
    let builder = ClusterBuilder::new("restores")
        .object_store()
        .repository_with("piece_size = \"4MB\"\n");
    let (recorder, writers, application) = start(builder, major, seed)?;
    let mut history = History {
        recorder,
        hits: BTreeMap::new(),
    };
    history.recorder.sql("CREATE DATABASE bulk")?;
    history.bulk(LARGE)?;
    for _ in 0..rounds {
        history.round()?;
    }
    drop((writers.stop(), application));
    let History { recorder, hits } = history;
    recorder.cluster.wait_archived()?;
    recorder.tool("audit", &[])?;
    let missed = hits.iter().filter(|(_, count)| **count == 0);
    let mut findings: Vec<_> = missed
        .map(|(kind, _)| format!("never hit running work: {kind}"))
        .collect();
    findings.extend(recorder.cluster.unexpected_errors());
    if findings.is_empty() {
        recorder.cluster.finish()?;
    }
    Ok(Outcome {
        counts: hits,
        findings,
    })
}

impl History {
    fn round(&mut self) -> Result<()> {
        let on_member = [Fault::KillWorker, Fault::KillDaemon, Fault::Outage];
        let (backup, in_place) = (self.shuffled(on_member), self.shuffled(on_member));
        let delta = self.shuffled([Fault::KillCommand, Fault::Outage]);
        let whole = self.shuffled([Fault::KillCommand, Fault::Outage]);

        // In-place restores copy the data to every member, so only the last has the large relation.
        self.bulk("TRUNCATE large")?;
        let small = self.back_up("--full", backup[1])?;
        self.restore(&small, Restore::Whole, Fault::KillCommandInReplay)?;
        self.restore_in_place(&small, in_place[0])?;
        self.restore_in_place(&small, in_place[1])?;

        self.grow()?;
        let grown = self.back_up("--full", backup[0])?;
        self.restore(&grown, Restore::Whole, whole[0])?;
        self.shrink()?;
        let shrunk = self.back_up("--incremental", backup[1])?;
        self.restore(&shrunk, Restore::Delta, delta[0])?;
        self.grow()?;
        let regrown = self.back_up("--incremental", backup[2])?;
        self.restore(&regrown, Restore::Delta, delta[1])?;
        self.restore(&grown, Restore::Delta, Fault::KillCommand)?;
        self.restore(&regrown, Restore::Whole, whole[1])?;
        self.restore(&regrown, Restore::OneDatabase, whole[0])?;
        self.restore_in_place(&shrunk, in_place[2])
    }

    fn shuffled<const N: usize>(&mut self, mut faults: [Fault; N]) -> [Fault; N] {
        faults.shuffle(&mut self.recorder.rng);
        faults
    }

    fn bulk(&self, sql: &str) -> Result<Vec<String>> {
        self.recorder
            .cluster
            .sql_in(self.recorder.primary, "bulk", sql)
    }

    fn pages(&self) -> Result<u32> {
        Ok(self
            .bulk("SELECT pg_relation_size('large') / 8192")?
            .concat()
            .parse()?)
    }

    fn grow(&mut self) -> Result<()> {
        let wanted = SEGMENT + self.recorder.rng.random_range(1..4000);
        log(&format!("Growing to {wanted} pages"));
        while let missing @ 1.. = wanted.saturating_sub(self.pages()?) {
            self.bulk(&format!(
                "INSERT INTO large SELECT FROM generate_series(1, {})",
                missing.min(10_000)
            ))?;
        }
        Ok(())
    }

    fn shrink(&mut self) -> Result<()> {
        // VACUUM does not truncate fewer than 1,000 pages.
        let wanted = SEGMENT - self.recorder.rng.random_range(1000..4000);
        log(&format!("Shrinking to {wanted} pages"));
        self.bulk(&format!(
            "UPDATE large SET value = DEFAULT WHERE get_byte(value, 0) = 0; \
             DELETE FROM large WHERE ctid >= '({wanted},0)'"
        ))?;
        // The standbys' queries keep the rows for some seconds.
        wait_until(
            "VACUUM to truncate the relation",
            WAIT_TIMEOUT,
            || match self.bulk("VACUUM large").and_then(|_| self.pages()) {
                Ok(pages) if pages <= wanted => Ok(()),
                other => Err(format!("{other:?}")),
            },
        )
    }

    /// Returns a target shortly after the backup.
    fn back_up(&mut self, kind: &str, fault: Fault) -> Result<Target> {
        self.recorder.sql(NOISE)?;
        let (large, noise) = (
            self.bulk(LARGE_DIGEST)?,
            vec![self.recorder.sql(NOISE_DIGEST)?],
        );
        self.await_checkpoint()?;
        let command = self
            .recorder
            .cluster
            .ctl_command(&["backup", "create", kind])?;
        let output = self.interrupt("backup", command, fault)?;
        ensure!(
            output.contains("(full") == (kind == "--full"),
            "expected {kind}: {output}"
        );
        self.recorder.record(Kind::Time)?;
        self.recorder.cluster.wait_archived()?;
        let point = self.recorder.points.pop().context("no target")?;
        Ok(Target {
            point,
            large,
            noise,
        })
    }

    /// Otherwise replay would repeat the changes, and hide blocks that a backup lacks.
    fn await_checkpoint(&self) -> Result<()> {
        let cluster = &self.recorder.cluster;
        let lsn = self
            .recorder
            .sql("CHECKPOINT; SELECT pg_current_wal_flush_lsn()")?;
        let replayed =
            format!("SELECT NOT pg_is_in_recovery() OR pg_last_wal_replay_lsn() >= '{lsn}'");
        (0..cluster.members.len()).try_for_each(|member| {
            wait_until("replay of the checkpoint", WAIT_TIMEOUT, || {
                match cluster.sql(member, &replayed) {
                    Ok(rows) if rows == ["t"] => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            })
        })
    }

    fn restore(&mut self, target: &Target, kind: Restore, fault: Fault) -> Result<()> {
        let folder = self.recorder.cluster.restored_folder(COPY);
        if kind != Restore::Delta && folder.try_exists()? {
            fs::remove_dir_all(&folder)?;
        }
        let mut command = self.recorder.cluster.restore_command(COPY)?;
        command.args(target.point.arguments()).args(match kind {
            Restore::Whole => &[][..],
            Restore::Delta => &["--delta", "--yes"],
            Restore::OneDatabase => &["--database=bulk"],
        });
        let output = self.interrupt(&format!("{kind:?} restore"), command, fault)?;
        let copy = self.recorder.cluster.restored(COPY, output);
        require_same("large", &copy.sql_in("bulk", LARGE_DIGEST)?, &target.large)?;
        if kind == Restore::OneDatabase {
            let other = copy.sql_in("shop", "SELECT count(*) FROM app.products");
            ensure!(
                other.is_err(),
                "a database that was left out answers: {other:?}"
            );
        } else {
            require_same("noise", &copy.sql(NOISE_DIGEST)?, &target.noise)?;
            copy.sql(CHECK_INDEX)?;
            target
                .point
                .require_exact(&Content::read(|database, sql| copy.sql_in(database, sql))?)?;
        }
        copy.stop()
    }

    fn restore_in_place(&mut self, target: &Target, fault: Fault) -> Result<()> {
        self.recorder.sql(NOISE)?;
        self.await_checkpoint()?;
        let mut command =
            self.recorder
                .cluster
                .ctl_command(&["restore", "--yes", "--timeout=300s"])?;
        command.args(target.point.arguments());
        self.interrupt("in-place restore", command, fault)?;
        let cluster = &self.recorder.cluster;
        cluster.ctl(&["restore", "confirm", "--yes"])?;
        for member in 0..cluster.members.len() {
            require_same(
                "large",
                &cluster.sql_in(member, "bulk", LARGE_DIGEST)?,
                &target.large,
            )?;
            require_same("noise", &cluster.sql(member, NOISE_DIGEST)?, &target.noise)?;
        }
        target.point.require_complete(&self.recorder.content()?)
    }

    fn interrupt(
        &mut self,
        work: &str,
        command: std::process::Command,
        fault: Fault,
    ) -> Result<String> {
        let (kind, recorder) = (format!("{fault:?} during {work}"), &mut self.recorder);
        log(&kind);
        let copy = recorder.cluster.restored_folder(COPY);
        let (has_hit, output) = recorder
            .interrupt(command, fault, &copy)
            .context(kind.clone())?;
        log(output.trim());
        recorder.primary = recorder.cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
        *self.hits.entry(kind).or_default() += usize::from(has_hit);
        Ok(output)
    }
}

fn require_same(table: &str, found: &[String], expected: &[String]) -> Result<()> {
    ensure!(
        found == expected,
        "table {table} has {found:?} instead of {expected:?}"
    );
    Ok(())
}
