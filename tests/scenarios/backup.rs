//! Backups, archived WAL, and points in time, with failovers in between.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::write_private;
use cluster_tests::host::Host;
use cluster_tests::member::give_to_postgres;
use cluster_tests::{Cluster, PATIENCE, Wanted, orphans, wait_until};
use serde_json::Value;

/// A cluster with a repository and a table, and what is restored of it.
struct Room {
    cluster: Cluster,
    restored: u32,
}

impl Room {
    fn new(name: &str) -> Result<Room> {
        Room::of(Wanted::new(name).repository())
    }

    fn of(wanted: Wanted) -> Result<Room> {
        let cluster = wanted.start()?;
        let room = Room {
            cluster,
            restored: 0,
        };
        room.run("CREATE TABLE kept (number int PRIMARY KEY)")?;
        Ok(room)
    }

    fn run(&self, sql: &str) -> Result<Vec<String>> {
        let primary = self.cluster.wait_primary(PATIENCE)?;
        self.cluster.sql(primary, sql)
    }

    fn one(&self, sql: &str) -> Result<String> {
        self.run(sql)?.into_iter().next().context("one row")
    }

    /// Rows up to `to` are there; where the WAL ends after them, and the moment.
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
        let primary = self.cluster.wait_primary(PATIENCE)?;
        let text = self.cluster.get(primary, "/metrics")?.body;
        let line = text.lines().find(|line| line.starts_with(name));
        let value = line.and_then(|line| line.rsplit(' ').next());
        Ok(value.map(str::parse).transpose()?)
    }

    fn kill_primary(&mut self) -> Result<()> {
        let old = self.cluster.wait_primary(PATIENCE)?;
        self.cluster.members[old].kill_host()?;
        self.cluster.wait_other_primary(old, PATIENCE)?;
        self.cluster.members[old].start()?;
        self.cluster.wait_healthy(PATIENCE)?;
        Ok(())
    }

    fn wait_everything(&self, primary: usize, standby: usize) -> Result<()> {
        let count = "SELECT count(*) || ' ' || sum(number) FROM kept";
        wait_until("it has everything", PATIENCE, || {
            let all = [primary, standby].map(|it| self.cluster.sql(it, count));
            let [of_primary, own] = all.map(|it| it.map_err(|error| format!("{error:#}")));
            match (of_primary?, own?) {
                (of_primary, own) if own == of_primary => Ok(()),
                (of_primary, own) => Err(format!("{own:?}, not {of_primary:?}")),
            }
        })
    }

    /// Where copies are made; PostgreSQL's user may.
    fn home(&self) -> Result<PathBuf> {
        let home = self.cluster.folder.join("restored");
        if !home.exists() {
            std::fs::create_dir(&home)?;
            give_to_postgres(&home)?;
        }
        Ok(home)
    }

    /// A verb of the program on the repository.
    fn tool(&self, verb: &str, arguments: &[&str]) -> Command {
        let clients = &self.cluster.clients;
        let mut command = clients.command_as_postgres(&self.cluster.backup_program());
        command.arg(verb).args(self.cluster.repository_arguments());
        command.args(arguments);
        command
    }

    /// A verification of the newest backup.
    fn verify(&self, arguments: &[&str]) -> Result<Command> {
        let mut command = self.tool("verify", arguments);
        command.arg("--scratch").arg(self.home()?);
        command.arg("--bin-dir").arg(&self.cluster.members[0].bin);
        Ok(command)
    }

    /// A restored copy of its own: the numbers it holds.
    fn restore(&mut self, target: &[&str]) -> Result<Vec<String>> {
        self.restored += 1;
        let copy = self.cluster.restore(&self.restored.to_string(), target)?;
        let found =
            copy.sql("SELECT min(number) || ' ' || max(number) || ' ' || count(*) FROM kept")?;
        copy.remove()?;
        Ok(found)
    }
}

