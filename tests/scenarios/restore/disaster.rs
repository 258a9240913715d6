//! Follows the runbooks docs/runbooks/mistaken-delete.md and docs/runbooks/lost-site.md.

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::{Cluster, ClusterBuilder, Runbook, WAIT_TIMEOUT, wait_until};

/// Runs a binary as the PostgreSQL user.
fn run(cluster: &Cluster, program: &std::path::Path, arguments: &[&str]) -> Result<String> {
    let mut command = cluster.clients.command_as_postgres(program);
    command.args(arguments);
    Host::run(command)
}

#[test]
fn cluster_is_rebuilt_from_repository_after_losing_all_hosts() -> Result<()> {
    let mut cluster = ClusterBuilder::new("lost-site").repository().start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE TABLE kept (number int PRIMARY KEY)")?;
    cluster.sql(primary, "INSERT INTO kept SELECT generate_series(1, 100)")?;
    cluster.ctl(&["backup", "create"])?;
    cluster.ctl(&[
        "settings",
        "set",
        "parameters.work_mem=17MB",
        "keep_at_least=5",
        "--yes",
    ])?;
    // Creates a second timeline, and rows that are in no backup.
    cluster.members[primary].kill_host()?;
    let primary = cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    cluster.sql(primary, "INSERT INTO kept SELECT generate_series(101, 200)")?;
    cluster.wait_archived()?;
    for member in &mut cluster.members {
        member.wipe_disk()?;
    }

    // Steps 1 and 2: list the backups and audit the archive.
    let old = cluster.repository();
    let old = old.to_str().context("a path")?;
    let mut book =
        Runbook::read("runbooks/lost-site.md")?.section("Restore from the repository")?;
    book.set("/srv/matriarch", old);
    let listed = book.run(
        &cluster,
        "clusterd-backup list --repository /srv/matriarch",
        &[],
    )?;
    ensure!(listed.contains("complete"), "{listed}");
    let audited = book.run(
        &cluster,
        "clusterd-backup audit --repository /srv/matriarch",
        &[],
    )?;
    ensure!(
        audited.starts_with("Point-in-time recovery is possible"),
        "{audited}"
    );

    // Steps 3 and 4 for a manual installation. `install::restore` runs `init`.
    let table = format!("{}\n[[members]]", book.block("[bootstrap.restore]")?);
    for member in 0..3 {
        cluster.edit_config(member, "[[members]]", &table)?;
        // The guard locks a data directory that exists when it starts.
        std::fs::create_dir(cluster.members[member].data_dir())?;
        chown_to_postgres(&cluster.members[member].data_dir())?;
    }
    cluster.start_all()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let count = "SELECT count(*) FROM kept";
    let rows = cluster.sql(primary, count)?;
    ensure!(rows == ["200"], "{rows:?}");
    cluster.sql(primary, "INSERT INTO kept VALUES (201)")?;
    for standby in [1, 2] {
        wait_until("the rows on a standby", WAIT_TIMEOUT, || {
            let rows = cluster.sql(standby, count);
            match rows {
                Ok(rows) if rows == ["201"] => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
    }

    assert_eq!(cluster.sql(primary, "SHOW work_mem")?, ["17MB"]);

    // Step 5: the old backup and the WAL of both clusters restore the latest row.
    cluster.wait_archived()?;
    book.run(&cluster, "clusterctl dr drill restore", &["--yes"])?;
    book.run(&cluster, "clusterctl dr status", &[])?;
    assert_eq!(cluster.restore("copy", &["--latest"])?.sql(count)?, ["201"]);
    book.run(
        &cluster,
        "clusterd-backup audit --repository /srv/matriarch",
        &[],
    )?;
    book.require_all_executed(&[
        "clusterctl init --restore /srv/matriarch --take-over --timeout 12h",
    ])?;
    cluster.finish()
}

/// Queries a sandbox that a member restores; it is removed when it stops.
fn check_sandbox(cluster: &Cluster, time: &str) -> Result<()> {
    let start = ["restore", "--sandbox", "--to", time, "--keep-for"];
    let output = cluster.ctl(&[&start[..], &["1h", "-o", "json"]].concat())?;
    let output = output.get(output.find('{').context("a document")?..);
    let made: serde_json::Value = serde_json::from_str(output.context("a document")?)?;
    let text = |key: &str| made[key].as_str().context("a text");
    let mut members = cluster.members.iter();
    let member = members.find(|it| Some(&*it.name) == made["member"].as_str());
    let member = member.context("a member")?;
    let ask = |sql: &str| {
        let mut psql = member.host.command_as_postgres(&member.bin.join("psql"));
        psql.args(["-XAtc", sql, text("dsn")?]);
        Host::run(psql)
    };
    let found = ask("SELECT count(*) FROM kept")?;
    ensure!(found.trim() == "100", "{found}");
    let written = ask("DELETE FROM kept");
    ensure!(written.is_err(), "{written:?}");
    let folder = text("folder")?;
    let mut stop = member.host.command_as_postgres(&member.bin.join("pg_ctl"));
    stop.args(["-D", folder, "stop"]);
    Host::run(stop)?;
    wait_until("the copy removed itself", WAIT_TIMEOUT, || {
        if std::path::Path::new(folder).exists() {
            Err(format!("{folder} is there"))
        } else {
            Ok(())
        }
    })
}

#[test]
fn deleted_rows_are_recovered_into_the_running_cluster() -> Result<()> {
    let cluster = ClusterBuilder::new("mistake").repository().start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(
        primary,
        "CREATE TABLE kept (number int PRIMARY KEY, note text)",
    )?;
    let rows = "INSERT INTO kept SELECT it, 'note ' || it FROM generate_series(1, 100) AS it";
    cluster.sql(primary, rows)?;
    cluster.ctl(&["backup", "create"])?;
    cluster.sql(primary, "UPDATE kept SET note = 'newer' WHERE number = 7")?;
    let now = "SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS.US+00')";
    let time = cluster.sql(primary, now)?.into_iter().next();
    let time = time.context("no timestamp")?;
    // The mistake, followed by a write that must survive.
    cluster.sql(primary, "DELETE FROM kept WHERE number < 50")?;
    cluster.sql(primary, "INSERT INTO kept VALUES (101, 'after')")?;
    cluster.wait_archived()?;
    check_sandbox(&cluster, &time)?;

    let repository = cluster.repository();
    let repository = repository.to_str().context("a path")?;
    let home = cluster.folder.join("restored");
    std::fs::create_dir(&home)?;
    chown_to_postgres(&home)?;
    let copy = home.join("copy");
    let into = copy.to_str().context("a path")?;
    let bin = cluster.members[0].bin.clone();
    let bin_dir = bin.to_str().context("a path")?;
    let program = cluster.backup_program();
    let arguments = ["--repository", repository, "--into", into, "--to", &time];
    let plan = [&["restore"], &arguments[..], &["--dry-run"]].concat();
    let output = run(&cluster, &program, &plan)?;
    ensure!(output.contains("Dry run"), "{output}");
    let start = ["--start", "--bin-dir", bin_dir];
    let restore = [&["restore"], &arguments[..], &start].concat();
    run(&cluster, &program, &restore)?;
    let dsn = format!("host={into} dbname=postgres");
    let file = home.join("kept.sql");
    let file = file.to_str().context("a path")?;
    let dump = ["--table=kept", "--data-only", "--inserts"];
    let dump = [&dump[..], &["--on-conflict-do-nothing", "-f", file, &dsn]].concat();
    run(&cluster, &bin.join("pg_dump"), &dump)?;
    let login = cluster.login();
    let target = format!(
        "host={} user={} password={} dbname={}",
        cluster.members[primary].host.address, login.user, login.password, login.database
    );
    let load = ["-X", "-1", "-v", "ON_ERROR_STOP=1", "-f", file, &target];
    run(&cluster, &bin.join("psql"), &load)?;
    run(&cluster, &bin.join("pg_ctl"), &["-D", into, "-w", "stop"])?;

    let seen = "SELECT min(number) || ' ' || max(number) || ' ' || count(*) FROM kept";
    let found = cluster.sql(primary, seen)?;
    ensure!(found == ["1 101 101"], "{found:?}");
    let notes = "SELECT note FROM kept WHERE number IN (7, 101) ORDER BY number";
    let found = cluster.sql(primary, notes)?;
    ensure!(found == ["newer", "after"], "{found:?}");
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}
