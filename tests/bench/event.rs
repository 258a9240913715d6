//! The faults that are measured, and their repair.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use cluster_tests::{Cluster, WAIT_TIMEOUT};

/// A way to lose the primary, or a standby that every commit waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Event {
    /// Kill all processes of the primary's host.
    HostLost,
    /// Freeze the primary's host for longer than the lease, then thaw it.
    HostFrozen,
    /// Partition the primary from the other members, but not from the clients.
    CutOff,
    /// Kill clusterd and restart it immediately.
    DaemonKilled,
    /// Stop clusterd with SIGSTOP for longer than the lease, then resume it.
    DaemonFrozen,
    /// Kill the guard.
    GuardKilled,
    /// Kill the guard and clusterd, and restart clusterd immediately.
    BothKilled,
    /// Kill the postmaster.
    PostgresKilled,
    /// Run a planned switchover.
    Switchover,
    /// Kill the postmaster of one of two required synchronous standbys.
    StandbyPostgresKilled,
    /// Kill the host of a required synchronous standby.
    StandbyHostLost,
    /// Partition a required synchronous standby from the other members.
    StandbyCutOff,
    /// Stop the PostgreSQL processes of a required synchronous standby, leaving its connections
    /// open.
    StandbyFrozen,
}

impl Event {
    /// The events for a durability mode, in table order. Standby events do not apply to `async`.
    pub fn all(mode: &str) -> Vec<Event> {
        let all = Event::value_variants().iter().copied();
        all.filter(|event| mode != "async" || !event.affects_standby())
            .collect()
    }

    /// Whether the event affects a standby. Such events run with `k = 2`.
    pub fn affects_standby(self) -> bool {
        matches!(
            self,
            Event::StandbyPostgresKilled
                | Event::StandbyHostLost
                | Event::StandbyCutOff
                | Event::StandbyFrozen
        )
    }

    /// The index of the affected member.
    pub fn victim(self, cluster: &Cluster, primary: usize) -> usize {
        if self.affects_standby() {
            (primary + 1) % cluster.members.len()
        } else {
            primary
        }
    }

    /// The row title in the report.
    pub fn title(self) -> &'static str {
        match self {
            Event::HostLost => "primary's host lost",
            Event::HostFrozen => "primary's host frozen 3 × D, thawed",
            Event::CutOff => "primary cut off, clients still reach it",
            Event::DaemonKilled => "clusterd killed, started again at once",
            Event::DaemonFrozen => "clusterd stopped 3 × D",
            Event::GuardKilled => "guard killed",
            Event::BothKilled => "guard and clusterd killed",
            Event::PostgresKilled => "postmaster killed",
            Event::Switchover => "planned switchover",
            Event::StandbyPostgresKilled => "a standby's postmaster killed, `k = 2` of 2",
            Event::StandbyHostLost => "a standby's host lost, `k = 2` of 2",
            Event::StandbyCutOff => "a standby cut off, `k = 2` of 2",
            Event::StandbyFrozen => "a standby's PostgreSQL stopped, `k = 2` of 2",
        }
    }

    /// Injects the fault.
    pub fn inject(self, cluster: &mut Cluster, victim: usize) -> Result<()> {
        let member = &mut cluster.members[victim];
        match self {
            Event::HostLost | Event::StandbyHostLost => member.kill_host(),
            Event::HostFrozen => member.host.freeze(),
            Event::CutOff | Event::StandbyCutOff => cluster.isolate(victim),
            Event::DaemonKilled => {
                member.kill_daemon()?;
                member.start()
            }
            Event::DaemonFrozen => member.stop_daemon(),
            Event::GuardKilled => {
                member.kill_guard()?;
                member.restart_after_exit(WAIT_TIMEOUT)
            }
            Event::BothKilled => {
                member.kill_guard()?;
                member.kill_daemon()?;
                member.start()
            }
            Event::PostgresKilled | Event::StandbyPostgresKilled => member.kill_postmaster(),
            Event::StandbyFrozen => member.stop_postgres(),
            Event::Switchover => cluster.ctl(&["switchover", "--yes"]).map(drop),
        }
    }

    /// Repairs the fault and waits until the cluster is healthy.
    pub fn repair(self, cluster: &mut Cluster, victim: usize) -> Result<()> {
        let member = &mut cluster.members[victim];
        match self {
            Event::HostLost | Event::StandbyHostLost => member.start()?,
            Event::HostFrozen => member.host.thaw()?,
            Event::CutOff | Event::StandbyCutOff => member.heal()?,
            Event::DaemonFrozen => member.continue_daemon()?,
            Event::StandbyFrozen => member.continue_postgres(),
            Event::DaemonKilled
            | Event::GuardKilled
            | Event::BothKilled
            | Event::PostgresKilled
            | Event::StandbyPostgresKilled
            | Event::Switchover => {}
        }
        cluster
            .wait_healthy(WAIT_TIMEOUT)
            .context("the cluster did not become healthy again")?;
        Ok(())
    }

    /// The time from injection to repair.
    pub fn duration(self, lease: Duration) -> Duration {
        match self {
            Event::HostFrozen
            | Event::DaemonFrozen
            | Event::CutOff
            | Event::StandbyHostLost
            | Event::StandbyCutOff
            | Event::StandbyFrozen => 3 * lease,
            Event::HostLost
            | Event::DaemonKilled
            | Event::GuardKilled
            | Event::BothKilled
            | Event::PostgresKilled
            | Event::StandbyPostgresKilled
            | Event::Switchover => Duration::from_secs(1),
        }
    }
}
