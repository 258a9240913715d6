//! In-place restore of a running cluster with `clusterctl restore`, then confirmed or undone, as in
//! docs/guides/backup.md.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

/// Restoring a backup, replaying WAL and promoting are slow on a busy machine.
const LONG: &str = "10min";

const COUNT: &str = "SELECT count(*) || ' ' || coalesce(max(number), 0) FROM kept";

/// Writes rows 1 to 100 before a backup and 101 to 200 after it, then deletes some. Returns the
/// time before the deletion.
fn make_a_mistake(cluster: &Cluster) -> Result<String> {
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE TABLE kept (number int PRIMARY KEY)")?;
    cluster.sql(primary, "INSERT INTO kept SELECT generate_series(1, 100)")?;
    cluster.ctl(&["backup", "create"])?;
    cluster.sql(primary, "INSERT INTO kept SELECT generate_series(101, 200)")?;
    let now = "SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS.US+00')";
    let time = cluster.sql(primary, now)?.into_iter().next();
    let time = time.context("no timestamp")?;
    cluster.sql(primary, "DELETE FROM kept WHERE number < 150")?;
    cluster.sql(primary, "INSERT INTO kept VALUES (1000)")?;
    cluster.wait_archived()?;
    Ok(time)
}

fn wait_rows(cluster: &Cluster, rows: &str) -> Result<()> {
    for (index, member) in cluster.members.iter().enumerate() {
        let what = format!("{rows} on {}", member.name);
        wait_until(&what, WAIT_TIMEOUT, || match cluster.sql(index, COUNT) {
            Ok(found) if found == [rows] => Ok(()),
            other => Err(format!("{other:?}")),
        })?;
    }
    Ok(())
}

/// The directories that a restore has left next to the data directories.
fn restore_leftovers(cluster: &Cluster) -> Vec<String> {
    let all = cluster.members.iter().flat_map(|member| {
        let beside = member.data_dir().parent().map(std::fs::read_dir);
        let names = beside.and_then(Result::ok).into_iter().flatten().flatten();
        let name = member.name.clone();
        names.map(move |it| format!("{name}: {}", it.file_name().to_string_lossy()))
    });
    let is_ours = |name: &String| {
        let words = [".aside", ".restored", ".doomed"];
        words.iter().any(|word| name.ends_with(word))
    };
    all.filter(is_ours).collect()
}

fn audit(cluster: &Cluster) -> Result<()> {
    let repository = cluster.repository();
    let mut command = cluster
        .clients
        .command_as_postgres(&cluster.backup_program());
    command.args(["audit", "--repository"]).arg(repository);
    let output = Host::run(command)?;
    ensure!(
        output.starts_with("Point-in-time recovery is possible"),
        "{output}"
    );
    Ok(())
}

