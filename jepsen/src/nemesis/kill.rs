//! Kills one process, or all processes of a host.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::member::signal;
use cluster_tests::{Cluster, Member};
use nix::sys::signal::Signal;

use super::{Fault, plan};

/// Injects a kill fault.
///
/// # Errors
/// The process is not running.
pub fn begin(fault: Fault, cluster: &mut Cluster, target: usize, delay: Duration) -> Result<()> {
    match fault {
        Fault::KillLeaderInFailover => leader_in_failover(cluster, target, delay),
        _ => on_member(fault, &mut cluster.members[target]),
    }
}

/// Kills the leader at a random step of a failover. A fifth of `delay` spans a typical failover.
fn leader_in_failover(cluster: &mut Cluster, primary: usize, delay: Duration) -> Result<()> {
    let leader = plan::leader(cluster).context("there is no Raft leader")?;
    cluster.members[primary].kill_postmaster()?;
    std::thread::sleep(delay / 5);
    let leader = &mut cluster.members[leader];
    leader.kill_daemon()?;
    leader.start()
}

/// Kills a process of `member`, or its whole host.
///
/// # Errors
/// The process is not running.
pub fn on_member(fault: Fault, member: &mut Member) -> Result<()> {
    let pid = match fault {
        Fault::KillHost => return member.kill_host(),
        Fault::KillDaemon => {
            ensure!(member.is_running(), "the daemon is not running");
            return member.kill_daemon();
        }
        Fault::KillGuard => return member.kill_guard(),
        Fault::KillStartup => member.postgres_process("startup")?,
        Fault::KillCheckpointer => member.postgres_process("checkpointer")?,
        Fault::KillReplication => replication_pid(member)?,
        _ => return member.kill_postmaster(),
    };
    signal(pid, Signal::SIGKILL)
}

/// Returns the PID of the WAL receiver or of a WAL sender.
///
/// # Errors
/// Neither is running.
pub fn replication_pid(member: &Member) -> Result<i32> {
    let all = member.postgres_processes();
    let is_replication = |title: &str| {
        title
            .split_whitespace()
            .any(|word| word == "walreceiver" || word == "walsender")
    };
    match all.iter().find(|(_, title)| is_replication(title)) {
        Some((pid, _)) => Ok(*pid),
        None => anyhow::bail!("no WAL receiver or sender is running"),
    }
}
