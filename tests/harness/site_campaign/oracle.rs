//! The checks after every step. Rows, logins and restores are judged by PostgreSQL's answers.

use anyhow::{Context, Result, bail, ensure};

use super::load::{SLOT, WRITERS};
use super::pair::{READ_ROWS, Site};
use super::{Run, eventually};
use crate::clients::rows::{Rows, parse_rows, require_all};
use crate::debian::admin::{archive_wal, psql, read_restored};
use crate::status::Status;

/// A site needs no more rolling restarts to load the copies of one slot.
const MAX_RESTARTS: usize = 3;

impl Run {
    pub(super) fn check(&mut self) -> Result<()> {
        self.await_writes(1)?;
        self.check_rows()?;
        self.check_consumer()?;
        self.await_health()?;
        self.note("HEALTHY");
        self.check_logins()?;
        self.check_restore().context("restore the latest commit")
    }

    /// Waits until each writer has `count` more rows acknowledged.
    pub(super) fn await_writes(&self, count: usize) -> Result<()> {
        let first = self.load.clients().next_id;
        eventually("the application can write", || {
            let clients = self.load.clients();
            let has_written = |writer| {
                let new = clients.acknowledged.range(first..);
                new.filter(|id| *id % WRITERS == writer).count() >= count
            };
            ensure!((0..WRITERS).all(has_written), "{}", clients.writer_error);
            Ok(())
        })
    }

    fn primary_rows(&self) -> Result<Rows> {
        let primary = self.pair.active.primary_host()?;
        self.pair.rows(primary, self.pair.password())
    }

    /// Afterwards, every row of the primary is required.
    fn check_rows(&mut self) -> Result<()> {
        let mut at_risk = std::mem::take(&mut self.load.clients().acknowledged);
        self.required.extend(at_risk.split_off(&self.at_risk_below));
        let rows = self.primary_rows()?;
        require_all("the primary", &rows, &self.required)?;
        let lost = at_risk.difference(&rows).count();
        if lost > 0 {
            self.note(&format!("{lost} rows had reached no survivor"));
        }
        self.outcome.lost_rows += lost;
        self.outcome.rows = rows.len();
        self.required = rows;
        Ok(())
    }

    fn check_consumer(&mut self) -> Result<()> {
        let is_told = eventually("the consumer has every row or has been told", || {
            let clients = self.load.clients();
            if !clients.is_told {
                require_all("the consumer", &clients.consumed, &self.required)
                    .with_context(|| format!("its last error: {}", clients.consumer_error))?;
            }
            Ok(clients.is_told)
        })?;
        if !is_told {
            return Ok(());
        }
        let consumed = self.load.clients().consumed.clone();
        let is_passed = |id: &&u64| {
            consumed
                .range(**id..)
                .any(|it| it % WRITERS == *id % WRITERS)
        };
        let passed = self.required.iter().filter(is_passed).copied().collect();
        require_all("until it was told, the consumer", &consumed, &passed)?;
        ensure!(self.may_lose_slot, "the slot was lost without a warning");
        let (site, remove) = (&self.pair.active, format!("settings set slots.{SLOT}="));
        eventually("the status reports the lost slot with its remedy", || {
            let status = Status::read(&site.hosts[0])?;
            let remedies = status.remedies("slot-unusable");
            ensure!(remedies.iter().any(|it| it.contains(&remove)), "{status}");
            Ok(())
        })?;
        site.ctl(&remove)?;
        site.declare_slot()?;
        let snapshot = self.primary_rows()?;
        let mut clients = self.load.clients();
        (clients.consumed, clients.is_told) = (snapshot, false);
        drop(clients);
        self.outcome.lost_slots += 1;
        self.note("consumer told and resynchronized");
        Ok(())
    }

    /// Runs only the commands that the problems of a site call for.
    fn await_health(&self) -> Result<()> {
        let mut restarts = [0; 2];
        eventually("both sites are HEALTHY", || {
            let mut unhealthy = Vec::new();
            let sites = [&self.pair.active, &self.pair.passive];
            for (site, restarts) in sites.into_iter().zip(&mut restarts) {
                let status = Status::read(&site.hosts[self.number % site.hosts.len()])?;
                if !status.is_healthy() {
                    self.remedy(site, &status, restarts)?;
                    unhealthy.push(format!("{} is {status}", site.name));
                }
            }
            ensure!(unhealthy.is_empty(), "{}", unhealthy.join("; "));
            Ok(())
        })
    }

    fn remedy(&self, site: &Site, status: &Status, restarts: &mut usize) -> Result<()> {
        if status.has_problem("site-diverged-copy") {
            self.note(&format!("site discard on {}", site.name));
            site.ctl("site discard")?;
        } else if status.has_problem("slot-unusable") {
            // Before PostgreSQL 17, a standby loads its copy of a logical slot only when it starts.
            if status.has_pending_restart() && *restarts < MAX_RESTARTS {
                *restarts += 1;
                self.note(&format!("restart --pending on {}", site.name));
                site.ctl("restart --pending --timeout 1min")?;
            } else {
                // A slot advances at a record of running transactions, which is otherwise 15 s away.
                psql(
                    self.pair.active.primary_host()?,
                    "dbname=app",
                    "CHECKPOINT;",
                )?;
            }
        }
        Ok(())
    }

    /// Every server has the rows and accepts the current password. The primary accepts no other.
    fn check_logins(&self) -> Result<()> {
        let pair = &self.pair;
        for host in pair.hosts() {
            eventually("every member serves the application", || {
                let rows = pair.rows(&host, pair.password())?;
                require_all(host.name(), &rows, &self.required)
            })?;
        }
        let primary = pair.active.primary_host()?;
        for retired in pair.passwords.iter().rev().skip(1) {
            let Err(error) = pair.rows(primary, retired) else {
                bail!("{} accepts the retired password {retired}", primary.name());
            };
            if !format!("{error:#}").contains("password authentication failed") {
                return Err(error);
            }
        }
        Ok(())
    }

    fn check_restore(&self) -> Result<()> {
        let (site, outside) = (&self.pair.active, &self.pair.outside);
        let committed = self.primary_rows()?;
        archive_wal(site.primary_host()?)?;
        let options = format!("--repository {}", site.repository());
        let restored = read_restored(outside, &options, |server| {
            parse_rows(&psql(outside, &format!("{server} dbname=app"), READ_ROWS)?)
        })?;
        require_all("the restored copy", &restored, &committed)?;
        require_all(
            "unlike the copy, the primary",
            &self.primary_rows()?,
            &restored,
        )
    }
}
