//! Backups, WAL archiving and point-in-time recovery across failovers.

use std::borrow::BorrowMut;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, orphans, wait_until};
use serde_json::Value;

/// A cluster with a repository and a test table.
struct Fixture<C = Cluster> {
    cluster: C,
    restored: u32,
}

impl Fixture {
    fn new(name: &str) -> Result<Fixture> {
        Fixture::of(ClusterBuilder::new(name).repository())
    }

    fn of(wanted: ClusterBuilder) -> Result<Fixture> {
        Fixture::on(wanted.start()?)
    }
}

impl<C: BorrowMut<Cluster>> Fixture<C> {
    fn on(cluster: C) -> Result<Self> {
        let fixture = Fixture {
            cluster,
            restored: 0,
        };
        fixture.run("CREATE TABLE kept (number int PRIMARY KEY)")?;
        Ok(fixture)
    }

    fn cluster(&self) -> &Cluster {
        self.cluster.borrow()
    }

    fn run(&self, sql: &str) -> Result<Vec<String>> {
        let primary = self.cluster().wait_primary(WAIT_TIMEOUT)?;
        self.cluster().sql(primary, sql)
    }

    fn one(&self, sql: &str) -> Result<String> {
        self.run(sql)?.into_iter().next().context("one row")
    }

    /// Inserts rows `from..=to`. Returns the LSN and the time after the insert.
    fn fill(&self, from: u32, to: u32) -> Result<(String, String)> {
        self.run(&format!(
            "INSERT INTO kept SELECT generate_series({from}, {to})"
        ))?;
        let lsn = self.one("SELECT pg_current_wal_insert_lsn()::text")?;
        let at =
            self.one("SELECT to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS.US+00')")?;
        Ok((lsn, at))
    }

    /// A metric of the primary.
    fn metric(&self, name: &str) -> Result<Option<f64>> {
        let primary = self.cluster().wait_primary(WAIT_TIMEOUT)?;
        let text = self.cluster().get(primary, "/metrics")?.body;
        let line = text.lines().find(|line| line.starts_with(name));
        let value = line.and_then(|line| line.rsplit(' ').next());
        Ok(value.map(str::parse).transpose()?)
    }

    fn kill_primary(&mut self) -> Result<()> {
        let old = self.cluster().wait_primary(WAIT_TIMEOUT)?;
        self.cluster.borrow_mut().members[old].kill_host()?;
        self.cluster().wait_other_primary(old, WAIT_TIMEOUT)?;
        self.cluster.borrow_mut().members[old].start()?;
        self.cluster().wait_replicating(WAIT_TIMEOUT)?;
        Ok(())
    }

    fn wait_everything(&self, primary: usize, standby: usize) -> Result<()> {
        let count = "SELECT count(*) || ' ' || sum(number) FROM kept";
        wait_until("the standby has all rows", WAIT_TIMEOUT, || {
            let all = [primary, standby].map(|member| self.cluster().sql(member, count));
            let [of_primary, own] = all.map(|result| result.map_err(|error| format!("{error:#}")));
            match (of_primary?, own?) {
                (of_primary, own) if own == of_primary => Ok(()),
                (of_primary, own) => Err(format!("{own:?}, not {of_primary:?}")),
            }
        })
    }

    /// The parent directory of restored copies, owned by the PostgreSQL user.
    fn restore_root(&self) -> Result<PathBuf> {
        let home = self.cluster().folder.join("restored");
        if !home.exists() {
            std::fs::create_dir(&home)?;
            chown_to_postgres(&home)?;
        }
        Ok(home)
    }

    /// A `clusterd-backup` subcommand for this repository.
    fn tool(&self, verb: &str, arguments: &[&str]) -> Command {
        let clients = &self.cluster().clients;
        let mut command = clients.command_as_postgres(&self.cluster().backup_program());
        command
            .arg(verb)
            .args(self.cluster().repository_arguments());
        command.args(arguments);
        command
    }

    /// A verification of the newest backup.
    fn verify(&self, arguments: &[&str]) -> Result<Command> {
        let mut command = self.tool("verify", arguments);
        command.arg("--scratch").arg(self.restore_root()?);
        command.arg("--bin-dir").arg(&self.cluster().members[0].bin);
        Ok(command)
    }