fn in_place_restore_reaches_the_target_and_resumes_service(cluster: &mut Cluster) -> Result<()> {
    let time = make_a_mistake(cluster)?;

    // Neither a dry run nor an unreachable target changes anything.
    let plan = cluster.ctl(&["restore", "--to", &time, "--dry-run"])?;
    println!("{plan}");
    ensure!(plan.contains("Nothing was changed"), "{plan}");
    for nowhere in [
        ["--to", "2001-01-01 00:00:00+00"],
        ["--name", "never_made"],
        ["--lsn", "FF/0"],
    ] {
        let refused = cluster.ctl(&[&["restore", "--yes"], &nowhere[..]].concat());
        let refused = refused.err().context("it was accepted")?;
        println!("{nowhere:?}: {refused:#}");
    }
    let status = cluster.ctl(&["restore", "status"])?;
    ensure!(status.contains("has never been restored"), "{status}");
    ensure!(cluster.sql(cluster.wait_primary(WAIT_TIMEOUT)?, COUNT)? == ["52 1000"]);

    let reason = ["--reason", "a DELETE too many", "--timeout", LONG];
    let restore = ["restore", "--yes", "--to", &time];
    let output = cluster.ctl(&[&restore[..], &reason].concat())?;
    println!("{output}");
    ensure!(output.contains("a DELETE too many"), "{output}");
    let primary = cluster.wait_replicating(WAIT_TIMEOUT * 2)?;
    wait_rows(cluster, "200 200")?;
    let moved = restore_leftovers(cluster);
    ensure!(moved.len() == 3, "{moved:?}");

    // The restored cluster works normally: writes, a backup, and no gap in the archive.
    cluster.sql(primary, "INSERT INTO kept VALUES (201)")?;
    cluster.ctl(&["backup", "create"])?;
    cluster.wait_archived()?;
    audit(cluster)?;
    cluster.ctl(&["restore", "confirm", "--yes"])?;
    wait_until(
        "the pre-restore data directories are removed",
        WAIT_TIMEOUT,
        || {
            let moved = restore_leftovers(cluster);
            if moved.is_empty() {
                Ok(())
            } else {
                Err(format!("{moved:?}"))
            }
        },
    )?;
    cluster.members[primary].kill_host()?;
    let next = cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    cluster.sql(next, "INSERT INTO kept VALUES (202)")?;
    cluster.members[primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    wait_rows(cluster, "202 202")?;
    cluster.wait_archived()?;
    audit(cluster)?;

    let history = cluster.ctl(&["history", "--verbose"])?;
    println!("{history}");
    for event in ["restore-copied", "restore-turned", "restore-confirmed"] {
        ensure!(history.contains(event), "{event} is not in\n{history}");
    }
    Ok(())
}
step!(in_place_restore_reaches_the_target_and_resumes_service);

#[test]
fn reverting_a_restore_recovers_all_previous_data() -> Result<()> {
    let cluster = ClusterBuilder::new("taken-back").repository().start()?;
    let time = make_a_mistake(&cluster)?;
    let restore = ["restore", "--yes", "--to", &time, "--timeout", LONG];
    cluster.ctl(&restore)?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(primary, "INSERT INTO kept VALUES (201)")?;
    cluster.wait_archived()?;

    println!("{}", cluster.ctl(&["restore", "undo", "--yes"])?);
    let primary = cluster.wait_replicating(WAIT_TIMEOUT * 2)?;
    wait_rows(&cluster, "52 1000")?;
    cluster.sql(primary, "INSERT INTO kept VALUES (1001)")?;
    wait_rows(&cluster, "53 1001")?;
    let moved = restore_leftovers(&cluster);
    ensure!(moved.is_empty(), "{moved:?}");
    cluster.wait_archived()?;
    audit(&cluster)?;
    let again = cluster.ctl(&["restore", "confirm", "--yes"]);
    ensure!(again.is_err(), "an undone restore was confirmed");

    // Restore again: both earlier histories are in the archive, and neither interferes.
    cluster.ctl(&restore)?;
    cluster.wait_replicating(WAIT_TIMEOUT * 2)?;
    wait_rows(&cluster, "200 200")?;
    cluster.finish()
}

#[test]
fn restore_continues_after_any_daemon_crash() -> Result<()> {
    let mut cluster = ClusterBuilder::new("put-back-killed")
        .repository()
        .start()?;
    let time = make_a_mistake(&cluster)?;
    let restore = ["restore", "--yes", "--to", &time, "--no-wait"];
    let output = cluster.ctl(&restore)?;
    println!("{output}");
    // Each daemon dies in a different phase: during the copy, during the swap, and later.
    for index in 0..cluster.members.len() {
        std::thread::sleep(Duration::from_millis(2500));
        println!("{}", cluster.ctl(&["restore", "status"])?);
        cluster.members[index].kill_daemon()?;
        cluster.members[index].start()?;
    }
    wait_until(
        "the restored cluster to be open",
        WAIT_TIMEOUT * 4,
        || match cluster.ctl(&["restore", "status"]) {
            Ok(output) if output.contains("awaiting confirmation") => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    cluster.wait_replicating(WAIT_TIMEOUT * 2)?;
    wait_rows(&cluster, "200 200")?;
    cluster.finish()
}
