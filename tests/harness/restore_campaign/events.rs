//! What happens to the cluster while targets are recorded.

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::oracle::Kind;
use super::recorder::Recorder;
use crate::{WAIT_TIMEOUT, wait_until};

/// One step of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A full backup.
    FullBackup,
    /// A backup that is incremental if the cluster can take one.
    Backup,
    /// Raises a limit that recovery must follow, with a rolling restart and a switchover.
    RaiseLimit,
    /// Kills the primary's host.
    Failover,
    /// The repository denies access while WAL is written, in some runs across a failover.
    Outage,
    /// Restores the cluster in place to an earlier target.
    Restore,
    /// Prunes, with a window that excludes the first third of the targets.
    Prune,
}

impl Event {
    /// A history in which every event occurs in each round.
    pub fn schedule(rounds: u32, seed: u64) -> Vec<Event> {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut events = vec![Self::FullBackup];
        for _ in 0..rounds {
            let mut round = [
                Self::Backup,
                Self::Backup,
                Self::RaiseLimit,
                Self::Failover,
                Self::Outage,
                Self::Restore,
            ];
            round.shuffle(rng);
            events.extend([Self::FullBackup, Self::Backup]);
            events.extend(round);
            events.push(Self::Prune);
        }
        events
    }
}

impl Recorder {
    pub fn apply(&mut self, event: Event) -> Result<()> {
        match event {
            Event::FullBackup => {
                self.during(|this| this.back_up(&["backup", "create", "--full"]))?
            }
            Event::Backup => self.during(|this| this.back_up(&["backup", "create"]))?,
            Event::RaiseLimit => self.during(Self::raise_limit)?,
            Event::Failover => self.during(Self::fail_over)?,
            Event::Outage => self.outage()?,
            Event::Restore => self.restore()?,
            Event::Prune => self.prune()?,
        }
        self.record_all()
    }

    /// Records a random time during an action.
    fn during(&mut self, action: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let mut point = self.begin(Kind::TimeDuringEvent)?;
        action(self)?;
        let elapsed = point.time.duration_until(Timestamp::now());
        point.value = format!("{:.6}", point.time + elapsed.mul_f64(self.rng.random()));
        self.end(point)
    }

    fn back_up(&mut self, arguments: &[&str]) -> Result<()> {
        let output = self.cluster.ctl(arguments)?;
        self.inventory.refresh(&self.cluster.repository())?;
        let (id, backup) = self.inventory.backups.last_key_value().context(output)?;
        super::log(&format!("{id}: {backup:?}"));
        self.backups.push(id.clone());
        Ok(())
    }

    fn raise_limit(&mut self) -> Result<()> {
        let limits = [
            "max_connections",
            "max_prepared_transactions",
            "max_locks_per_transaction",
            "max_worker_processes",
        ];
        let name = limits[self.rng.random_range(0..limits.len())];
        let value = self.sql(&format!("SELECT current_setting('{name}')::int + 10"))?;
        self.cluster.ctl(&[
            "settings",
            "set",
            "--yes",
            &format!("parameters.{name}={value}"),
        ])?;
        for member in 0..self.cluster.members.len() {
            wait_until("a pending restart", WAIT_TIMEOUT, || {
                let status = self
                    .cluster
                    .get(member, "/cluster")
                    .map_err(|error| error.to_string())?;
                let members = crate::cluster::members_of(&status.json());
                let is_pending = members
                    .iter()
                    .all(|member| member["pending_restart"] == true);
                is_pending.then_some(()).ok_or(status.body)
            })?;
        }
        self.cluster.ctl(&["restart", "--pending", "--yes"])?;
        self.primary = self.cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
        ensure!(
            self.sql(&format!("SHOW {name}"))? == value,
            "{name} was not raised"
        );
        Ok(())
    }

    fn fail_over(&mut self) -> Result<()> {
        self.cluster.members[self.primary].kill_host()?;
        self.cluster
            .wait_other_primary(self.primary, WAIT_TIMEOUT)?;
        self.cluster.start_all()?;
        self.primary = self.cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
        Ok(())
    }

    fn outage(&mut self) -> Result<()> {
        self.cluster.close_repository()?;
        self.sql("SELECT pg_stat_reset_shared('archiver'); SELECT pg_switch_wal()")?;
        self.record_all()?;
        wait_until("archiving to fail", WAIT_TIMEOUT, || {
            match self.sql("SELECT failed_count > 0 FROM pg_stat_archiver") {
                Ok(has_failed) if has_failed == "t" => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
        if self.rng.random() {
            super::log("Failover during the outage");
            self.during(Self::fail_over)?;
        }
        self.cluster.open_repository()?;
        self.cluster.wait_archived()
    }

    fn restore(&mut self) -> Result<()> {
        // The older half is left to pruning. `clusterctl` has no `--timeline`.
        let candidates = (self.points.len() / 2..self.points.len()).filter(|index| {
            let point = &self.points[*index];
            !point.backups.is_empty()
                && point.kind != Kind::TimeWhilePrepared
                && point.arguments().len() == 1
        });
        let candidates: Vec<usize> = candidates.collect();
        let index = *candidates
            .choose(&mut self.rng)
            .context("no earlier target")?;
        let target = self.points[index].arguments().concat();
        super::log(&format!("Restoring in place: {target}"));
        self.cluster.wait_archived()?;
        // These are in a segment that is still open when the restore stops the primary.
        self.record(Kind::Time)?;
        self.push(self.begin(Kind::Latest)?);
        let timeline = u32::from_str_radix(&self.segment()?[..8], 16)?;
        for point in &mut self.points {
            point.last_timeline.get_or_insert(timeline);
        }
        self.cluster
            .ctl(&["restore", &target, "--yes", "--timeout=180s"])?;
        self.primary = self.cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
        self.cluster.ctl(&["restore", "confirm", "--yes"])?;
        self.return_to(index);
        self.points[index].require_complete(&self.content()?)
    }

    fn prune(&mut self) -> Result<()> {
        let repository = self.cluster.repository();
        self.cluster.wait_archived()?;
        self.inventory.refresh(&repository)?;
        let before = self.inventory.segments.clone();
        let window = self.points[self.points.len() / 3]
            .time
            .duration_until(Timestamp::now());
        let keep = format!("--keep-window={}ms", window.as_millis() + 1);
        self.tool("prune", &[&keep, "--keep-at-least=1", "--yes"])?;
        let inventory = &mut self.inventory;
        inventory.window = inventory.window.max(Timestamp::now() - window);
        inventory.refresh(&repository)?;
        inventory.pruned.extend(&before - &inventory.segments);
        super::log(&format!(
            "{} segments pruned so far, {} backups left",
            inventory.pruned.len(),
            inventory.backups.len()
        ));
        Ok(())
    }
}
