//! Multi-host connection strings with real libpq and the real JDBC driver.

mod client;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

use client::{Client, Jdbc, Libpq};

/// A `pre_promote` hook that creates `waiting`, and then waits while `hold` exists.
const HOLD_PROMOTION: &str = "touch \"$0/waiting\"; while test -e \"$0/hold\"; do sleep 0.05; done";
/// The address of the server that runs the statement.
const SERVER: &str = "host(inet_server_addr())";
/// Paces the writers, because each statement through libpq starts a process.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

type Clients = Vec<(&'static str, Box<dyn Client>)>;

#[test]
fn libpq_and_jdbc_skip_a_closed_member_and_lose_no_row_in_a_switchover() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let here = directory.path();
    chown_to_postgres(here)?;
    Jdbc::compile(here)?;
    let hook = format!(
        "\n[callbacks.pre_promote]\ncommand = [\"/bin/sh\", \"-c\", '{HOLD_PROMOTION}', \"{}\"]\n\
         time_limit = \"20s\"\n",
        here.display()
    );
    let cluster = ClusterBuilder::new("drivers").config(&hook).start()?;
    let closed = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let primary = strand_old_primary(&cluster, closed, here)?;

    let address = |member: usize| cluster.members[member].host.address.clone();
    let standby = 3 - closed - primary;
    let servers = [closed, standby, primary].map(address);
    let mut clients: Clients = Vec::new();
    for attribute in ["read-write", "primary"] {
        let libpq = Libpq::new(&cluster.clients, &servers, attribute);
        clients.push((attribute, Box::new(libpq)));
    }
    let jdbc = Jdbc::start(&cluster.clients, &servers, here)?;
    clients.push(("jdbc", Box::new(jdbc)));
    for (name, client) in &mut clients {
        let what = format!("client {name} reaches the primary");
        wait_until(&what, WAIT_TIMEOUT, || {
            match client.query(&format!("SELECT {SERVER}")) {
                Ok(server) if server == servers[2] => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
    }
    wait_until_refused(&cluster, closed)?;

    cluster.members[closed].heal()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    wait_until("the rejoined member admits clients", WAIT_TIMEOUT, || {
        let rows = cluster.sql(closed, "SELECT 1");
        rows.map_err(|error| format!("{error:#}"))
    })?;
    // The first host is promoted, and then drained.
    write_through_switchovers(&cluster, clients, &[closed, standby])?;
    cluster.finish()
}

/// Partitions the old primary off in the middle of a switchover, and returns the new one. The old
/// primary restarts as a standby and never learns whom to follow, so it admits no clients.
fn strand_old_primary(cluster: &Cluster, old: usize, hook_directory: &Path) -> Result<usize> {
    let (hold, waiting) = (hook_directory.join("hold"), hook_directory.join("waiting"));
    ensure!(!waiting.exists(), "a member was promoted already");
    fs::write(&hold, "")?;
    let old_pid = cluster.members[old].postmaster_pid()?;
    let mut switchover = cluster.ctl_command(&["switchover", "--yes"])?.spawn()?;
    let held = wait_until("the successor runs pre_promote", WAIT_TIMEOUT, || {
        let is_waiting = waiting.exists();
        is_waiting.then_some(()).ok_or_else(|| cluster.describe())
    });
    // It may be waiting for the member that is about to be partitioned off.
    switchover.kill()?;
    switchover.wait()?;
    held?;
    // A server that is down or starting would send clients on to the next host anyway.
    wait_until("the old primary has started again", WAIT_TIMEOUT, || {
        let member = &cluster.members[old];
        let pid = member.postmaster_pid();
        let file = fs::read_to_string(member.data_dir().join("postmaster.pid")).unwrap_or_default();
        match (pid, file.lines().nth(7).map(str::trim)) {
            (Ok(pid), Some("ready")) if pid != old_pid => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    // This also shows that it knows of the grant, which it cannot learn once it is partitioned off.
    wait_until_refused(cluster, old)?;
    cluster.isolate(old)?;
    fs::remove_file(hold)?;
    cluster.wait_other_primary(old, WAIT_TIMEOUT)
}

/// Waits until the member refuses TCP connections although its postmaster runs.
fn wait_until_refused(cluster: &Cluster, member: usize) -> Result<()> {
    wait_until(
        "the closed member refuses TCP",
        WAIT_TIMEOUT,
        || match cluster.sql(member, "SELECT 1") {
            Err(error) if format!("{error:#}").contains("Connection refused") => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    cluster.members[member].postmaster_pid().map(drop)
}

/// An acknowledged row.
struct Written {
    id: String,
    client: &'static str,
    server: String,
}

/// Switches over to each target while every client writes, and checks the acknowledged rows.
fn write_through_switchovers(cluster: &Cluster, clients: Clients, targets: &[usize]) -> Result<()> {
    let first = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(first, "CREATE TABLE driver_rows (id text PRIMARY KEY)")?;
    let names: Vec<&str> = clients.iter().map(|(name, _)| *name).collect();
    let (written, stop) = (Mutex::new(Vec::<Written>::new()), AtomicBool::new(false));
    let wait_for_writes = |member: usize| {
        let address = &cluster.members[member].host.address;
        let from = written.lock().unwrap_or_else(PoisonError::into_inner).len();
        wait_until("every client writes to the primary", WAIT_TIMEOUT, || {
            let rows = written.lock().unwrap_or_else(PoisonError::into_inner);
            let has_written = |name: &str| {
                let mut recent = rows.iter().skip(from);
                recent.any(|row: &Written| row.client == name && row.server == *address)
            };
            match names.iter().find(|name| !has_written(name)) {
                Some(name) => Err(format!("nothing from {name} on {address}")),
                None => Ok(()),
            }
        })
    };
    let switch_over = || -> Result<()> {
        wait_for_writes(first)?;
        for &target in targets {
            let name = cluster.members[target].name.as_str();
            cluster.ctl(&["switchover", "--to", name, "--yes"])?;
            ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == target);
            wait_for_writes(target)?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        for (name, mut client) in clients {
            let (written, stop) = (&written, &stop);
            scope.spawn(move || write_until_stopped(name, client.as_mut(), written, stop));
        }
        let result = switch_over();
        stop.store(true, Ordering::Relaxed);
        result
    })?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let stored = cluster.sql(primary, "SELECT id FROM driver_rows")?;
    let stored: BTreeSet<String> = stored.into_iter().collect();
    let rows = written.lock().unwrap_or_else(PoisonError::into_inner);
    let acknowledged = rows.iter().map(|row| &row.id);
    let lost: Vec<_> = acknowledged.filter(|id| !stored.contains(*id)).collect();
    ensure!(lost.is_empty(), "acknowledged rows are missing: {lost:?}");
    Ok(())
}

/// Inserts numbered rows, and retries each one until it is acknowledged.
fn write_until_stopped(
    name: &'static str,
    client: &mut dyn Client,
    written: &Mutex<Vec<Written>>,
    stop: &AtomicBool,
) {
    let mut number = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        let id = format!("{name}-{number}");
        // An attempt that failed may have committed.
        let insert = format!(
            "INSERT INTO driver_rows VALUES ('{id}') \
             ON CONFLICT (id) DO UPDATE SET id = excluded.id RETURNING {SERVER}"
        );
        match client.query(&insert) {
            Ok(server) => {
                let row = Written {
                    id,
                    client: name,
                    server,
                };
                written
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(row);
                number += 1;
            }
            Err(error) => println!("{id}: {error:#}"),
        }
        thread::sleep(WRITE_INTERVAL);
    }
}
