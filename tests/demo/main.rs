//! `cargo xtask demo`: runs three members with real PostgreSQL on loopback addresses.
//!
//! Shows the cluster until Ctrl-C. With `--kill-primary`, it instead causes one failover, prints
//! the outage that an external writer measured, and exits. It cleans up in both cases.

mod screen;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Parser;
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::config::{PASSWORD, TOKEN};
use cluster_tests::programs;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

/// First of the members' addresses, `127.0.0.11`.
const FIRST_ADDRESS: u8 = 11;

/// Run a three-member cluster on this machine.
#[derive(Parser)]
#[command(name = "cargo xtask demo")]
struct Arguments {
    /// Kill the primary once, print the write outage, and exit.
    #[arg(long)]
    kill_primary: bool,
    /// Add a backup repository.
    #[arg(long)]
    backup: bool,
    /// Use this timing preset: `fast`, `lan` or `wan`.
    #[arg(long, default_value = "lan")]
    preset: String,
    /// Use this PostgreSQL major version instead of the distribution's.
    #[arg(long)]
    major: Option<u32>,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let mut builder = ClusterBuilder::new("demo")
        .preset(&arguments.preset)
        .on_loopback(FIRST_ADDRESS);
    builder.major = arguments.major;
    builder.has_repository = arguments.backup;
    println!(
        "Starting three members with PostgreSQL, preset {} …",
        arguments.preset
    );
    let started = Instant::now();
    let mut cluster = builder.start().context("the cluster did not start")?;
    println!(
        "One primary and two streaming standbys after {:.1} s.\n",
        seconds(started.elapsed())
    );
    explain(&cluster);
    if arguments.backup {
        explain_backups(&cluster)?;
    }
    if arguments.kill_primary {
        kill_primary(&mut cluster)?
    } else {
        screen::show_until_interrupted(&mut cluster)?
    }
    cluster.expect_error("");
    cluster.finish()
}

/// Prints how to connect to the cluster and inspect it.
fn explain(cluster: &Cluster) {
    let hosts: Vec<&str> = cluster
        .members
        .iter()
        .map(|m| m.host.address.as_str())
        .collect();
    println!("Connect to the current primary:");
    println!(
        "  psql 'host={} port=5432 user=postgres password={PASSWORD} dbname=postgres \
         target_session_attrs=read-write'\n",
        hosts.join(",")
    );
    println!(
        "Show the members (ask any of them): curl http://{}:8008/cluster",
        hosts[0]
    );
    println!("Logs and data: {}\n", cluster.folder.display());
}

/// Prints the commands for a backup and a point-in-time restore.
fn explain_backups(cluster: &Cluster) -> Result<()> {
    let clusterctl = programs::binary_path("clusterctl")?;
    println!("Take a backup:");
    println!(
        "  CLUSTERCTL_TOKEN={TOKEN} {} --endpoints {} backup create\n",
        clusterctl.display(),
        cluster.members[0].grpc()
    );
    println!("Restore a copy to a point in time (the last minute may not be archived yet):");
    println!(
        "  {} {} restore --repository {} --into /tmp/matriarch-copy --start --bin-dir {} \
         --to \"$(date -u '+%F %T+00')\"\n",
        screen::as_postgres(),
        cluster.backup_program().display(),
        cluster.repository().display(),
        cluster.members[0].bin.display()
    );
    Ok(())
}

fn kill_primary(cluster: &mut Cluster) -> Result<()> {
    let writers = cluster.start_writers(4)?;
    wait_until("the writers to warm up", WAIT_TIMEOUT, || {
        match writers.count() {
            rows if rows > 200 => Ok(()),
            rows => Err(format!("{rows} rows")),
        }
    })?;
    let old = cluster.wait_primary(WAIT_TIMEOUT)?;
    println!(
        "4 writers are running. Killing every process of {} …",
        cluster.members[old].name
    );
    let killed_at = clock();
    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    wait_until("writes to resume", WAIT_TIMEOUT, || {
        let settled = clock()
            .saturating_sub(Duration::from_millis(300))
            .max(killed_at);
        writers
            .newest_after(settled)
            .map(drop)
            .ok_or_else(|| cluster.describe())
    })?;
    println!("{} is primary.", cluster.members[new].name);
    std::thread::sleep(Duration::from_millis(500));
    let until = clock();
    println!("Restarting {} …", cluster.members[old].name);
    let back = Instant::now();
    cluster.members[old].start()?;
    cluster.wait_healthy(WAIT_TIMEOUT)?;
    println!(
        "It rejoined as a streaming standby after {:.1} s.\n",
        seconds(back.elapsed())
    );
    let history = writers.stop();
    let missing = cluster.missing(new, &history)?.len();
    let (overlap, _) = history.overlap();
    println!("Rows acknowledged:              {}", history.rows.len());
    println!(
        "Write outage:                   {:.2} s",
        seconds(history.outage(killed_at, until))
    );
    println!("Acknowledged rows missing:      {missing} (mode sync)");
    println!("Two primaries acknowledged for: {} ms", overlap.as_millis());
    Ok(())
}

fn seconds(time: Duration) -> f64 {
    time.as_secs_f64()
}
