//! The planned operations and the faults.

use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, ensure};
use clap::ValueEnum;
use cluster_tests::debian::Machine;
use cluster_tests::debian::admin::psql;

use super::deployment::{Deployment, MEMBERS, eventually};

/// What happens to the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Event {
    /// A switchover that names no target.
    Switchover,
    /// A rolling restart for a changed parameter.
    Restart,
    /// SIGKILL for the postmaster.
    Crash,
    /// The manager and PostgreSQL are frozen, and the kernel answers. The VIP is on another host.
    Frozen,
    /// The same, with the VIP on the primary's host.
    FrozenWithVip,
    /// The host's packets are dropped, and it loses power. The VIP is on another host.
    Silent,
    /// The same, with the VIP on the primary's host.
    SilentWithVip,
}

impl Event {
    pub fn name(self) -> &'static str {
        match self {
            Event::Switchover => "Switchover",
            Event::Restart => "Rolling restart",
            Event::Crash => "Postmaster killed",
            Event::Frozen | Event::FrozenWithVip => "Primary frozen",
            Event::Silent | Event::SilentWithVip => "Host silent",
        }
    }

    /// The equivalent event of a system that has no VIP.
    pub fn without_vip(self) -> Event {
        match self {
            Event::FrozenWithVip => Event::Frozen,
            Event::SilentWithVip => Event::Silent,
            other => other,
        }
    }

    /// Whether the old primary stays away until [`Self::repair`].
    pub fn needs_repair(self) -> bool {
        matches!(self.without_vip(), Event::Frozen | Event::Silent)
    }

    /// Does what precedes the measurement.
    pub fn prepare(self, cluster: &dyn Deployment) -> Result<()> {
        /// Differs from PostgreSQL's default, and from every earlier value.
        static MEGABYTES: AtomicU32 = AtomicU32::new(129);
        match self {
            Event::Switchover | Event::Crash => Ok(()),
            Event::Restart => cluster.set_shared_buffers(MEGABYTES.fetch_add(1, Ordering::SeqCst)),
            Event::Frozen | Event::Silent => place_primary(cluster, false),
            Event::FrozenWithVip | Event::SilentWithVip => place_primary(cluster, true),
        }
    }

    /// Returns when the operation has ended, or when the fault is in effect.
    pub fn cause(self, cluster: &dyn Deployment, primary: &Machine) -> Result<()> {
        match self {
            Event::Switchover => cluster.switch_over(None),
            Event::Restart => cluster.restart_pending(),
            Event::Crash => {
                let data = psql(primary, "dbname=postgres", "SHOW data_directory")?;
                let kill = format!("kill -KILL $(head -n 1 {data}/postmaster.pid)");
                primary.sh(&kill).map(drop)
            }
            Event::Frozen | Event::FrozenWithVip => {
                let freeze = format!("systemctl freeze {}", cluster.units());
                primary.sh(&freeze).map(drop)
            }
            Event::Silent | Event::SilentWithVip => primary.power_off_silently(),
        }
    }

    /// Brings the old primary back.
    pub fn repair(self, cluster: &dyn Deployment, old_primary: &Machine) -> Result<()> {
        match self {
            Event::Switchover | Event::Restart | Event::Crash => Ok(()),
            Event::Frozen | Event::FrozenWithVip => {
                let thaw = format!("systemctl thaw {}", cluster.units());
                old_primary.sh(&thaw).map(drop)
            }
            Event::Silent | Event::SilentWithVip => old_primary.reconnect_and_power_on(),
        }
    }
}

/// Moves the primary to the VIP's host or away from it, because the VIP cannot be moved.
fn place_primary(cluster: &dyn Deployment, with_vip: bool) -> Result<()> {
    let Some(holder) = cluster.vip_holder()? else {
        return Ok(());
    };
    if (cluster.primary()? == holder) == with_vip {
        return Ok(());
    }
    let target = (holder + usize::from(!with_vip)) % MEMBERS.len();
    cluster.switch_over(Some(target))?;
    cluster.wait_until_healthy()?;
    eventually("the VIP stays on its host in a switchover", || {
        let placement = (cluster.primary()?, cluster.vip_holder()?);
        ensure!(placement == (target, Some(holder)), "{placement:?}");
        Ok(())
    })
}