/// From the mistake back: a backup, rows, a failover, rows, a DELETE; each moment between is there.
#[test]
fn a_mistaken_delete_is_undone_by_a_restore_to_the_moment_before_across_a_failover() -> Result<()> {
    undo_a_mistaken_delete(Room::new("backup")?)
}

/// The same with pgBackRest in the place of our own repository.
#[test]
fn pgbackrest_behind_the_same_commands_undoes_a_mistaken_delete_too() -> Result<()> {
    undo_a_mistaken_delete(Room::of(Wanted::new("pgbackrest").pgbackrest())?)
}

/// The rest of the commands on a stanza: an incremental backup, proof, holes, expiry, and the running cluster put back.
#[test]
fn a_stanza_is_proven_looked_at_and_the_running_cluster_is_put_back_from_it() -> Result<()> {
    let room = Room::of(Wanted::new("stanza").pgbackrest())?;
    room.cluster.ctl(&["settings", "set", "incrementals=3"])?;
    room.fill(1, 100)?;
    for kind in ["(full)", "(since 20"] {
        let said = room.cluster.ctl(&["backup", "create"])?;
        ensure!(said.contains(kind), "{said}");
    }
    let (lsn, _) = room.fill(101, 200)?;
    room.run("DELETE FROM kept")?;
    room.cluster.wait_archived()?;
    let said = Host::run(room.verify(&["--level", "start", "--lsn", &lsn])?)?;
    ensure!(said.contains("SUCCESSFUL"), "{said}");
    let said = Host::run(room.tool("audit", &[]))?;
    ensure!(said.contains("can be restored"), "{said}");
    let restore = ["restore", "--lsn", &lsn, "--reason", "a mistake", "--yes"];
    room.cluster.ctl(&restore)?;
    room.cluster.wait_healthy(PATIENCE)?;
    let found = room.one("SELECT count(*) FROM kept")?;
    ensure!(found == "200", "{found}");
    room.cluster.ctl(&["restore", "confirm", "--yes"])?;
    let said = Host::run(room.tool("prune", &["--keep-window", "1d", "--yes"]))?;
    ensure!(said.contains("Deleted by pgBackRest"), "{said}");
    let damaged = room.tool("verify", &["--level", "files"]);
    spoil(&room.cluster.repository().join("backup"))?;
    let said = format!("{:#}", Host::run(damaged).expect_err("a file is damaged"));
    ensure!(said.contains("checksum invalid"), "{said}");
    room.cluster.finish()
}

