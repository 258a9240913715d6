//! The faults and the harmless disturbances.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::{Run, within};
use crate::Cut;
use crate::applications::Mark;
use crate::clients::sql::SWITCH_WAL;
use crate::debian::admin::psql;
use crate::faults::disturbance::{BusyLoops, at_once};
use crate::health_campaign::verdict::LIMIT;
use crate::services::object_store::StoreFault;
use crate::status::Status;

/// The manual's time for reporting an unreachable object store.
const STORE_LIMIT: Duration = Duration::from_secs(120);

impl Run {
    pub(super) fn cut_power(&mut self, member: usize, length: Duration) -> Result<()> {
        let host = self.site.hosts[member].clone();
        host.power_off_silently()?;
        let endured = self.endure(member, length, LIMIT);
        host.reconnect_and_power_on().and(endured)
    }

    pub(super) fn isolate(&mut self, member: usize, length: Duration) -> Result<()> {
        let host = self.site.hosts[member].clone();
        host.cut(&Cut::All)?;
        let endured = self.endure(member, length, LIMIT);
        host.heal().and(endured)
    }

    pub(super) fn break_store(&mut self, member: usize, length: Duration) -> Result<()> {
        self.site.store.set_fault(StoreFault::Refuses);
        // A segment that is due during the outage must be restorable afterwards.
        let primary = &self.site.hosts[self.primary.member];
        let switched = psql(primary, "dbname=postgres", SWITCH_WAL);
        let endured = switched.and_then(|_| self.endure(member, length, STORE_LIMIT));
        self.site.store.set_fault(StoreFault::Healthy);
        endured
    }

    /// While a fault persists, writes must resume, and another member than `affected` must stop
    /// saying HEALTHY within `limit`.
    fn endure(&mut self, affected: usize, length: Duration, limit: Duration) -> Result<()> {
        let (began, mark) = (Instant::now(), Mark::now());
        let observer = &self.site.hosts[(affected + 1) % self.site.hosts.len()];
        let status = within("the verdict shows the fault", limit, || {
            let status = Status::read(observer)?;
            ensure!(!status.is_healthy(), "{status}");
            Ok(status)
        })?;
        self.note(&status.to_string());
        self.await_writes(mark)
            .context("while the fault persists")?;
        sleep(length.saturating_sub(began.elapsed()));
        self.await_writes(Mark::now())
            .context("while the fault persists")?;
        self.note("the fault ends");
        Ok(())
    }

    pub(super) fn kill_postgres(&self, member: usize) -> Result<()> {
        let host = &self.site.hosts[member];
        let data = psql(host, "dbname=postgres", "SHOW data_directory")?;
        let kill = format!("kill -KILL $(head -1 {data}/postmaster.pid)");
        host.sh(&kill).map(drop)
    }

    /// systemd starts it again.
    pub(super) fn kill_daemon(&self, member: usize) -> Result<()> {
        let kill = "systemctl kill --kill-whom=main --signal=KILL clusterd";
        self.site.hosts[member].sh(kill).map(drop)
    }

    /// The clients still reach every member.
    pub(super) fn blip(&self, length: Duration) -> Result<()> {
        let hosts = &self.site.hosts;
        let cut = |member: usize| {
            let others = [1, 2].map(|offset| &hosts[(member + offset) % hosts.len()]);
            hosts[member].cut(&Cut::Peers(others.map(|it| it.address().to_owned()).into()))
        };
        self.disturb(length, cut, |member| hosts[member].heal())
    }

    pub(super) fn stall(&self, length: Duration) -> Result<()> {
        let hosts = &self.site.hosts;
        let host = |member: usize| hosts[member].host();
        self.disturb(length, |it| host(it).freeze(), |it| host(it).thaw())
    }

    pub(super) fn occupy_cpus(&self, length: Duration) -> Result<()> {
        let _loops = BusyLoops::start(self.site.machines.clients())?;
        sleep(length);
        Ok(())
    }

    /// The time that `begin` takes counts, so that `length` is not exceeded by much.
    fn disturb(
        &self,
        length: Duration,
        begin: impl Fn(usize) -> Result<()> + Sync,
        end: impl Fn(usize) -> Result<()> + Sync,
    ) -> Result<()> {
        let (count, began) = (self.site.hosts.len(), Instant::now());
        let begun = at_once(count, begin).map(|()| sleep(length.saturating_sub(began.elapsed())));
        at_once(count, end).and(begun)
    }
}