    /// Runs a standalone restore and returns its minimum, maximum and row count.
    fn restore(&mut self, target: &[&str]) -> Result<Vec<String>> {
        self.restored += 1;
        let copy = self.cluster().restore(&self.restored.to_string(), target)?;
        let found =
            copy.sql("SELECT min(number) || ' ' || max(number) || ' ' || count(*) FROM kept")?;
        copy.remove()?;
        Ok(found)
    }
}

/// Backup, inserts, failover, inserts, DELETE: every point in between can be restored.
fn pitr_undoes_an_accidental_delete_across_a_failover(cluster: &mut Cluster) -> Result<()> {
    undo_a_mistaken_delete(cluster)
}
step!(pitr_undoes_an_accidental_delete_across_a_failover);

/// The same with pgBackRest instead of the built-in repository.
#[test]
fn pgbackrest_pitr_undoes_an_accidental_delete() -> Result<()> {
    let mut cluster = ClusterBuilder::new("pgbackrest").pgbackrest().start()?;
    undo_a_mistaken_delete(&mut cluster)?;
    cluster.finish()
}

/// The remaining commands on a stanza: incremental backup, verification, gap audit, expiry and
/// in-place restore.
#[test]
fn pgbackrest_stanza_is_verified_audited_and_restored_in_place() -> Result<()> {
    let fixture = Fixture::of(ClusterBuilder::new("stanza").pgbackrest())?;
    fixture
        .cluster
        .ctl(&["settings", "set", "incrementals=3"])?;
    fixture.fill(1, 100)?;
    for kind in ["(full)", "(since 20"] {
        let output = fixture.cluster.ctl(&["backup", "create"])?;
        ensure!(output.contains(kind), "{output}");
    }
    let (lsn, _) = fixture.fill(101, 200)?;
    fixture.run("DELETE FROM kept")?;
    fixture.cluster.wait_archived()?;
    let output = Host::run(fixture.verify(&["--level", "start", "--lsn", &lsn])?)?;
    ensure!(output.contains("SUCCESSFUL"), "{output}");
    let output = Host::run(fixture.tool("audit", &[]))?;
    ensure!(
        output.contains("Point-in-time recovery is possible"),
        "{output}"
    );
    let restore = ["restore", "--lsn", &lsn, "--reason", "a mistake", "--yes"];
    fixture.cluster.ctl(&restore)?;
    fixture.cluster.wait_replicating(WAIT_TIMEOUT)?;
    let found = fixture.one("SELECT count(*) FROM kept")?;
    ensure!(found == "200", "{found}");
    fixture.cluster.ctl(&["restore", "confirm", "--yes"])?;
    let output = Host::run(fixture.tool("prune", &["--keep-window", "1d", "--yes"]))?;
    ensure!(output.contains("Deleted by pgBackRest"), "{output}");
    let damaged = fixture.tool("verify", &["--level", "files"]);
    corrupt_largest_file(&fixture.cluster.repository().join("backup"))?;
    let output = format!("{:#}", Host::run(damaged).expect_err("a file is damaged"));
    ensure!(output.contains("checksum invalid"), "{output}");
    fixture.cluster.finish()
}

/// Flips one byte in the largest file.
fn corrupt_largest_file(folder: &Path) -> Result<()> {
    let mut folders = vec![folder.to_owned()];
    let mut largest = (0, PathBuf::new());
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let entry = entry?;
            match entry.metadata()? {
                metadata if metadata.is_dir() => folders.push(entry.path()),
                metadata if metadata.is_file() => {
                    largest = largest.max((metadata.len(), entry.path()))
                }
                _ => {}
            }
        }
    }
    let (length, path) = largest;
    let mut content = std::fs::read(&path)?;
    let middle = usize::try_from(length / 2)?;
    content[middle] = !content[middle];
    Ok(std::fs::write(path, content)?)
}

