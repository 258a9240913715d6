//! A major version upgrade and its rollback, following docs/runbooks/major-upgrade.md.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::Member;
use cluster_tests::programs::postgres_bin;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

/// A member's binary and data directories.
struct Paths {
    bin: PathBuf,
    data: PathBuf,
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

/// Runs one runbook command on a member's host as user postgres.
fn run(cluster: &Cluster, member: usize, program: &Path, words: &[&str]) -> Result<String> {
    let mut command = cluster.members[member].host.command_as_postgres(program);
    command
        .args(words)
        .current_dir(cluster.members[member].volume());
    Host::run(command)
}

/// Does what `systemctl stop clusterd clusterd-guard` does, on each member in turn.
fn leave(cluster: &mut Cluster, members: &[usize]) -> Result<()> {
    for member in members {
        let own = cluster.members[*member].grpc();
        cluster.ctl(&["--endpoints", &own, "local", "leave", "--yes"])?;
        cluster.members[*member].kill_host()?;
    }
    Ok(())
}

/// Renames every member's data directory and discards its cluster state.
fn save_previous_data(cluster: &Cluster, major: &str) -> Result<()> {
    for member in &cluster.members {
        let data = member.data_dir();
        std::fs::rename(&data, data.with_extension(major)).context("set the data aside")?;
        let (done, output) = member.run_daemon(&["--forget-cluster", "--yes"])?;
        ensure!(done, "{output}");
    }
    Ok(())
}

/// The state directory that the first `--forget-cluster` moved away.
fn forgotten(member: &Member) -> Result<PathBuf> {
    let mut found: Vec<PathBuf> = std::fs::read_dir(&member.folder)?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| text(path).contains("state.forgotten-"))
        .collect();
    found.sort();
    found.into_iter().next().context("nothing was forgotten")
}

fn start_with(cluster: &mut Cluster, old: &Path, new: &Path) -> Result<()> {
    for member in 0..3 {
        cluster.edit_config(member, &text(old), &text(new))?;
    }
    cluster.start_all()
}

fn count(cluster: &Cluster, member: usize) -> Result<Vec<String>> {
    cluster.sql(member, "SELECT count(*), sum(i) FROM t")
}

#[test]
fn major_upgrade_and_rollback_succeed() -> Result<()> {
    let mut cluster = ClusterBuilder::new("major-upgrade").repository().start()?;
    let primary = cluster.wait_healthy(WAIT_TIMEOUT)?;
    cluster.sql(
        primary,
        "CREATE TABLE t AS SELECT i, repeat('x', 100) AS filler FROM generate_series(1, 50000) i",
    )?;
    cluster.ctl(&["settings", "set", "parameters.work_mem=7MB"])?;
    let before = count(&cluster, primary)?;
    let settings = cluster.ctl(&["settings", "show", "-o", "tsv"])?;
    let old = Paths {
        bin: postgres_bin(None)?,
        data: cluster.members[primary].data_dir(),
    };
    let new = Paths {
        bin: postgres_bin(Some(17))?,
        data: old.data.with_file_name("upgraded"),
    };

    let (done, output) = cluster.members[primary].run_daemon(&["--forget-cluster", "--yes"])?;
    ensure!(!done && output.contains("clusterd is running"), "{output}");

    // Prevent a failover, so that the primary shuts down with all its data.
    let standbys: Vec<usize> = (0..3).filter(|member| *member != primary).collect();
    for standby in &standbys {
        let name = cluster.members[*standby].name.clone();
        let never = ["--member", &name, "nofailover=true", "--yes"];
        cluster.ctl(&[&["settings", "set"], &never[..]].concat())?;
    }
    leave(&mut cluster, &[&[primary], &standbys[..]].concat())?;
    let output = cluster.members[primary].run_daemon(&["--forget-cluster", "--dry-run"])?;
    ensure!(output.0 && cluster.members[primary].state_dir().exists());
    let control = old.bin.join("pg_controldata");
    let control = run(&cluster, primary, &control, &[&text(&old.data)])?;
    ensure!(control.contains("shut down\n"), "{control}");
    ensure!(
        !old.data.join("postmaster.pid").exists(),
        "the postmaster was killed"
    );
    let segment = control.lines().find(|line| line.contains("WAL segment"));
    let segment = segment.and_then(|line| line.split_whitespace().last());
    let segment: u32 = segment.context("the size of a segment")?.parse()?;

    let signal = old.data.join("standby.signal");
    let kept = old.data.join("standby.signal.kept");
    std::fs::rename(&signal, &kept).context("it is no standby while it is upgraded")?;
    let initdb = [
        "-D",
        &text(&new.data),
        "-U",
        "postgres",
        "--data-checksums",
        "--encoding=UTF8",
        "--locale=C",
        &format!("--wal-segsize={}", segment >> 20),
    ];
    run(&cluster, primary, &new.bin.join("initdb"), &initdb)?;
    let upgrade = [
        "-b",
        &text(&old.bin),
        "-B",
        &text(&new.bin),
        "-d",
        &text(&old.data),
        "-D",
        &text(&new.data),
        "-U",
        "postgres",
    ];
    run(&cluster, primary, &new.bin.join("pg_upgrade"), &upgrade)?;
    std::fs::rename(&kept, &signal)?;

    save_previous_data(&cluster, "15")?;
    std::fs::rename(&new.data, &old.data)?;
    start_with(&mut cluster, &old.bin, &new.bin)?;
    ensure!(cluster.wait_healthy(2 * WAIT_TIMEOUT)? == primary);
    let version = cluster.sql(primary, "SHOW server_version_num")?;
    ensure!(version[0].starts_with("17"), "{version:?}");
    for standby in &standbys {
        wait_until("the rows", WAIT_TIMEOUT, || {
            match count(&cluster, *standby) {
                Ok(found) if found == before => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
    }
    let file = cluster.folder.join("settings.tsv");
    std::fs::write(&file, settings)?;
    cluster.ctl(&["settings", "apply", &text(&file)])?;
    ensure!(cluster.sql(primary, "SHOW work_mem")? == ["7MB"]);
    let backup = cluster.ctl(&["backup", "create", "--yes"])?;
    println!("{backup}");

    // Roll back, which is possible until something is written that must be kept.
    leave(&mut cluster, &[&standbys[..], &[primary]].concat())?;
    save_previous_data(&cluster, "17")?;
    for member in &cluster.members {
        let data = member.data_dir();
        std::fs::rename(data.with_extension("15"), &data)?;
        std::fs::rename(forgotten(member)?, member.state_dir())?;
    }
    start_with(&mut cluster, &new.bin, &old.bin)?;
    ensure!(cluster.wait_primary(2 * WAIT_TIMEOUT)? == primary);
    let version = cluster.sql(primary, "SHOW server_version_num")?;
    ensure!(version[0].starts_with("15"), "{version:?}");
    ensure!(count(&cluster, primary)? == before);
    // Remove the `nofailover` tags.
    cluster.ctl(&["settings", "apply", &text(&file), "--yes"])?;
    cluster.wait_healthy(2 * WAIT_TIMEOUT)?;
    cluster.ctl(&["switchover", "--yes"])?;
    ensure!(standbys.contains(&cluster.wait_other_primary(primary, WAIT_TIMEOUT)?));
    cluster.finish()
}
