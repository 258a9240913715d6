//! The faults that are measured, and their repair.

use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use cluster_tests::{Cluster, WAIT_TIMEOUT};

/// A way to lose the primary, or a standby that every commit waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Event {
    /// Cut the primary's host off from the other members, and kill all its processes.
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
    #[value(alias = "postgres-killed")]
    PostmasterKilled,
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
    /// The events that are compared between systems, in table order.
    pub const COMPARED: [Event; 3] = [Event::Switchover, Event::PostmasterKilled, Event::HostLost];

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
            Event::HostLost => "Host lost",
            Event::HostFrozen => "Primary's host frozen 3 × D, thawed",
            Event::CutOff => "Primary cut off, clients still reach it",
            Event::DaemonKilled => "clusterd killed, started again at once",
            Event::DaemonFrozen => "clusterd stopped 3 × D",
            Event::GuardKilled => "Guard killed",
            Event::BothKilled => "Guard and clusterd killed",
            Event::PostmasterKilled => "Postmaster killed",
            Event::Switchover => "Switchover",
            Event::StandbyPostgresKilled => "A standby's postmaster killed, `k = 2` of 2",
            Event::StandbyHostLost => "A standby's host lost, `k = 2` of 2",
            Event::StandbyCutOff => "A standby cut off, `k = 2` of 2",
            Event::StandbyFrozen => "A standby's PostgreSQL stopped, `k = 2` of 2",
        }
    }

    /// Injects the fault.
    pub fn inject(self, cluster: &mut Cluster, victim: usize) -> Result<()> {
        let member = &mut cluster.members[victim];
        match self {
            Event::HostLost | Event::StandbyHostLost => cluster.lose_host(victim),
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
            Event::PostmasterKilled | Event::StandbyPostgresKilled => member.kill_postmaster(),
            Event::StandbyFrozen => member.stop_postgres(),
            Event::Switchover => cluster.ctl(&["switchover", "--yes"]).map(drop),
        }
    }

    /// Repairs the fault.
    pub fn repair(self, cluster: &mut Cluster, victim: usize) -> Result<()> {
        let member = &mut cluster.members[victim];
        match self {
            Event::HostLost | Event::StandbyHostLost => {
                member.kill_host()?;
                member.heal()?;
                member.start()?;
            }
            Event::HostFrozen => member.host.thaw()?,
            Event::CutOff | Event::StandbyCutOff => member.heal()?,
            Event::DaemonFrozen => member.continue_daemon()?,
            Event::StandbyFrozen => member.continue_postgres(),
            Event::DaemonKilled
            | Event::GuardKilled
            | Event::BothKilled
            | Event::PostmasterKilled
            | Event::StandbyPostgresKilled
            | Event::Switchover => {}
        }

        Ok(())
    }

    /// The time from injection to repair. `None` for an event that ends every session, and is repaired
    /// only after writes have resumed.
    pub fn duration(self, lease: Duration) -> Option<Duration> {
        match self {
            Event::HostFrozen
            | Event::DaemonFrozen
            | Event::CutOff
            | Event::StandbyHostLost
            | Event::StandbyCutOff
            | Event::StandbyFrozen => Some(3 * lease),
            Event::DaemonKilled
            | Event::GuardKilled
            | Event::BothKilled
            | Event::StandbyPostgresKilled => Some(Duration::from_secs(1)),
            Event::HostLost | Event::PostmasterKilled | Event::Switchover => None,
        }
    }
}
