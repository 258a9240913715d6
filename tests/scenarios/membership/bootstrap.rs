//! Bootstrap and restart of a cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::signal;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, holds_for, wait_until};
use nix::sys::signal::Signal;

#[test]
fn members_start_in_any_order_and_form_one_cluster() -> Result<()> {
    let mut cluster = ClusterBuilder::new("any-order").make()?;
    for late in [2, 0] {
        cluster.members[late].start()?;
        wait_until("the daemon answers", WAIT_TIMEOUT, || {
            cluster
                .get(late, "/liveness")
                .map(drop)
                .map_err(|error| format!("{error:#}"))
        })?;
    }
    holds_for(
        "no primary while a listed member is missing",
        Duration::from_secs(2),
        || match cluster.primaries()[..] {
            [] => Ok(()),
            ref some => Err(format!("{some:?}")),
        },
    )?;
    cluster.members[1].start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let identifier = "SELECT system_identifier FROM pg_control_system()";
    let wanted = cluster.sql(primary, identifier)?;
    for member in 0..3 {
        ensure!(
            cluster.sql(member, identifier)? == wanted,
            "a member has another database"
        );
    }
    cluster.finish()
}

fn second_start_keeps_cluster_and_data(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE TABLE kept AS SELECT 42 AS answer")?;
    let identifier = "SELECT system_identifier FROM pg_control_system()";
    let before = cluster.sql(primary, identifier)?;
    wait_until("all members have the table", WAIT_TIMEOUT, || {
        let found = |member| cluster.sql(member, "SELECT answer FROM kept").is_ok();
        if (0..3).all(found) {
            Ok(())
        } else {
            Err("not yet".to_owned())
        }
    })?;
    for member in &mut cluster.members {
        member.kill_host()?;
    }
    cluster.start_all()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    ensure!(
        cluster.sql(primary, identifier)? == before,
        "another database"
    );
    ensure!(
        cluster.sql(primary, "SELECT answer FROM kept")? == ["42"],
        "the row is gone"
    );
    Ok(())
}
step!(second_start_keeps_cluster_and_data);

/// As with `exec` into a container: the session leader is outside the namespace, so the session ID
/// is 0.
#[test]
fn member_in_its_own_pid_namespace_joins() -> Result<()> {
    let mut cluster = ClusterBuilder::new("process-namespace").make()?;
    let words = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"];
    for member in &mut cluster.members {
        member.wrapper = words.map(str::to_owned).to_vec();
    }
    cluster.start_all()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    // The daemon is PID 1 there, so it inherits orphans and must reap them.
    let outside = cluster.members[2].daemon_pid()?;
    let children = fs::read_to_string(format!("/proc/{outside}/task/{outside}/children"))?;
    let first = children.trim().to_owned();
    let entered = std::process::Command::new("nsenter")
        .arg(format!("--target={first}"))
        .args(["--pid", "--", "sh", "-c", "sleep 1 & exec true"])
        .status()?;
    ensure!(entered.success(), "{entered}");
    let orphans = || {
        let words = ["-o", "stat=,comm=", "--ppid", &first];
        let seen = std::process::Command::new("ps").args(words).output();
        let seen = seen.map_err(|error| error.to_string())?;
        let seen = String::from_utf8_lossy(&seen.stdout).into_owned();
        Ok::<_, String>(seen.lines().filter(|line| line.contains("sleep")).count())
    };
    for wanted in [1, 0] {
        wait_until("children of process 1", WAIT_TIMEOUT, || match orphans()? {
            found if found == wanted => Ok(()),
            found => Err(format!("{found}, not {wanted}")),
        })?;
    }

    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    stop_containers(&mut cluster, &[primary])?;
    let history = cluster.ctl(&["history", "-o", "json"])?;
    ensure!(history.contains("switchover"), "{history}");
    cluster.members[primary].start()?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? != primary);
    stop_containers(&mut cluster, &[0, 1, 2])?;
    cluster.start_all()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}

/// Sends SIGTERM to PID 1 of these members at once, and checks that their servers shut down.
fn stop_containers(cluster: &mut Cluster, members: &[usize]) -> Result<()> {
    for &index in members {
        let outside = cluster.members[index].daemon_pid()?;
        let first = fs::read_to_string(format!("/proc/{outside}/task/{outside}/children"))?;
        signal(first.trim().parse()?, Signal::SIGTERM)?;
    }
    for &index in members {
        let member = &mut cluster.members[index];
        ensure!(member.wait_for_exit(WAIT_TIMEOUT)? == 0);
        let mut tool = std::process::Command::new(member.bin.join("pg_controldata"));
        tool.env("LC_ALL", "C").arg(member.data_dir());
        let control = Host::run(tool)?;
        ensure!(control.contains(" shut down"), "{}: {control}", member.name);
    }
    Ok(())
}

/// Inserts a row through the given connection, then waits while the file `hold` exists.
const FIRST_PROGRAM: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit 1
psql -X -q "$1" -c "INSERT INTO first VALUES ('program')" || exit 1
while [ -e hold ]; do sleep 0.05; done
"#;

