//! `cargo xtask bench upgrade`: the write outage of `clusterctl upgrade`, beside a bare stop,
//! `pg_upgrade --link` and start of one server with the same data.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::Member;
use cluster_tests::measure::benchmarks;
use cluster_tests::programs::postgres_bin;
use cluster_tests::{Cluster, ClusterBuilder, wait_until};

const FROM: u32 = 17;
const TO: u32 = 18;
/// The megabytes that one unit of pgbench's scale takes.
const SCALE_MEGABYTES: u32 = 15;
/// Long enough to load or clone the largest database.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// Measure the write outage of a major upgrade.
#[derive(Debug, Parser)]
#[command(override_usage = "cargo xtask bench upgrade [OPTIONS]")]
pub struct Arguments {
    /// Measure databases of these sizes, in megabytes. The disk must hold five copies.
    #[arg(long, value_delimiter = ',', default_value = "512,5120")]
    size: Vec<u32>,
    /// Repeat each size this many times.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
}

/// Prints one table row for each round.
pub fn run(arguments: &Arguments) -> Result<()> {
    println!("| Size | Matriarch, 3 members | One bare server | Ratio |\n|---|---|---|---|");
    for size in &arguments.size {
        for _ in 0..arguments.rounds {
            let mut cluster = ClusterBuilder::new("bench-upgrade").major(FROM).start()?;
            let ours = managed(&cluster, *size)?.as_secs_f64();
            cluster.members.iter_mut().try_for_each(Member::kill_host)?;
            let bare = bare(&cluster)?.as_secs_f64();
            println!(
                "| {size} MB | {ours:.1} s | {bare:.1} s | {:.2} |",
                ours / bare
            );
            cluster.remove()?;
        }
    }
    println!("\n{}", benchmarks::machine("three members", Some(TO)));
    Ok(())
}

/// The longest time without a commit while the cluster is upgraded.
fn managed(cluster: &Cluster, megabytes: u32) -> Result<Duration> {
    let primary = &cluster.members[cluster.wait_replicating(TIMEOUT)?];
    let mut load = cluster.clients.command(&primary.bin.join("pgbench"));
    let scale = megabytes.div_ceil(SCALE_MEGABYTES).to_string();
    load.env("PGPASSWORD", cluster_tests::cluster::config::PASSWORD);
    load.args(["-i", "-q", "-I", "dtGvp", "-s", &scale, "-U", "postgres"]);
    load.args(["-h", &primary.host.address, "postgres"]);
    Host::run(load)?;
    let index = cluster.wait_replicating(TIMEOUT)?;
    let lagging =
        "SELECT count(*) FROM pg_stat_replication WHERE pg_current_wal_lsn() - replay_lsn > 1e6";
    wait_until(
        "the standbys have replayed the load",
        TIMEOUT,
        || match cluster.sql(index, lagging) {
            Ok(found) if found == ["0"] => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    // The load is not part of the measurement, and neither are its dirty pages.
    (0..cluster.members.len()).try_for_each(|it| cluster.sql(it, "CHECKPOINT").map(drop))?;
    Host::run(std::process::Command::new("sync"))?;
    let writers = cluster.start_writers(4)?;
    let commit_after = |since| {
        wait_until("a commit", TIMEOUT, || {
            writers.newest_after(since).ok_or("none".to_owned())
        })
    };
    commit_after(clock())?;
    let began = clock();
    cluster.ctl(&["upgrade", "--to", &TO.to_string(), "--yes"])?;
    commit_after(clock())?;
    let (ended, history) = (clock(), writers.stop());
    let lost = cluster.missing(cluster.wait_primary(TIMEOUT)?, &history)?;
    ensure!(lost.is_empty(), "acknowledged rows are lost: {lost:?}");
    Ok(history.outage(began, ended))
}

/// The time from the stop to the end of the start, on the keeper's old data and without clients.
fn bare(cluster: &Cluster) -> Result<Duration> {
    let kept = |member: &Member| member.data_dir().with_extension("aside");
    let is_keeper = |member: &&Member| kept(member).join("global/pg_control").exists();
    let member = cluster
        .members
        .iter()
        .find(is_keeper)
        .context("no member kept the old data")?;
    let (old, new) = (kept(member), member.data_dir().with_extension("bare"));
    let (old_bin, new_bin) = (postgres_bin(Some(FROM))?, postgres_bin(Some(TO))?);
    let run = |bin: &Path, line: String| {
        let (program, arguments) = line.split_once(' ').context("no arguments")?;
        let mut command = member.host.command_as_postgres(&bin.join(program));
        command
            .args(arguments.split(' '))
            .current_dir(member.volume());
        command.env("PGHOST", member.volume());
        Host::run(command)
    };
    let control = |bin: &Path, data: &Path, verb: &str| {
        let (data, socket) = (data.display(), member.volume());
        let options = format!("-o -k{} -l {data}.log", socket.display());
        run(bin, format!("pg_ctl {verb} -D {data} {options}"))
    };
    fs::remove_file(old.join("standby.signal"))?;
    control(&old_bin, &old, "start")?;
    let show = |name: &str| run(&old_bin, format!("psql -XAtc SHOW/**/{name} postgres"));
    let segment = show("wal_segment_size")?
        .trim()
        .trim_end_matches("MB")
        .to_owned();
    run(
        &new_bin,
        format!("initdb -D {} --wal-segsize={segment}", new.display()),
    )?;
    Host::run(std::process::Command::new("sync"))?;
    let jobs = std::thread::available_parallelism()?;
    let (from, to) = (old.display(), new.display());
    let began = Instant::now();
    control(&old_bin, &old, "stop")?;
    run(
        &new_bin,
        format!(
            "pg_upgrade --link -j {jobs} -b {} -d {from} -D {to}",
            old_bin.display()
        ),
    )?;
    control(&new_bin, &new, "start")?;
    let outage = began.elapsed();
    control(&new_bin, &new, "stop")?;
    Ok(outage)
}