/// Another byte in the largest file.
fn spoil(folder: &Path) -> Result<()> {
    let mut folders = vec![folder.to_owned()];
    let mut largest = (0, PathBuf::new());
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let entry = entry?;
            match entry.metadata()? {
                facts if facts.is_dir() => folders.push(entry.path()),
                facts if facts.is_file() => largest = largest.max((facts.len(), entry.path())),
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

fn undo_a_mistaken_delete(mut room: Room) -> Result<()> {
    room.fill(1, 100)?;
    let said = room.cluster.ctl(&["backup", "create"])?;
    ensure!(said.contains("is stored"), "{said}");
    let listed = room.cluster.ctl(&["backup", "list", "-o", "json"])?;
    let listed: Vec<Value> = serde_json::from_str(&listed)?;
    let complete = listed.last().and_then(|it| it["ended_unix_ms"].as_u64());
    let complete = UNIX_EPOCH + Duration::from_millis(complete.context("a backup")?);
    // pgBackRest tells whole seconds.
    wait_until(
        "the backup is complete by any clock",
        PATIENCE,
        || match complete.elapsed() {
            Ok(_) => Ok(()),
            Err(ahead) => Err(ahead.to_string()),
        },
    )?;
    let (first_lsn, first_moment) = room.fill(101, 200)?;
    room.kill_primary()?;
    let (second_lsn, second_moment) = room.fill(201, 300)?;
    room.run("DELETE FROM kept")?;
    room.fill(1000, 1000)?;
    room.cluster.wait_archived()?;
    for (target, wanted) in [
        (["--lsn", &first_lsn], "1 200 200"),
        (["--to", &first_moment], "1 200 200"),
        (["--lsn", &second_lsn], "1 300 300"),
        (["--to", &second_moment], "1 300 300"),
    ] {
        let found = room.restore(&target)?;
        ensure!(found == [wanted], "{target:?}: {found:?}");
    }
    let found = room.restore(&["--latest"])?;
    ensure!(found == ["1000 1000 1"], "{found:?}");
    let asked = room.restore(&["--to", "2020-01-01 00:00:00+00"]);
    let refused = format!("{:#}", asked.expect_err("long before the backup"));
    ensure!(refused.contains("first recoverable"), "{refused}");
    room.cluster.finish()
}

/// A primary that dies with segments nobody has sent: its successor sends them, and there is no hole.
#[test]
fn segments_that_the_lost_primary_had_not_archived_are_archived_by_the_next_one() -> Result<()> {
    let mut room = Room::new("hole")?;
    room.cluster.ctl(&["backup", "create"])?;
    let old = room.cluster.wait_primary(PATIENCE)?;
    // What is handed over from here on does not arrive.
    let aside = room.cluster.folder.join("aside");
    let program = room.cluster.backup_program();
    std::fs::rename(&program, &aside)?;
    for from in [1, 101, 201] {
        room.fill(from, from + 99)?;
        room.run("SELECT pg_switch_wal()")?;
    }
    let waiting = room.cluster.members[old]
        .data_dir()
        .join("pg_wal/archive_status");
    let is_waiting = std::fs::read_dir(waiting)?
        .flatten()
        .any(|entry| entry.file_name().to_string_lossy().ends_with(".ready"));
    ensure!(is_waiting, "everything was archived: this shows nothing");
    room.cluster.members[old].kill_host()?;
    std::fs::rename(&aside, &program)?;
    room.cluster.wait_other_primary(old, PATIENCE)?;
    let (lsn, _) = room.fill(301, 400)?;
    room.cluster.wait_archived()?;
    let found = room.restore(&["--lsn", &lsn])?;
    ensure!(found == ["1 400 400"], "{found:?}");
    room.cluster.members[old].start()?;
    room.cluster.wait_healthy(PATIENCE)?;
    room.cluster.finish()
}

/// The repository is away when a daemon starts: the cluster does not mind, and archives when it is back.
#[test]
fn a_repository_that_is_away_stops_neither_daemon_nor_commits() -> Result<()> {
    let mut room = Room::new("away")?;
    room.fill(1, 100)?;
    let repository = room.cluster.repository();
    let aside = room.cluster.folder.join("aside");
    // PostgreSQL's user may not make it anew there.
    std::fs::rename(&repository, &aside)?;
    let primary = room.cluster.wait_primary(PATIENCE)?;
    room.cluster.members[primary].kill_daemon()?;
    room.cluster.members[primary].start()?;
    room.cluster.wait_healthy(PATIENCE)?;
    room.fill(101, 200)?;
    room.run("SELECT pg_switch_wal()")?;
    let refused = room.cluster.ctl(&["backup", "create"]);
    let why = format!("{:#}", refused.expect_err("there is no place"));
    ensure!(
        why.contains("cannot be a repository") || why.contains("could not"),
        "{why}"
    );
    wait_until("PostgreSQL sees that it cannot archive", PATIENCE, || {
        let failed = room.one("SELECT failed_count::text FROM pg_stat_archiver");
        match failed.map_err(|error| error.to_string())?.as_str() {
            "0" => Err("no failure".to_owned()),
            _ => Ok(()),
        }
    })?;
    wait_until("status says so", PATIENCE, || {
        let status = room.cluster.status().map_err(|error| error.to_string())?;
        match status.contains("FAILS for") {
            true => Ok(()),
            false => Err(status),
        }
    })?;
    std::fs::rename(&aside, &repository)?;
    room.cluster.wait_archived()?;
    wait_until("and that it is over", PATIENCE, || {
        // What was archived before this daemon looked for the first time proves nothing to it.
        room.run("SELECT pg_switch_wal()")
            .map_err(|error| error.to_string())?;
        let status = room.cluster.status().map_err(|error| error.to_string())?;
        match status.contains("is in the repository") && !status.contains("FAILS for") {
            true => Ok(()),
            false => Err(status),
        }
    })?;
    room.cluster.ctl(&["backup", "create"])?;
    let found = room.restore(&["--latest"])?;
    ensure!(found == ["1 200 200"], "{found:?}");
    room.cluster.finish()
}

/// As docs/guides/backup.md says, on a cluster that runs: into the file, the daemon started again, reload.
#[test]
fn archiving_is_switched_on_while_the_cluster_runs() -> Result<()> {
    let mut cluster = Wanted::new("switched-on").repository().make()?;
    let files: Vec<_> = cluster.members.iter().map(|it| it.config_file()).collect();
    let mut whole = Vec::new();
    for file in &files {
        let text = std::fs::read_to_string(file)?;
        let (before, _) = text.split_once("\n[backup]").context("the table")?;
        write_private(file, before)?;
        whole.push(text);
    }
    cluster.start_all()?;
    let mut room = Room {
        cluster,
        restored: 0,
    };
    room.cluster.wait_healthy(PATIENCE)?;
    room.run("CREATE TABLE kept (number int PRIMARY KEY)")?;
    let refused = room.cluster.ctl(&["backup", "create"]);
    let why = format!("{:#}", refused.expect_err("there is no repository"));
    ensure!(why.contains("[backup]"), "{why}");
    for (place, text) in whole.iter().enumerate() {
        write_private(&files[place], text)?;
        room.cluster.members[place].kill_daemon()?;
        room.cluster.members[place].start()?;
        room.cluster.wait_healthy(PATIENCE)?;
        let name = room.cluster.members[place].name.clone();
        room.cluster.ctl(&["reload", &name, "--yes"])?;
    }
    room.cluster.ctl(&["backup", "create"])?;
    room.fill(1, 100)?;
    let filled = room.one("SELECT extract(epoch FROM clock_timestamp())::text")?;
    let filled: f64 = filled.parse()?;
    wait_until("the metric covers the rows", PATIENCE, || {
        room.run("SELECT pg_switch_wal()")
            .map_err(|error| error.to_string())?;
        let seen = room.metric("clusterd_archive_last_recoverable_time");
        match seen.map_err(|error| error.to_string())? {
            Some(until) if until >= filled => Ok(()),
            seen => Err(format!("{seen:?}, not {filled}")),
        }
    })?;
    let found = room.restore(&["--latest"])?;
    ensure!(found == ["1 100 100"], "{found:?}");
    room.cluster.finish()
}

/// What a verification says of a repository that is good, of one that is not, and of one that was pruned.
#[test]
fn a_backup_is_proven_and_pruning_leaves_what_a_restore_needs() -> Result<()> {
    let mut room = Room::new("proven")?;
    let copies = |room: &Room| -> Result<usize> { Ok(std::fs::read_dir(room.home()?)?.count()) };
    room.fill(1, 100)?;
    room.cluster.ctl(&["backup", "create"])?;
    room.fill(101, 200)?;
    room.run("SELECT pg_switch_wal()")?;
    room.cluster.ctl(&["backup", "create"])?;
    room.kill_primary()?;
    let (lsn, moment) = room.fill(201, 300)?;
    room.cluster.wait_archived()?;
    room.fill(301, 400)?;
    room.cluster.wait_archived()?;
    for (target, wanted) in [
        (&["--latest", "--keep-result"][..], "RPO"),
        (&["--lsn", &lsn], "RTO"),
        (&["--to", &moment], "RTO"),
    ] {
        let said = Host::run(room.verify(target)?)?;
        println!("{said}");
        for words in [
            "SUCCESSFUL",
            "pg_verifybackup: each",
            "pg_amcheck: every",
            wanted,
        ] {
            ensure!(said.contains(words), "{words}: {said}");
        }
    }
    let kept = Host::run(room.tool("verifications", &[]))?;
    ensure!(kept.contains("SUCCESSFUL"), "{kept}");
    let late = Host::run(room.verify(&["--timeout", "1ms"])?);
    let late = format!("{:#}", late.expect_err("no time"));
    ensure!(late.contains("TIMED_OUT"), "{late}");
    // Told to end while it runs: it says so, and leaves nothing.
    let mut running = room.verify(&[])?;
    let running = orphans::spawn(running.stdout(std::process::Stdio::piped()))?;
    wait_until(
        "a copy in the scratch directory",
        PATIENCE,
        || match copies(&room).map_err(|error| error.to_string())? {
            0 => Err("none".to_owned()),
            _ => Ok(()),
        },
    )?;
    let mut kill = Command::new("kill");
    kill.args(["-TERM", &running.id().to_string()]);
    Host::run(kill)?;
    let ended = running.wait_with_output()?;
    let said = String::from_utf8_lossy(&ended.stdout).into_owned();
    ensure!(
        said.contains("told to end") && !ended.status.success(),
        "{said}"
    );
    ensure!(copies(&room)? == 0, "a copy was left");

    let policy = ["--keep-window", "0s", "--keep-at-least", "1"];
    let planned = Host::run(room.tool("prune", &policy))?;
    ensure!(planned.contains("nothing was touched"), "{planned}");
    let pruned = Host::run(room.tool("prune", &[&policy[..], &["--yes"]].concat()))?;
    println!("{pruned}");
    ensure!(
        pruned.contains("  goes   ") && pruned.contains("Deleted"),
        "{pruned}"
    );
    let left = Host::run(room.tool("list", &[]))?;
    ensure!(left.lines().count() == 1, "{left}");
    let said = Host::run(room.verify(&[])?)?;
    ensure!(said.contains("SUCCESSFUL"), "{said}");
    let found = room.restore(&["--lsn", &lsn])?;
    ensure!(found == ["1 300 300"], "{found:?}");

    let archived = room.cluster.archived();
    let mut segments = archived.iter().rev().filter(|name| name.len() == 24);
    let middle = segments.nth(1).context("the last but one")?;
    let mut find = Command::new("find");
    find.arg(room.cluster.repository());
    find.args(["-type", "d", "-name", middle]);
    let folder = Host::run(find)?;
    std::fs::remove_dir_all(folder.trim())?;
    let failed = Host::run(room.verify(&["--keep-result"])?);
    let failed = format!("{:#}", failed.expect_err("there is a hole"));
    println!("{failed}");
    for words in ["FAILED", "a hole in the archive", middle, "not tried"] {
        ensure!(failed.contains(words), "{words}: {failed}");
    }
    room.cluster.finish()
}

/// C11: the archiver of a server that nobody was granted for, as one promoted by hand has it, asks the
/// daemon like any other. What it sends would stand in the repository beside the cluster's own WAL.
#[test]
fn a_server_without_an_epoch_archives_nothing() -> Result<()> {
    let cluster = Wanted::new("no-epoch").repository().start()?;
    let primary = cluster.wait_healthy(PATIENCE)?;
    let standby = &cluster.members[(primary + 1) % 3];
    let wal = std::fs::read_dir(standby.data_dir().join("pg_wal"))?;
    let mut names = wal.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let segment = names.find(|name| name.len() == 24);
    let segment = segment.context("a segment")?;
    let mut push = standby.host.command_as_postgres(&cluster.backup_program());
    push.args(["push", "--socket"]);
    push.arg(standby.state_dir().join("postgres/archive.sock"));
    push.arg(&segment);
    let told = format!("{:?}", Host::run(push));
    ensure!(
        told.contains("not granted an epoch"),
        "archived without an epoch: {told}"
    );
    cluster.finish()
}

/// A standby is made of the newest backup and the archive alone, and follows from where they end. What is wrong with the
/// repository ends the request, and the standby goes on as it was.
#[test]
fn a_standby_is_made_anew_of_the_repository() -> Result<()> {
    let mut room = Room::new("from-backup")?;
    room.fill(1, 1000)?;
    let primary = room.cluster.wait_healthy(PATIENCE)?;
    let standby = (primary + 1) % 3;
    let name = room.cluster.members[standby].name.clone();
    let reinit = ["reinit", &name, "--from-backup", "--yes"];
    let too_early = room.cluster.ctl(&reinit);
    let why = format!("{:#}", too_early.expect_err("there is no backup"));
    ensure!(why.contains("backup"), "{why}");
    room.cluster.wait_healthy(PATIENCE)?;

    room.cluster.ctl(&["backup", "create"])?;
    room.kill_primary()?;
    room.fill(1001, 5000)?;
    room.cluster.wait_archived()?;
    room.fill(5001, 6000)?;
    let primary = room.cluster.wait_healthy(PATIENCE)?;
    let standby = (0..3).find(|it| *it != primary).context("a standby")?;
    let name = room.cluster.members[standby].name.clone();
    let before = room.cluster.members[standby].data_dir().metadata()?.ino();
    room.cluster
        .ctl(&["reinit", &name, "--from-backup", "--yes"])?;
    ensure!(
        room.cluster.wait_healthy(2 * PATIENCE)? == primary,
        "another primary"
    );
    let after = room.cluster.members[standby].data_dir().metadata()?.ino();
    ensure!(before != after, "it is the old directory");
    let log = std::fs::read_to_string(room.cluster.members[standby].log())?;
    ensure!(
        log.contains("the copy is there"),
        "it was copied from a server"
    );
    room.wait_everything(primary, standby)?;
    room.cluster.finish()
}

/// By the order of the file: the repository while it has a backup, a server when it has none.
#[test]
fn a_standby_whose_disk_is_new_is_made_of_the_repository_first_when_its_file_says_so() -> Result<()>
{
    let methods =
        "clone_methods = [\"repository\", \"basebackup\"]\nclone_compression = \"zstd\"\n";
    let mut cluster = Wanted::new("methods").repository().make()?;
    for member in &cluster.members {
        let file = member.config_file();
        let text = std::fs::read_to_string(&file)?;
        let text = text.replace("[postgres]\n", &format!("[postgres]\n{methods}"));
        std::fs::write(file, text)?;
    }
    cluster.start_all()?;
    cluster.wait_healthy(PATIENCE)?;
    let room = Room {
        cluster,
        restored: 0,
    };
    room.run("CREATE TABLE kept (number int PRIMARY KEY)")?;
    room.fill(1, 1000)?;
    let primary = room.cluster.wait_healthy(PATIENCE)?;
    let standby = (primary + 1) % 3;
    let log = |room: &Room| std::fs::read_to_string(room.cluster.members[standby].log());
    ensure!(
        !log(&room)?.contains("the copy is there"),
        "of what, before any backup?"
    );
    room.cluster.ctl(&["backup", "create"])?;
    room.fill(1001, 2000)?;
    room.cluster.wait_archived()?;
    let name = room.cluster.members[standby].name.clone();
    room.cluster.ctl(&["reinit", &name, "--yes"])?;
    ensure!(
        room.cluster.wait_healthy(2 * PATIENCE)? == primary,
        "another primary"
    );
    ensure!(
        log(&room)?.contains("the copy is there"),
        "it was copied from a server"
    );
    room.wait_everything(primary, standby)?;
    room.cluster.finish()
}

/// What a restored copy holds, compared with a standby at the very same position, while clients write.
#[test]
fn a_backup_is_proven_by_what_a_running_standby_holds() -> Result<()> {
    let room = Room::new("counted")?;
    room.fill(1, 1000)?;
    room.cluster.ctl(&["backup", "create"])?;
    room.run("CREATE DATABASE other")?;
    room.run("CREATE TABLE texts AS SELECT now() AS at, 1.5::float8 AS x, repeat('é', 9) AS t")?;
    let writers = room.cluster.start_writers(4)?;
    let primary = room.cluster.wait_healthy(PATIENCE)?;
    let standby = &room.cluster.members[(primary + 1) % 3];
    let against = |member: &cluster_tests::member::Member| {
        let socket = member.state_dir().join("socket");
        format!("host='{}' user=postgres dbname=postgres", socket.display())
    };
    let said = Host::run(room.verify(&["--level", "replay", "--against", &against(standby)])?)?;
    println!("{said}");
    ensure!(
        said.contains("SUCCESSFUL") && said.contains("compared with the standby's"),
        "{said}"
    );
    ensure!(writers.stop().rows.len() > 100, "nobody wrote");
    let is_paused = "SELECT pg_is_wal_replay_paused()::text";
    let found = room.cluster.sql((primary + 1) % 3, is_paused)?;
    ensure!(found == ["false"], "its replay was left paused: {found:?}");

    let of_primary = against(&room.cluster.members[primary]);
    let refused = Host::run(room.verify(&["--level", "replay", "--against", &of_primary])?);
    let refused = format!("{:#}", refused.expect_err("it cannot be held"));
    ensure!(refused.contains("only a standby"), "{refused}");
    room.cluster.finish()
}

/// PostgreSQL replays CREATE TABLESPACE where it was, over what lies there: beside the live server that would be its own data.
#[test]
fn a_copy_has_its_tablespaces_for_itself_and_cannot_write_into_those_of_the_live_server()
-> Result<()> {
    // Members of one machine would share the directory.
    let cluster = Wanted::new("tablespaces")
        .members(1, 0)
        .repository()
        .start()?;
    cluster.wait_primary(PATIENCE)?;
    let room = Room {
        cluster,
        restored: 0,
    };
    let place = |name: &str| -> Result<PathBuf> {
        let place = room.cluster.folder.join(name);
        std::fs::create_dir(&place)?;
        give_to_postgres(&place)?;
        Ok(place)
    };
    let (fast, late) = (place("fast")?, place("late")?);
    room.run(&format!(
        "CREATE TABLESPACE fast LOCATION '{}'",
        fast.display()
    ))?;
    room.run("CREATE TABLE t TABLESPACE fast AS SELECT generate_series(1, 1000) i")?;
    room.cluster.ctl(&["backup", "create"])?;
    room.run("UPDATE t SET i = i + 1")?;
    // Or the server itself writes them while it is compared.
    room.run("CHECKPOINT")?;
    room.cluster.wait_archived()?;
    let all = |folder: &std::path::Path| cluster_tests::member::fingerprint(folder);
    let before = all(&fast)?;
    let said = Host::run(room.verify(&[])?)?;
    ensure!(said.contains("SUCCESSFUL"), "{said}");
    ensure!(
        all(&fast)? == before,
        "the copy wrote into the live tablespace"
    );

    // One that the backup does not know.
    room.run(&format!(
        "CREATE TABLESPACE late LOCATION '{}'",
        late.display()
    ))?;
    room.run("CREATE TABLE l TABLESPACE late AS SELECT generate_series(1, 1000) i")?;
    room.run("CHECKPOINT")?;
    room.cluster.wait_archived()?;
    let before = all(&late)?;
    let failed = Host::run(room.verify(&[])?);
    let failed = format!("{:#}", failed.expect_err("it is kept out"));
    println!("{failed}");
    ensure!(failed.contains("take another backup"), "{failed}");
    ensure!(
        all(&late)? == before,
        "the copy wrote into the live tablespace"
    );
    room.cluster.ctl(&["backup", "create"])?;
    room.cluster.wait_archived()?;
    let said = Host::run(room.verify(&[])?)?;
    ensure!(said.contains("SUCCESSFUL"), "{said}");
    room.cluster.finish()
}
