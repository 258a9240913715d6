//! The floor: the least that a script must do to change the primary without losing a commit. It
//! needs no failure detection, consensus or lease, because it causes the fault itself.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::signal;
use cluster_tests::cluster::unmanaged::{self, Template};
use cluster_tests::{Cluster, Member, wait_until};
use nix::sys::signal::Signal;

use super::event::Event;
use super::method::TIMEOUT;
use super::session::{Session, poll};

/// Every member has the same list, so a promotion need not change it.
const QUORUM: &str = "synchronous_standby_names = 'ANY 1 (m1, m2, m3)'\n";

/// The polling interval during the outage.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns a standby's end of WAL once its WAL receiver has exited.
const END_OF_WAL: &str = "SELECT greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) \
     - '0/0'::pg_lsn WHERE NOT EXISTS (SELECT FROM pg_stat_wal_receiver)";

/// Starts a primary on the first host and standbys on the others.
pub fn start(cluster: &Cluster, template: &Template) -> Result<()> {
    let primary = &cluster.members[0];
    template.start_primary(primary, QUORUM)?;
    for member in &cluster.members[1..] {
        unmanaged::copy_data(member, primary)?;
        set_upstream(member, Some(primary))?;
        template.start_standby(member, QUORUM)?;
    }
    Ok(())
}

/// Waits until two standbys can acknowledge commits, and returns their primary.
pub fn wait_ready(cluster: &Cluster) -> Result<usize> {
    let query = "SELECT count(*) FROM pg_stat_replication \
                 WHERE state = 'streaming' AND sync_state = 'quorum'";
    let is_primary = |member: &usize| cluster.sql(*member, query).is_ok_and(|rows| rows == ["2"]);
    wait_until("a primary with two standbys", TIMEOUT, || {
        let found = (0..cluster.members.len()).find(is_primary);
        found.ok_or_else(|| "no such primary".to_owned())
    })
}

/// Keeps the WAL since the latest checkpoint on every member, for `pg_rewind` and the standbys.
pub fn retain_wal(cluster: &Cluster) -> Result<()> {
    let create = "SELECT pg_create_physical_replication_slot('retained', true)";
    on_all_members(cluster, create)
}

/// Lets the next checkpoint remove the WAL that [`retain_wal`] kept.
pub fn release_wal(cluster: &Cluster) -> Result<()> {
    let drop_all = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots";
    on_all_members(cluster, drop_all)
}

fn on_all_members(cluster: &Cluster, statement: &str) -> Result<()> {
    (0..cluster.members.len()).try_for_each(|member| cluster.sql(member, statement).map(drop))
}

/// Causes the event and promotes the standby with the most WAL.
pub fn replace_primary(cluster: &Cluster, event: Event, primary: usize) -> Result<()> {
    let mut standbys = Vec::new();
    for index in (0..cluster.members.len()).filter(|index| *index != primary) {
        standbys.push((&cluster.members[index], Session::open(cluster, index)?));
    }
    stop_primary(cluster, event, primary)?;
    // A standby that kept receiving could pass the end of the promoted standby's WAL.
    for (member, session) in &standbys {
        set_upstream(member, None)?;
        session.query(cluster, "SELECT pg_reload_conf()")?;
    }
    let mut ends = Vec::new();
    for (_, session) in &standbys {
        let end = session.wait_for_row(cluster, END_OF_WAL, POLL_INTERVAL)?;
        ends.push(end.parse::<u64>().context("invalid end of WAL")?);
    }
    if ends[1] > ends[0] {
        standbys.swap(0, 1);
    }
    let (successor, successor_session) = &standbys[0];
    let (follower, follower_session) = &standbys[1];
    successor_session.query(cluster, "SELECT pg_promote(false)")?;
    set_upstream(follower, Some(successor))?;
    follower_session.query(cluster, "SELECT pg_reload_conf()")?;
    Ok(())
}

fn stop_primary(cluster: &Cluster, event: Event, primary: usize) -> Result<()> {
    let member = &cluster.members[primary];
    match event {
        Event::Switchover => {
            // This shortens the shutdown checkpoint, which is part of the outage.
            Session::open(cluster, primary)?.query(cluster, "CHECKPOINT")?;
            signal(member.postmaster_pid()?, Signal::SIGINT)?;
            let lock_file = member.data_dir().join("postmaster.pid");
            poll("the fast shutdown", POLL_INTERVAL, || {
                Ok((!lock_file.exists()).then_some(()))
            })
        }
        Event::PostmasterKilled => {
            member.kill_postmaster()?;
            // Its backends could still acknowledge commits.
            member.host.begin_kill()
        }
        Event::HostLost => cluster.lose_host(primary),
        _ => anyhow::bail!("the floor cannot handle {event:?}"),
    }
}

/// Makes the `old` primary a standby of the `new` one.
pub fn rejoin(
    cluster: &Cluster,
    template: &Template,
    event: Event,
    old: usize,
    new: usize,
) -> Result<()> {
    let (member, primary) = (&cluster.members[old], &cluster.members[new]);
    if event != Event::Switchover {
        wait_until_gone(member)?;
        // pg_rewind reads the source's timeline from its control file.
        Session::open(cluster, new)?.query(cluster, "CHECKPOINT")?;
        let program = member.bin.join("pg_rewind");
        let mut rewind = member.host.command_as_postgres(&program);
        rewind.current_dir(member.volume());
        rewind.arg("-D").arg(member.data_dir()).arg(format!(
            "--source-server=host={} user=postgres dbname=postgres",
            primary.host.address
        ));
        Host::run(rewind).context("rewind the old primary")?;
    }
    set_upstream(member, Some(primary))?;
    template.start_standby(member, QUORUM)
}

/// Waits until a killed server has no processes, and its postmaster is not even a zombie.
fn wait_until_gone(member: &Member) -> Result<()> {
    member.host.kill_all()?;
    let lock_file = member.data_dir().join("postmaster.pid");
    let text = fs::read_to_string(lock_file).context("read postmaster.pid")?;
    let pid = text.lines().next().context("postmaster.pid is empty")?;
    let process = Path::new("/proc").join(pid);
    poll("the postmaster to be reaped", POLL_INTERVAL, || {
        Ok((!process.exists()).then_some(()))
    })
}

/// Writes the file in place, which keeps its owner and avoids the fsync of `ALTER SYSTEM`.
fn set_upstream(member: &Member, upstream: Option<&Member>) -> Result<()> {
    let text = match upstream {
        Some(upstream) => unmanaged::primary_conninfo(member, upstream),
        None => "primary_conninfo = ''\n".to_owned(),
    };
    let file = member.data_dir().join("postgresql.auto.conf");
    fs::write(&file, text).with_context(|| format!("write {}", file.display()))
}
