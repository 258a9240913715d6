//! The whole running cluster put back to an earlier moment with `clusterctl restore`, confirmed or taken back:
//! docs/guides/backup.md.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::host::Host;
use cluster_tests::{Cluster, PATIENCE, Wanted, wait_until};

/// A backup, its WAL and a new primary take their time on a busy machine.
const LONG: &str = "10min";

const COUNT: &str = "SELECT count(*) || ' ' || coalesce(max(number), 0) FROM kept";

/// Rows 1 to 100 in a backup, 101 to 200 behind it; the moment then; and a mistake.
fn make_a_mistake(cluster: &Cluster) -> Result<String> {
    let primary = cluster.wait_primary(PATIENCE)?;
    cluster.sql(primary, "CREATE TABLE kept (number int PRIMARY KEY)")?;
    cluster.sql(primary, "INSERT INTO kept SELECT generate_series(1, 100)")?;
    cluster.ctl(&["backup", "create"])?;
    cluster.sql(primary, "INSERT INTO kept SELECT generate_series(101, 200)")?;
    let now = "SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS.US+00')";
    let moment = cluster.sql(primary, now)?.into_iter().next();
    let moment = moment.context("a moment")?;
    cluster.sql(primary, "DELETE FROM kept WHERE number < 150")?;
    cluster.sql(primary, "INSERT INTO kept VALUES (1000)")?;
    cluster.wait_archived()?;
    Ok(moment)
}

fn wait_rows(cluster: &Cluster, rows: &str) -> Result<()> {
    for (place, member) in cluster.members.iter().enumerate() {
        let what = format!("{rows} on {}", member.name);
        wait_until(&what, PATIENCE, || match cluster.sql(place, COUNT) {
            Ok(found) if found == [rows] => Ok(()),
            other => Err(format!("{other:?}")),
        })?;
    }
    Ok(())
}

/// What lies beside the data directories and is no other kept copy.
fn kept_beside(cluster: &Cluster) -> Vec<String> {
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
    let said = Host::run(command)?;
    ensure!(said.starts_with("Every moment since"), "{said}");
    Ok(())
}

#[test]
fn a_cluster_that_is_put_back_has_what_was_then_and_goes_on() -> Result<()> {
    let mut cluster = Wanted::new("put-back").repository().start()?;
    let moment = make_a_mistake(&cluster)?;

    // Nothing is touched by a look, nor by a target that is nowhere.
    let plan = cluster.ctl(&["restore", "--to", &moment, "--dry-run"])?;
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
    ensure!(status.contains("never restored"), "{status}");
    ensure!(cluster.sql(cluster.wait_primary(PATIENCE)?, COUNT)? == ["52 1000"]);

    let reason = ["--reason", "a DELETE too many", "--timeout", LONG];
    let restore = ["restore", "--yes", "--to", &moment];
    let said = cluster.ctl(&[&restore[..], &reason].concat())?;
    println!("{said}");
    ensure!(said.contains("a DELETE too many"), "{said}");
    let primary = cluster.wait_healthy(PATIENCE * 2)?;
    wait_rows(&cluster, "200 200")?;
    let aside = kept_beside(&cluster);
    ensure!(aside.len() == 3, "{aside:?}");

    // It is a cluster like any other: writes, a backup, no hole in the archive.
    cluster.sql(primary, "INSERT INTO kept VALUES (201)")?;
    cluster.ctl(&["backup", "create"])?;
    cluster.wait_archived()?;
    audit(&cluster)?;
    cluster.ctl(&["restore", "confirm", "--yes"])?;
    wait_until("what was before to be removed", PATIENCE, || {
        let aside = kept_beside(&cluster);
        match aside.is_empty() {
            true => Ok(()),
            false => Err(format!("{aside:?}")),
        }
    })?;
    cluster.members[primary].kill_host()?;
    let next = cluster.wait_other_primary(primary, PATIENCE)?;
    cluster.sql(next, "INSERT INTO kept VALUES (202)")?;
    cluster.members[primary].start()?;
    cluster.wait_healthy(PATIENCE)?;
    wait_rows(&cluster, "202 202")?;
    cluster.wait_archived()?;
    audit(&cluster)?;

    let history = cluster.ctl(&["history"])?;
    println!("{history}");
    for event in ["restore-copied", "restore-turned", "restore-confirmed"] {
        ensure!(history.contains(event), "{event} is not in\n{history}");
    }
    cluster.finish()
}

#[test]
fn a_restore_is_taken_back_with_everything_that_was_there_before() -> Result<()> {
    let cluster = Wanted::new("taken-back").repository().start()?;
    let moment = make_a_mistake(&cluster)?;
    let restore = ["restore", "--yes", "--to", &moment, "--timeout", LONG];
    cluster.ctl(&restore)?;
    let primary = cluster.wait_primary(PATIENCE)?;
    cluster.sql(primary, "INSERT INTO kept VALUES (201)")?;
    cluster.wait_archived()?;

    println!("{}", cluster.ctl(&["restore", "undo", "--yes"])?);
    let primary = cluster.wait_healthy(PATIENCE * 2)?;
    wait_rows(&cluster, "52 1000")?;
    cluster.sql(primary, "INSERT INTO kept VALUES (1001)")?;
    wait_rows(&cluster, "53 1001")?;
    let aside = kept_beside(&cluster);
    ensure!(aside.is_empty(), "{aside:?}");
    cluster.wait_archived()?;
    audit(&cluster)?;
    let again = cluster.ctl(&["restore", "confirm", "--yes"]);
    ensure!(again.is_err(), "what was taken back was confirmed");

    // And once more: both generations before are in the archive, and neither is in the way.
    cluster.ctl(&restore)?;
    cluster.wait_healthy(PATIENCE * 2)?;
    wait_rows(&cluster, "200 200")?;
    cluster.finish()
}

#[test]
fn a_restore_goes_on_whichever_daemon_dies_in_it() -> Result<()> {
    let mut cluster = Wanted::new("put-back-killed").repository().start()?;
    let moment = make_a_mistake(&cluster)?;
    let restore = ["restore", "--yes", "--to", &moment, "--no-wait"];
    let said = cluster.ctl(&restore)?;
    println!("{said}");
    // Every daemon dies at another moment of it: while the copy is made, when it takes its place, and later.
    for place in 0..cluster.members.len() {
        std::thread::sleep(Duration::from_millis(2500));
        println!("{}", cluster.ctl(&["restore", "status"])?);
        cluster.members[place].kill_daemon()?;
        cluster.members[place].start()?;
    }
    wait_until(
        "the restored cluster to be open",
        PATIENCE * 4,
        || match cluster.ctl(&["restore", "status"]) {
            Ok(said) if said.contains(": open") => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    cluster.wait_healthy(PATIENCE * 2)?;
    wait_rows(&cluster, "200 200")?;
    cluster.finish()
}