fn undo_a_mistaken_delete(cluster: &mut Cluster) -> Result<()> {
    let mut fixture = Fixture::on(cluster)?;
    fixture.fill(1, 100)?;
    let output = fixture.cluster.ctl(&["backup", "create"])?;
    ensure!(output.contains(" completed ("), "{output}");
    let listed = fixture.cluster.ctl(&["backup", "list", "-o", "json"])?;
    let listed: Vec<Value> = serde_json::from_str(&listed)?;
    let complete = listed
        .last()
        .and_then(|backup| backup["ended_unix_ms"].as_u64());
    let complete = UNIX_EPOCH + Duration::from_millis(complete.context("a backup")?);
    // pgBackRest reports times in whole seconds.
    wait_until(
        "the backup is complete by any clock",
        WAIT_TIMEOUT,
        || match complete.elapsed() {
            Ok(_) => Ok(()),
            Err(ahead) => Err(ahead.to_string()),
        },
    )?;
    let (first_lsn, first_moment) = fixture.fill(101, 200)?;
    fixture.kill_primary()?;
    let (second_lsn, second_moment) = fixture.fill(201, 300)?;
    fixture.run("DELETE FROM kept")?;
    fixture.fill(1000, 1000)?;
    fixture.cluster.wait_archived()?;
    for (target, wanted) in [
        (["--lsn", &first_lsn], "1 200 200"),
        (["--to", &first_moment], "1 200 200"),
        (["--lsn", &second_lsn], "1 300 300"),
        (["--to", &second_moment], "1 300 300"),
    ] {
        let found = fixture.restore(&target)?;
        ensure!(found == [wanted], "{target:?}: {found:?}");
    }
    let found = fixture.restore(&["--latest"])?;
    ensure!(found == ["1000 1000 1"], "{found:?}");
    let asked = fixture.restore(&["--to", "2020-01-01 00:00:00+00"]);
    let refused = format!("{:#}", asked.expect_err("long before the backup"));
    ensure!(refused.contains("first recoverable"), "{refused}");
    Ok(())
}

/// The primary dies with unarchived segments. Its successor archives them, so there is no WAL gap.
#[test]
fn new_primary_archives_segments_the_failed_one_missed() -> Result<()> {
    let mut fixture = Fixture::new("hole")?;
    fixture.cluster.ctl(&["backup", "create"])?;
    let old = fixture.cluster.wait_primary(WAIT_TIMEOUT)?;
    // Archiving fails from here on.
    let moved = fixture.cluster.folder.join("aside");
    let program = fixture.cluster.backup_program();
    std::fs::rename(&program, &moved)?;
    for from in [1, 101, 201] {
        fixture.fill(from, from + 99)?;
        fixture.run("SELECT pg_switch_wal()")?;
    }
    let waiting = fixture.cluster.members[old]
        .data_dir()
        .join("pg_wal/archive_status");
    let is_waiting = std::fs::read_dir(waiting)?
        .flatten()
        .any(|entry| entry.file_name().to_string_lossy().ends_with(".ready"));
    ensure!(is_waiting, "inconclusive: everything was already archived");
    fixture.cluster.members[old].kill_host()?;
    std::fs::rename(&moved, &program)?;
    fixture.cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    let (lsn, _) = fixture.fill(301, 400)?;
    fixture.cluster.wait_archived()?;
    let found = fixture.restore(&["--lsn", &lsn])?;
    ensure!(found == ["1 400 400"], "{found:?}");
    fixture.cluster.members[old].start()?;
    fixture.cluster.wait_replicating(WAIT_TIMEOUT)?;
    fixture.cluster.finish()
}

#[test]
fn a_new_primary_measures_its_rpo_without_waiting_for_archive_timeout() -> Result<()> {
    let mut fixture = Fixture::new("early-rpo")?;
    let settings = ["settings", "set", "rpo=2h", "parameters.archive_timeout=1h"];
    fixture.cluster.ctl(&settings)?;
    fixture.cluster.ctl(&["backup", "create"])?;
    fixture.kill_primary()?;
    fixture.cluster.wait_healthy()?;
    fixture.cluster.ctl(&["dr", "drill", "restore", "--yes"])?;
    fixture.cluster.finish()
}