#[test]
fn clients_are_admitted_only_after_bootstrap_sql_and_hook() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let path = |name: &str| dir.path().join(name);
    fs::write(path("hold"), "")?;
    fs::write(
        path("first.sql"),
        "CREATE TABLE IF NOT EXISTS first (by text);\n",
    )?;
    fs::write(path("program"), FIRST_PROGRAM)?;
    for name in [dir.path().to_owned(), path("program")] {
        fs::set_permissions(name, fs::Permissions::from_mode(0o755))?;
    }
    let here = dir.path().display();
    let config = format!(
        "\n[bootstrap]\npost_sql = [\"{here}/first.sql\"]\npost_command = [\"{here}/program\"]\n"
    );
    let mut cluster = ClusterBuilder::new("first-steps").config(&config).make()?;
    cluster.start_all()?;
    let at = |member: usize, sql: &str| {
        let member = &cluster.members[member];
        let psql = member.host.command_as_postgres(&member.bin.join("psql"));
        let socket = member.state_dir().join("socket").display().to_string();
        let words = ["-X", "-A", "-t", "-h", &socket, "-d", "postgres", "-c", sql];
        let mut psql = psql;
        let output = psql.args(words).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok::<_, anyhow::Error>(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    // Queries through the local socket, because TCP clients are not admitted yet.
    let has_row = |member| at(member, "SELECT count(*) FROM first").is_ok_and(|rows| rows != "0");
    let mut first = None;
    wait_until(
        "every member has the row of post_command",
        2 * WAIT_TIMEOUT,
        || {
            first = (0..3)
                .find(|member| at(*member, "SELECT pg_is_in_recovery()").is_ok_and(|it| it == "f"));
            if first.is_some() && (0..3).all(has_row) {
                Ok(())
            } else {
                Err(format!("primary {first:?}"))
            }
        },
    )?;
    let first = first.context("a primary")?;
    // Until the sync quorum is verified, no standby can be promoted.
    wait_until("both standbys are synchronous", WAIT_TIMEOUT, || {
        let status = cluster.ctl(&["status", "-o", "json"]);
        let status = status.map_err(|error| format!("{error:#}"))?;
        let status: serde_json::Value =
            serde_json::from_str(&status).map_err(|error| error.to_string())?;
        match status["rules"].as_array().map(Vec::as_slice) {
            Some([only]) if only["members"].as_array().is_some_and(|it| it.len() == 2) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    ensure!(
        cluster.sql(first, "SELECT 1").is_err() && cluster.primaries().is_empty(),
        "clients were admitted before post_command ended"
    );
    // A standby knows this only from the primary's reports.
    let standby = cluster.members[(first + 1) % 3].grpc();
    let waited = cluster.ctl(&["--endpoints", &standby, "wait", "--open", "--timeout", "1s"]);
    ensure!(
        waited.is_err_and(|error| format!("{error:#}").contains("a primary that accepts writes")),
        "a primary that admits no client counts as open"
    );
    cluster.members[first].kill_host()?;
    holds_for(
        "the next primary does not admit clients either",
        Duration::from_secs(4),
        || match (0..3).find(|member| cluster.sql(*member, "CREATE TABLE too_soon ()").is_ok()) {
            None => Ok(()),
            Some(member) => Err(format!("{member} takes writes")),
        },
    )?;
    fs::remove_file(path("hold"))?;
    let second = cluster.wait_other_primary(first, WAIT_TIMEOUT)?;
    let rows = cluster.sql(second, "SELECT count(*) FROM first")?;
    ensure!(
        rows == ["2"],
        "the program ran once for each primary: {rows:?}"
    );
    cluster.members[first].start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["switchover", "--yes"])?;
    let third = cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    let rows = cluster.sql(third, "SELECT count(*) FROM first")?;
    ensure!(rows == ["2"], "it ran again: {rows:?}");
    cluster.finish()
}

/// A clone command with Patroni's calling convention. The first call fails.
const OWN_CLONE: &str = r#"#!/bin/sh
echo "$@" >> HERE/called
test "$(wc -l < HERE/called)" -gt 1 || { echo "no snapshot yet" >&2; exit 3; }
for word in "$@"; do
    case $word in
        --datadir=*) place=${word#--datadir=} ;;
        --connstring=*) source=${word#--connstring=} ;;
    esac
done
exec BIN/pg_basebackup --pgdata="$place" --dbname="$source" --checkpoint=fast --no-password
"#;

#[test]
fn custom_clone_command_is_used_and_falls_back_to_a_server() -> Result<()> {
    let mut cluster = ClusterBuilder::new("own-clone").make()?;
    let dir = tempfile::tempdir()?;
    let here = dir.path();
    let program = here.join("clone");
    let bin = cluster.members[0].bin.display().to_string();
    let text = OWN_CLONE.replace("HERE", &here.display().to_string());
    fs::write(&program, text.replace("BIN", &bin))?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    // The PostgreSQL user writes here.
    fs::set_permissions(here, fs::Permissions::from_mode(0o777))?;
    let lines = format!(
        "[postgres]\nclone_methods = [\"command\", \"basebackup\"]\nclone_command = [\"{}\", \"--fast\"]\n",
        program.display()
    );
    let file = cluster.members[2].config_file();
    let text = fs::read_to_string(&file)?.replace("[postgres]\n", &lines);
    fs::write(file, text)?;
    cluster.start_all()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    ensure!(primary != 2, "m3 bootstrapped the cluster");
    let called = || fs::read_to_string(here.join("called"));
    ensure!(called()?.lines().count() == 1, "{}", called()?);
    cluster.sql(primary, "CREATE TABLE t AS SELECT 42 AS answer")?;
    cluster.ctl(&["reinit", "m3", "--yes"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let last = called()?.lines().last().unwrap_or_default().to_owned();
    for word in [
        "--fast --scope=",
        " --role=replica ",
        " --datadir=/",
        " --connstring=host=",
    ] {
        ensure!(last.contains(word), "{word}: {last}");
    }
    ensure!(called()?.lines().count() == 2, "{}", called()?);
    ensure!(cluster.sql(2, "SELECT answer FROM t")? == ["42"]);
    cluster.finish()
}
