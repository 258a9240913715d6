//! Checks that load alone causes no failover: busy loops at normal priority and pgbench compete
//! with the members for every core.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::config::PASSWORD;
use cluster_tests::cluster::host::{Host, log_file};
use cluster_tests::{Cluster, WAIT_TIMEOUT};

use super::Arguments;

/// Twice the number of cores of the reference machine.
const BUSY_LOOPS: usize = 4;

/// Runs the load for `time` and returns a summary line.
pub fn measure(arguments: &Arguments, time: Duration) -> Result<String> {
    let mut cluster = arguments.builder("bench-calm").start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let writers = cluster.start_writers(2)?;
    let from = clock();
    let mut load = start_load(&cluster, primary, time)?;
    std::thread::sleep(time);
    let to = clock();
    for child in &mut load {
        // It may have exited already; otherwise it is killed with the cluster.
        let _ = child.kill();
        let _ = child.wait();
    }
    let history = writers.stop();
    let failovers = history.timelines().len().saturating_sub(1);
    let line = format!(
        "{} minutes with {BUSY_LOOPS} busy loops and `pgbench -c 8`: {failovers} failovers, {} rows \
         acknowledged, longest time without one {} ms.",
        time.as_secs() / 60,
        history.rows.len(),
        history.outage(from, to).as_millis()
    );
    cluster.expect_error("");
    cluster.remove()?;
    Ok(line)
}

/// Initializes the pgbench tables.
pub fn fill(cluster: &Cluster, primary: usize) -> Result<()> {
    let filled = Host::run(command(cluster, primary, &["-i", "-q", "-s", "5"]));
    filled.map(drop).context("prepare pgbench")
}

/// Starts `pgbench -c 8`, connected directly to the primary.
pub fn pgbench(cluster: &Cluster, primary: usize, time: Duration) -> Result<Child> {
    let seconds = time.as_secs().to_string();
    let log = log_file(&cluster.folder.join("pgbench.log"))?;
    let mut work = command(cluster, primary, &["-c", "8", "-T", &seconds]);
    work.stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    work.spawn().context("start pgbench")
}

fn command(cluster: &Cluster, primary: usize, arguments: &[&str]) -> Command {
    let member = &cluster.members[primary];
    let mut command = cluster.clients.command(&member.bin.join("pgbench"));
    command
        .env("PGPASSWORD", PASSWORD)
        .args(["-h", &member.host.address, "-U", "postgres"]);
    command.args(arguments).arg("postgres");
    command
}

fn start_load(cluster: &Cluster, primary: usize, time: Duration) -> Result<Vec<Child>> {
    fill(cluster, primary)?;
    let mut load = vec![pgbench(cluster, primary, time)?];
    for _ in 0..BUSY_LOOPS {
        let mut busy = cluster.clients.command(Path::new("sh"));
        busy.args(["-c", "while :; do :; done"])
            .stdin(Stdio::null());
        load.push(busy.spawn().context("start a busy loop")?);
    }
    Ok(load)
}