/// Recovery does not read the `.partial` file that ends a timeline, and each promotion restarts
/// `archive_timeout`.
#[test]
fn commits_before_a_promotion_are_archived_without_waiting_for_archive_timeout() -> Result<()> {
    let fixture = Fixture::new("early-segment")?;
    let cluster = &fixture.cluster;
    cluster.ctl(&["settings", "set", "parameters.archive_timeout=1h"])?;
    cluster.ctl(&["backup", "create"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    fixture.fill(1, 100)?;
    cluster.ctl(&["switchover", "--yes"])?;
    let timeline = fixture.one("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)")?;
    let archived = format!(
        "SELECT 1 FROM pg_stat_archiver WHERE last_archived_wal ~ '^{timeline}[0-9A-F]{{16}}$'"
    );
    wait_until("a segment of the new timeline", WAIT_TIMEOUT, || {
        fixture.one(&archived).map_err(|error| format!("{error:#}"))
    })?;
    let copy = cluster.restore("copy", &["--latest"])?;
    assert_eq!(copy.sql("SELECT count(*) FROM kept")?, ["100"]);
    drop(copy);
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    fixture.cluster.finish()
}

/// PostgreSQL creates the first segment of a timeline before its history file.
#[test]
fn segment_left_by_an_interrupted_promotion_is_not_archived() -> Result<()> {
    let mut fixture = Fixture::new("orphan")?;
    let current = fixture.one("SELECT pg_walfile_name(pg_current_wal_insert_lsn())")?;
    let orphan = format!("00000063{}", &current[8..]);
    let primary = fixture.cluster.wait_primary(WAIT_TIMEOUT)?;
    fixture.cluster.wait_replayed(primary, WAIT_TIMEOUT)?;
    for offset in [1, 2] {
        let members = &fixture.cluster.members;
        let wal = members[(primary + offset) % members.len()]
            .data_dir()
            .join("pg_wal");
        std::fs::copy(wal.join(&current), wal.join(&orphan))?;
        cluster_tests::cluster::member::chown_to_postgres(&wal.join(&orphan))?;
    }
    fixture.kill_primary()?;
    let count = format!("SELECT count(*)::text FROM pg_ls_waldir() WHERE name = '{orphan}'");
    ensure!(fixture.one(&count)? == "1");
    crate::hosts::eventually("a checkpoint removes the segment", || {
        fixture.run("SELECT pg_logical_emit_message(false, '', ''), pg_switch_wal() FROM generate_series(1, 10)")?;
        fixture.run("CHECKPOINT")?;
        ensure!(fixture.one(&count)? == "0");
        Ok(())
    })?;
    let mut find = Command::new("find");
    find.arg(fixture.cluster.repository());
    let listed = Host::run(find)?;
    ensure!(
        listed.contains(&current[8..]) && !listed.contains(&orphan),
        "{listed}"
    );
    fixture.cluster.finish_with(&["no-backup"])
}

/// A successor must be able to archive a backlog larger than `wal_keep_size`.
#[test]
fn standby_retains_wal_until_the_primary_has_archived_it() -> Result<()> {
    let fixture = Fixture::new("backlog")?;
    let primary = fixture.cluster.wait_primary(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % fixture.cluster.members.len();
    // A new standby retains WAL from the time when it creates its slots for the other members.
    wait_until("the standby's slots", WAIT_TIMEOUT, || {
        let slots = "SELECT count(restart_lsn) FROM pg_replication_slots";
        match fixture.cluster.sql(standby, slots) {
            Ok(count) if count == ["2"] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    let moved = fixture.cluster.folder.join("aside");
    let program = fixture.cluster.backup_program();
    std::fs::rename(&program, &moved)?;
    fixture.fill(1, 1)?;
    let first = fixture.one("SELECT pg_walfile_name(pg_current_wal_insert_lsn())")?;
    let first = fixture.cluster.members[standby]
        .data_dir()
        .join("pg_wal")
        .join(first);
    let checkpoint = || {
        fixture.run("CHECKPOINT")?;
        fixture.cluster.sql(standby, "CHECKPOINT")
    };
    for row in 2..=100 {
        fixture.fill(row, row)?;
        fixture.run("SELECT pg_switch_wal()")?;
        checkpoint()?;
    }
    ensure!(first.exists(), "the standby removed unarchived WAL");
    std::fs::rename(&moved, &program)?;
    fixture.cluster.wait_archived()?;
    wait_until("the standby removes archived WAL", WAIT_TIMEOUT, || {
        checkpoint().map_err(|error| error.to_string())?;
        (!first.exists())
            .then_some(())
            .ok_or_else(|| format!("{} exists", first.display()))
    })?;
    fixture.cluster.finish_with(&["no-backup"])
}

/// The repository is unavailable when a daemon starts. The cluster keeps running and archives once
/// it is back.
#[test]
fn unavailable_repository_stops_neither_daemon_nor_commits() -> Result<()> {
    let mut fixture = Fixture::new("away")?;
    fixture.fill(1, 100)?;
    let repository = fixture.cluster.repository();
    let moved = fixture.cluster.folder.join("aside");
    // The PostgreSQL user has no permission to recreate it.
    std::fs::rename(&repository, &moved)?;
    let primary = fixture.cluster.wait_primary(WAIT_TIMEOUT)?;
    fixture.cluster.members[primary].kill_daemon()?;
    fixture.cluster.members[primary].start()?;
    fixture.cluster.wait_replicating(WAIT_TIMEOUT)?;
    fixture.fill(101, 200)?;
    fixture.run("SELECT pg_switch_wal()")?;
    let refused = fixture.cluster.ctl(&["backup", "create"]);
    let message = format!("{:#}", refused.expect_err("the repository is unavailable"));
    ensure!(
        message.contains("invalid repository") || message.contains("could not"),
        "{message}"
    );
    wait_until(
        "PostgreSQL sees that it cannot archive",
        WAIT_TIMEOUT,
        || {
            let failed = fixture.one("SELECT failed_count::text FROM pg_stat_archiver");
            match failed.map_err(|error| error.to_string())?.as_str() {
                "0" => Err("no failure".to_owned()),
                _ => Ok(()),
            }
        },
    )?;
    wait_until("status reports the failure", WAIT_TIMEOUT, || {
        let status = fixture
            .cluster
            .status()
            .map_err(|error| error.to_string())?;
        if status.contains("FAILING for") {
            Ok(())
        } else {
            Err(status)
        }
    })?;
    std::fs::rename(&moved, &repository)?;
    fixture.cluster.wait_archived()?;
    wait_until(
        "status reports that archiving resumed",
        WAIT_TIMEOUT,
        || {
            // Segments archived before this daemon's first poll do not count as a success.
            fixture
                .run("SELECT pg_switch_wal()")
                .map_err(|error| error.to_string())?;
            let status = fixture
                .cluster
                .status()
                .map_err(|error| error.to_string())?;
            if status.contains("ago) are archived") && !status.contains("FAILING for") {
                Ok(())
            } else {
                Err(status)
            }
        },
    )?;
    fixture.cluster.ctl(&["backup", "create"])?;
    let found = fixture.restore(&["--latest"])?;
    ensure!(found == ["1 200 200"], "{found:?}");
    fixture.cluster.finish()
}

/// Follows docs/guides/backup.md on a running cluster: edit the config file, restart the daemon,
/// reload.
#[test]
fn archiving_is_switched_on_while_the_cluster_runs() -> Result<()> {
    let mut cluster = ClusterBuilder::new("switched-on").repository().make()?;
    let files: Vec<_> = cluster.members.iter().map(|it| it.config_file()).collect();
    let mut whole = Vec::new();
    for file in &files {
        let text = std::fs::read_to_string(file)?;
        let (before, _) = text.split_once("\n[backup]").context("the table")?;
        write_private(file, before)?;
        whole.push(text);
    }
    cluster.start_all()?;
    let mut fixture = Fixture {
        cluster,
        restored: 0,
    };
    fixture.cluster.wait_replicating(WAIT_TIMEOUT)?;
    fixture.run("CREATE TABLE kept (number int PRIMARY KEY)")?;
    let refused = fixture.cluster.ctl(&["backup", "create"]);
    let message = format!("{:#}", refused.expect_err("there is no repository"));
    ensure!(message.contains("[backup]"), "{message}");
    for (index, text) in whole.iter().enumerate() {
        write_private(&files[index], text)?;
        fixture.cluster.members[index].kill_daemon()?;
        fixture.cluster.members[index].start()?;
        fixture.cluster.wait_replicating(WAIT_TIMEOUT)?;
        let name = fixture.cluster.members[index].name.clone();
        fixture.cluster.ctl(&["reload", &name, "--yes"])?;
    }
    fixture.cluster.ctl(&["backup", "create"])?;
    fixture.fill(1, 100)?;
    let filled = fixture.one("SELECT extract(epoch FROM clock_timestamp())::text")?;
    let filled: f64 = filled.parse()?;
    wait_until("the metric covers the rows", WAIT_TIMEOUT, || {
        fixture
            .run("SELECT pg_switch_wal()")
            .map_err(|error| error.to_string())?;
        let seen = fixture.metric("clusterd_archive_last_recoverable_time");
        match seen.map_err(|error| error.to_string())? {
            Some(until) if until >= filled => Ok(()),
            seen => Err(format!("{seen:?}, not {filled}")),
        }
    })?;
    let found = fixture.restore(&["--latest"])?;
    ensure!(found == ["1 100 100"], "{found:?}");
    fixture.cluster.finish()
}

/// Verification of an intact, a damaged and a pruned repository.
#[test]
fn backup_is_verified_and_pruning_keeps_it_restorable() -> Result<()> {
    let mut fixture = Fixture::new("proven")?;
    let copies = |fixture: &Fixture| -> Result<usize> {
        Ok(std::fs::read_dir(fixture.restore_root()?)?.count())
    };
    fixture.fill(1, 100)?;
    fixture.cluster.ctl(&["backup", "create"])?;
    fixture.fill(101, 200)?;
    fixture.run("SELECT pg_switch_wal()")?;
    fixture.cluster.ctl(&["backup", "create"])?;
    fixture.kill_primary()?;
    let (lsn, time) = fixture.fill(201, 300)?;
    fixture.cluster.wait_archived()?;
    fixture.fill(301, 400)?;
    fixture.cluster.wait_archived()?;
    for (target, wanted) in [
        (&["--latest", "--keep-result"][..], "RPO"),
        (&["--lsn", &lsn], "RTO"),
        (&["--to", &time], "RTO"),
    ] {
        let output = Host::run(fixture.verify(target)?)?;
        println!("{output}");
        for words in [
            "SUCCESSFUL",
            "pg_verifybackup: each",
            "pg_amcheck: every",
            wanted,
        ] {
            ensure!(output.contains(words), "{words}: {output}");
        }
    }
    let kept = Host::run(fixture.tool("verifications", &[]))?;
    ensure!(kept.contains("SUCCESSFUL"), "{kept}");
    let late = Host::run(fixture.verify(&["--timeout", "1ms"])?);
    let late = format!("{:#}", late.expect_err("the timeout is too short"));
    ensure!(late.contains("TIMED_OUT"), "{late}");
    // On SIGTERM, a verification reports the interruption and cleans up.
    let mut running = fixture.verify(&[])?;
    let running = orphans::spawn(running.stdout(std::process::Stdio::piped()))?;
    wait_until(
        "a copy in the scratch directory",
        WAIT_TIMEOUT,
        || match copies(&fixture).map_err(|error| error.to_string())? {
            0 => Err("none".to_owned()),
            _ => Ok(()),
        },
    )?;
    let mut kill = Command::new("kill");
    kill.args(["-TERM", &running.id().to_string()]);
    Host::run(kill)?;
    let ended = running.wait_with_output()?;
    let output = String::from_utf8_lossy(&ended.stdout).into_owned();
    ensure!(
        output.contains("the verification was terminated") && !ended.status.success(),
        "{output}"
    );
    ensure!(copies(&fixture)? == 0, "a copy was left");

    let policy = ["--keep-window", "0s", "--keep-at-least", "1"];
    let planned = Host::run(fixture.tool("prune", &policy))?;
    ensure!(
        planned.contains("Dry run: nothing was changed"),
        "{planned}"
    );
    let pruned = Host::run(fixture.tool("prune", &[&policy[..], &["--yes"]].concat()))?;
    println!("{pruned}");
    ensure!(
        pruned.contains("  delete  ") && pruned.contains("Deleted"),
        "{pruned}"
    );
    let left = Host::run(fixture.tool("list", &[]))?;
    ensure!(left.lines().count() == 1, "{left}");
    let output = Host::run(fixture.verify(&[])?)?;
    ensure!(output.contains("SUCCESSFUL"), "{output}");
    let found = fixture.restore(&["--lsn", &lsn])?;
    ensure!(found == ["1 300 300"], "{found:?}");

    let archived = fixture.cluster.archived();
    let mut segments = archived.iter().rev().filter(|name| name.len() == 24);
    let middle = segments.nth(1).context("the last but one")?;
    let mut find = Command::new("find");
    find.arg(fixture.cluster.repository());
    find.args(["-type", "d", "-name", middle]);
    let folder = Host::run(find)?;
    std::fs::remove_dir_all(folder.trim())?;
    let failed = Host::run(fixture.verify(&["--keep-result"])?);
    let failed = format!("{:#}", failed.expect_err("there is a WAL gap"));
    println!("{failed}");
    for words in ["FAILED", "gap in the WAL archive", middle, "not run"] {
        ensure!(failed.contains(words), "{words}: {failed}");
    }
    fixture.cluster.finish_with(&["wal-gap"])
}

/// The archiver of a server without a grant, such as one promoted by hand, calls the daemon like
/// any other. Its WAL must not end up in the repository next to the cluster's.
#[test]
fn a_server_without_an_epoch_archives_nothing() -> Result<()> {
    let cluster = ClusterBuilder::new("no-epoch").repository().start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = &cluster.members[(primary + 1) % 3];
    let wal = std::fs::read_dir(standby.data_dir().join("pg_wal"))?;
    let mut names = wal.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let segment = names.find(|name| name.len() == 24);
    let segment = segment.context("a segment")?;
    let mut push = standby.host.command_as_postgres(&cluster.backup_program());
    push.args(["push", "--socket"]);
    push.arg(standby.state_dir().join("postgres/archive.sock"));
    push.arg(&segment);
    let output = format!("{:?}", Host::run(push));
    ensure!(
        output.contains("not the current primary"),
        "archived without an epoch: {output}"
    );
    cluster.finish_with(&["no-backup"])
}

/// A standby is rebuilt from the newest backup and the archive, then streams from where they end. A
/// repository error fails the request and leaves the standby as it was.
#[test]
fn standby_is_rebuilt_from_the_repository() -> Result<()> {
    let mut fixture = Fixture::new("from-backup")?;
    fixture.fill(1, 1000)?;
    let primary = fixture.cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let name = fixture.cluster.members[standby].name.clone();
    let reinit = ["reinit", &name, "--from-backup", "--yes"];
    let too_early = fixture.cluster.ctl(&reinit);
    let message = format!("{:#}", too_early.expect_err("there is no backup"));
    ensure!(message.contains("backup"), "{message}");
    fixture.cluster.wait_replicating(WAIT_TIMEOUT)?;

    fixture.cluster.ctl(&["backup", "create"])?;
    fixture.kill_primary()?;
    fixture.fill(1001, 5000)?;
    fixture.cluster.wait_archived()?;
    fixture.fill(5001, 6000)?;
    let primary = fixture.cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = (0..3).find(|it| *it != primary).context("a standby")?;
    let name = fixture.cluster.members[standby].name.clone();
    let before = fixture.cluster.members[standby]
        .data_dir()
        .metadata()?
        .ino();
    fixture
        .cluster
        .ctl(&["reinit", &name, "--from-backup", "--yes"])?;
    ensure!(
        fixture.cluster.wait_replicating(2 * WAIT_TIMEOUT)? == primary,
        "the primary changed"
    );
    let after = fixture.cluster.members[standby]
        .data_dir()
        .metadata()?
        .ino();
    ensure!(before != after, "it is the old directory");
    let log = std::fs::read_to_string(fixture.cluster.members[standby].log())?;
    ensure!(
        log.contains("finished building the standby's data directory"),
        "the standby was cloned from a server"
    );
    fixture.wait_everything(primary, standby)?;
    fixture.cluster.finish()
}

/// `clone_methods` is tried in order: the repository if it has a backup, otherwise a server.
#[test]
fn empty_standby_clones_from_repository_first_when_configured() -> Result<()> {
    let methods =
        "clone_methods = [\"repository\", \"basebackup\"]\nclone_compression = \"zstd\"\n";
    let mut cluster = ClusterBuilder::new("methods").repository().make()?;
    for member in &cluster.members {
        let file = member.config_file();
        let text = std::fs::read_to_string(&file)?;
        let text = text.replace("[postgres]\n", &format!("[postgres]\n{methods}"));
        std::fs::write(file, text)?;
    }
    cluster.start_all()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let fixture = Fixture {
        cluster,
        restored: 0,
    };
    fixture.run("CREATE TABLE kept (number int PRIMARY KEY)")?;
    fixture.fill(1, 1000)?;
    let primary = fixture.cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let log = |fixture: &Fixture| std::fs::read_to_string(fixture.cluster.members[standby].log());
    ensure!(
        !log(&fixture)?.contains("finished building the standby's data directory"),
        "cloned from the repository before any backup existed"
    );
    fixture.cluster.ctl(&["backup", "create"])?;
    fixture.fill(1001, 2000)?;
    fixture.cluster.wait_archived()?;
    let name = fixture.cluster.members[standby].name.clone();
    fixture.cluster.ctl(&["reinit", &name, "--yes"])?;
    ensure!(
        fixture.cluster.wait_replicating(2 * WAIT_TIMEOUT)? == primary,
        "the primary changed"
    );
    ensure!(
        log(&fixture)?.contains("finished building the standby's data directory"),
        "the standby was cloned from a server"
    );
    fixture.wait_everything(primary, standby)?;
    fixture.cluster.finish()
}

/// Compares a restored copy with a standby at the same LSN while clients write.
#[test]
fn backup_is_verified_against_a_running_standby() -> Result<()> {
    let fixture = Fixture::new("counted")?;
    fixture.fill(1, 1000)?;
    fixture.cluster.ctl(&["backup", "create"])?;
    fixture.run("CREATE DATABASE other")?;
    fixture
        .run("CREATE TABLE texts AS SELECT now() AS at, 1.5::float8 AS x, repeat('é', 9) AS t")?;
    let writers = fixture.cluster.start_writers(4)?;
    let primary = fixture.cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = &fixture.cluster.members[(primary + 1) % 3];
    let against = |member: &cluster_tests::cluster::member::Member| {
        let socket = member.state_dir().join("socket");
        format!("host='{}' user=postgres dbname=postgres", socket.display())
    };
    let output =
        Host::run(fixture.verify(&["--level", "replay", "--against", &against(standby)])?)?;
    println!("{output}");
    ensure!(
        output.contains("SUCCESSFUL") && output.contains("compared with the standby's"),
        "{output}"
    );
    ensure!(writers.stop().rows.len() > 100, "too few rows were written");
    let is_paused = "SELECT pg_is_wal_replay_paused()::text";
    let found = fixture.cluster.sql((primary + 1) % 3, is_paused)?;
    ensure!(found == ["false"], "its replay was left paused: {found:?}");

    let of_primary = against(&fixture.cluster.members[primary]);
    let refused = Host::run(fixture.verify(&["--level", "replay", "--against", &of_primary])?);
    let refused = format!(
        "{:#}",
        refused.expect_err("a primary cannot be paused at an LSN")
    );
    ensure!(refused.contains("must name a standby"), "{refused}");
    fixture.cluster.finish()
}

/// PostgreSQL replays CREATE TABLESPACE at the original location. On the live server's host, that
/// would overwrite live data.
#[test]
fn standalone_restore_never_writes_to_live_tablespaces() -> Result<()> {
    // One member only: members on one machine would share the directory.
    let cluster = ClusterBuilder::new("tablespaces")
        .members(1, 0)
        .repository()
        .start()?;
    cluster.wait_primary(WAIT_TIMEOUT)?;
    let fixture = Fixture {
        cluster,
        restored: 0,
    };
    let make_dir = |name: &str| -> Result<PathBuf> {
        let path = fixture.cluster.folder.join(name);
        std::fs::create_dir(&path)?;
        chown_to_postgres(&path)?;
        Ok(path)
    };
    let (fast, late) = (make_dir("fast")?, make_dir("late")?);
    fixture.run(&format!(
        "CREATE TABLESPACE fast LOCATION '{}'",
        fast.display()
    ))?;
    fixture.run("CREATE TABLE t TABLESPACE fast AS SELECT generate_series(1, 1000) i")?;
    fixture.cluster.ctl(&["backup", "create"])?;
    fixture.run("UPDATE t SET i = i + 1")?;
    // Otherwise the live server flushes these pages during the comparison.
    fixture.run("CHECKPOINT")?;
    fixture.cluster.wait_archived()?;
    let all = |folder: &std::path::Path| cluster_tests::cluster::member::fingerprint(folder);
    let before = all(&fast)?;
    let output = Host::run(fixture.verify(&[])?)?;
    ensure!(output.contains("SUCCESSFUL"), "{output}");
    ensure!(
        all(&fast)? == before,
        "the copy wrote into the live tablespace"
    );

    // A tablespace that is not in the backup.
    fixture.run(&format!(
        "CREATE TABLESPACE late LOCATION '{}'",
        late.display()
    ))?;
    fixture.run("CREATE TABLE l TABLESPACE late AS SELECT generate_series(1, 1000) i")?;
    fixture.run("CHECKPOINT")?;
    fixture.cluster.wait_archived()?;
    let before = all(&late)?;
    let failed = Host::run(fixture.verify(&[])?);
    let failed = format!(
        "{:#}",
        failed.expect_err("the copy may not use the live tablespace")
    );
    println!("{failed}");
    ensure!(failed.contains("take another backup"), "{failed}");
    ensure!(
        all(&late)? == before,
        "the copy wrote into the live tablespace"
    );
    fixture.cluster.ctl(&["backup", "create"])?;
    fixture.cluster.wait_archived()?;
    let output = Host::run(fixture.verify(&[])?)?;
    ensure!(output.contains("SUCCESSFUL"), "{output}");
    fixture.cluster.finish()
}
