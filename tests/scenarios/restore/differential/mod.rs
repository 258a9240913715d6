//! Backups, every kind of restore and a major upgrade reproduce the data exactly, on every member.
//!
//! Each seed runs random DDL and DML before and during each operation. An unmanaged server publishes
//! rows to the cluster, and supplies the expected result of the changes that run during the upgrade.

mod server;
mod workload;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::{Cluster, ClusterBuilder, wait_until};
use rand::prelude::*;
use serde_json::Value;

use server::{Dumps, NEW_MAJOR, Server};
use workload::Workload;

const LIMIT: Duration = Duration::from_secs(300);

/// `postgres` has the subscription. `shop` changes at random, and `copy` is made from it.
const DATABASES: [&str; 3] = ["postgres", "shop", "copy"];
const FEED: &str = "CREATE TABLE feed (i serial PRIMARY KEY, v uuid DEFAULT gen_random_uuid());";
const FEED_DIGEST: &str = "SELECT count(*), sum(hashtext(feed::text)) FROM feed";
const ENABLED: &str = "SELECT count(*) FROM pg_subscription WHERE subenabled";

/// This seed has a table of two segment files, with one row on each page.
const LARGE_SEED: u64 = 20;
const LARGE: &str = "CREATE TABLE large (i int, v char(450)) WITH (fillfactor = 10); \
    INSERT INTO large SELECT g, '' FROM generate_series(1, 135000) g;";

macro_rules! seeds {
    ($($name:ident $seed:literal)*) => {$(
        #[test]
        fn $name() -> Result<()> {
            run($seed)
        }
    )*};
}

seeds! {
    seed_01 1 seed_02 2 seed_03 3 seed_04 4 seed_05 5 seed_06 6 seed_07 7 seed_08 8 seed_09 9 seed_10 10
    seed_11 11 seed_12 12 seed_13 13 seed_14 14 seed_15 15 seed_16 16 seed_17 17 seed_18 18 seed_19 19
    seed_20 20
}

/// A restore point, and the data at that point.
#[derive(Clone)]
struct Mark {
    name: String,
    dumps: Dumps,
}

struct Run<'a> {
    cluster: &'a Cluster,
    primary: Server<'a>,
    publisher: Server<'a>,
    workload: Workload,
    has_large_table: bool,
}

fn run(seed: u64) -> Result<()> {
    // Before version 17, subscriptions run under pg_upgrade; from then on, they keep their position.
    let major = 16 + u32::from(seed.is_multiple_of(2));
    let builder = ClusterBuilder::new(&format!("differential-{seed}"));
    let mut cluster = builder.major(major).repository().make()?;
    for member in 0..cluster.members.len() {
        let worker = "[postgres.parameters]\nshared_preload_libraries = \"pg_prewarm\"";
        cluster.edit_config(member, "[postgres.parameters]", worker)?;
    }
    cluster.start_all()?;
    let mut run = Run::begin(&cluster, seed).context("set up")?;
    let marks = run.back_up().context("backups")?;
    run.restore_copies(&marks).context("side copies")?;
    run.restore_snapshot().context("snapshot")?;
    run.upgrade(major).context("upgrade")?;
    run.restore_members()
        .context("in-place restore and reinit")?;
    let last = run.mark("last")?;
    rebuild(&mut cluster, &last).context("rebuild")?;
    cluster.finish()
}

fn eventually<T>(what: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    wait_until(what, LIMIT, || {
        check().map_err(|error| format!("{error:#}"))
    })
}

fn json(cluster: &Cluster, arguments: &[&str]) -> Result<Value> {
    let output = cluster.ctl(&[arguments, &["-o", "json"]].concat())?;
    Ok(serde_json::from_str(
        &output[output.find('{').context("no JSON")?..],
    )?)
}

/// Runs a shell script as `postgres`, with the cluster's first binaries on the `PATH`.
fn sh(cluster: &Cluster, script: &str) -> Result<String> {
    let mut shell = cluster.clients.command_as_postgres(Path::new("/bin/sh"));
    let (bin, folder) = (cluster.members[0].bin.display(), cluster.folder.display());
    shell
        .arg("-ec")
        .arg(format!("PATH={bin}:$PATH; cd {folder}/side; {script}"));
    Host::run(shell)
}

fn require_on_members(cluster: &Cluster, expected: &Dumps) -> Result<()> {
    cluster.wait_replayed(cluster.wait_replicating(LIMIT)?, LIMIT)?;
    (0..cluster.members.len())
        .try_for_each(|index| Server::member(cluster, index).require(expected))
}

/// Repeats `change`, with a count from 0, until `operation` has finished.
fn during<T: Send>(
    operation: impl FnOnce() -> Result<T> + Send,
    mut change: impl FnMut(u32) -> Result<()>,
) -> Result<T> {
    std::thread::scope(|scope| {
        let running = scope.spawn(operation);
        (0..)
            .take_while(|count| *count == 0 || !running.is_finished())
            .try_for_each(&mut change)?;
        running
            .join()
            .map_err(|_| anyhow!("the operation panicked"))?
    })
}

impl<'a> Run<'a> {
    fn begin(cluster: &'a Cluster, seed: u64) -> Result<Self> {
        let side = cluster.folder.join("side");
        std::fs::create_dir(&side)?;
        chown_to_postgres(&side)?;
        sh(
            cluster,
            "initdb -N -E UTF8 --locale=C publisher; pg_ctl -D publisher -l log -o \"-F -h '' -k $PWD --wal_level=logical\" start",
        )?;
        let (primary, publisher) = (
            Server::primary(cluster),
            Server::in_directory(cluster, &side),
        );
        cluster.wait_replicating(LIMIT)?;
        for server in [&primary, &publisher] {
            server.psql("template1", "CREATE EXTENSION amcheck")?;
            server.psql(
                "postgres",
                &format!("{FEED} CREATE EXTENSION amcheck; CREATE DATABASE shop"),
            )?;
        }
        publisher.psql("postgres", "CREATE PUBLICATION p FOR TABLE feed")?;
        let connection = &publisher.connection;
        primary.psql("postgres", &format!("CREATE SUBSCRIPTION s CONNECTION '{connection}' PUBLICATION p WITH (synchronous_commit = on)"))?;
        let mut workload = Workload(StdRng::seed_from_u64(seed));
        primary.psql("shop", &workload.schema())?;
        primary.psql("postgres", &workload.copy_database())?;
        let has_large_table = seed == LARGE_SEED;
        if has_large_table {
            let is_large = primary.psql(
                "postgres",
                &format!("{LARGE} SELECT pg_relation_size('large') > 2 ^ 30"),
            )?;
            assert_eq!(is_large, "t");
        }
        Ok(Run {
            cluster,
            primary,
            publisher,
            workload,
            has_large_table,
        })
    }

    fn publish(&self) -> Result<()> {
        self.publisher
            .psql(
                "postgres",
                "INSERT INTO feed SELECT FROM generate_series(1, 50)",
            )
            .map(drop)
    }

    fn change(&mut self) -> Result<()> {
        self.publish()?;
        if self.has_large_table {
            self.primary.psql("postgres", "UPDATE large SET i = i + 1 WHERE ctid < '(9,0)' OR ctid BETWEEN '(131068,0)' AND '(131076,0)'")?;
        }
        self.primary
            .psql("shop", &self.workload.changes())
            .map(drop)
    }

    fn switch_over(&mut self) -> Result<()> {
        self.primary.psql("shop", &self.workload.bulk_load())?;
        self.cluster.ctl(&["switchover", "--yes"])?;
        self.cluster.wait_replicating(LIMIT).map(drop)
    }

    fn await_feed(&self) -> Result<()> {
        if self.primary.psql("postgres", ENABLED)? == "0" {
            return Ok(());
        }
        let published = self.publisher.psql("postgres", FEED_DIGEST)?;
        eventually("the published rows", || {
            let received = self.primary.psql("postgres", FEED_DIGEST)?;
            ensure!(received == published, "{received} instead of {published}");
            Ok(())
        })
    }

    fn mark(&mut self, name: &str) -> Result<Mark> {
        self.change()?;
        self.await_feed()?;
        self.primary.psql(
            "postgres",
            &format!("SELECT pg_create_restore_point('{name}')"),
        )?;
        self.cluster.wait_archived()?;
        Ok(Mark {
            name: name.to_owned(),
            dumps: self.primary.dumps(&DATABASES)?,
        })
    }

    /// Takes a backup of each type. A switchover crosses one of them, and a database copy another.
    fn back_up(&mut self) -> Result<Vec<Mark>> {
        let (cluster, mut marks) = (self.cluster, Vec::new());
        let (mut kinds, mut events) = (
            ["full", "incremental", "differential"],
            ["switchover", "copy", "none"],
        );
        kinds[1..].shuffle(&mut self.workload.0);
        events.shuffle(&mut self.workload.0);
        for (kind, event) in kinds.into_iter().zip(events) {
            let member = &cluster.members[self.workload.pick(&[0, 1, 2])].name;
            let delay = self.workload.0.random_range(0.2..1.5);
            println!("{kind} backup on {member}, with {event}");
            let create =
                || cluster.ctl(&["backup", "create", &format!("--{kind}"), "--member", member]);
            during(create, |count| {
                match (count, event) {
                    (0, "switchover") => self.switch_over()?,
                    (0, "copy") => {
                        let copy = self.workload.copy_database();
                        self.primary
                            .psql("postgres", &format!("SELECT pg_sleep({delay}); {copy}"))?;
                    }
                    _ => {}
                }
                self.change()
            })?;
            marks.push(self.mark(kind)?);
        }
        marks.shuffle(&mut self.workload.0);
        Ok(marks)
    }

    fn restore_copies(&mut self, marks: &[Mark]) -> Result<()> {
        let (cluster, only) = (self.cluster, "shop");
        let side = Server::in_directory(cluster, &cluster.folder.join("restored/copy"));
        let mut partial = self.workload.pick(marks);
        partial.dumps.retain(|database, _| *database == only);
        for (mark, flags) in [
            (&marks[0], &[][..]),
            (&marks[1], &["--delta", "--yes"]),
            (&partial, &["--database", only]),
        ] {
            let restore = || cluster.restore("copy", &[&["--name", &mark.name], flags].concat());
            let copy = during(restore, |_| self.change())?;
            side.require(&mark.dumps)
                .with_context(|| format!("{} {flags:?}", mark.name))?;
            if flags.is_empty() {
                copy.stop()?
            } else {
                copy.remove()?
            }
        }
        let sandbox = || json(cluster, &["restore", "--sandbox", "--name", &marks[2].name]);
        let sandbox = during(sandbox, |_| self.change())?;
        let server = Server::at(
            cluster,
            sandbox["dsn"].as_str().context("no DSN")?.to_owned(),
        );
        server.require(&marks[2].dumps).context("sandbox")?;
        let data = server.psql("postgres", "SHOW data_directory")?;
        sh(cluster, &format!("pg_ctl -D {data} -m immediate stop")).map(drop)
    }

    /// A snapshot has no target, so only amcheck judges the database that changes meanwhile.
    fn restore_snapshot(&mut self) -> Result<()> {
        let cluster = self.cluster;
        self.await_feed()?;
        let expected = self.primary.dumps(&["postgres", "copy"])?;
        let take = || {
            let created = json(cluster, &["snapshot", "create", "--plain"])?;
            let id = created["uuid"].as_str().context("no UUID")?;
            eventually("the snapshot", || {
                let status = json(cluster, &["snapshot", "status", id])?;
                ensure!(status["status"] != "processing", "{status}");
                Ok(())
            })?;
            let file = std::fs::File::create(cluster.folder.join("side/snapshot.tar"))?;
            ensure!(
                cluster
                    .ctl_command(&["snapshot", "download", id])?
                    .stdout(file)
                    .status()?
                    .success()
            );
            Ok(())
        };
        during(take, |_| {
            self.primary
                .psql("shop", &self.workload.changes())
                .map(drop)
        })?;
        let (program, bin) = (cluster.backup_program(), &cluster.members[0].bin);
        sh(
            cluster,
            &format!(
                "{} snapshot restore snapshot.tar --into $PWD/snapshot --bin-dir {}; touch snapshot/standby.signal; \
             pg_ctl -D snapshot -l snapshot.log -t 300 -o \"-h '' -k $PWD/snapshot\" start; pg_ctl -D snapshot promote",
                program.display(),
                bin.display()
            ),
        )?;
        let server = Server::in_directory(cluster, &cluster.folder.join("side/snapshot"));
        server.require(&expected)?;
        server.amcheck("shop")?;
        sh(
            cluster,
            "pg_ctl -D snapshot -m immediate stop; rm -r snapshot",
        )
        .map(drop)
    }

    /// Each transaction during the upgrade is applied exactly once, to the cluster and to the publisher.
    fn upgrade(&mut self, major: u32) -> Result<()> {
        self.switch_over()?;
        self.primary
            .psql("shop", "CREATE TABLE steps (i int PRIMARY KEY)")?;
        let (cluster, password) = (self.cluster, cluster_tests::cluster::config::PASSWORD);
        let (from, to) = (&self.primary.connection, &self.publisher.connection);
        sh(
            cluster,
            &format!(
                "pg_dump -f shop.sql '{from} dbname=shop password={password}'; psql -Xqf shop.sql -v ON_ERROR_STOP=1 '{to} dbname=shop'"
            ),
        )?;
        let mut expected = self.primary.dumps(&["copy"])?;
        let to = format!("--to={NEW_MAJOR}");
        let mut arguments = vec!["upgrade", &to, "--yes"];
        arguments.extend(self.workload.pick(&[None, Some("--copy")]));
        during(
            || cluster.ctl(&arguments),
            |step| {
                let script = format!(
                    "BEGIN; INSERT INTO steps VALUES ({step}); {} COMMIT; SELECT pg_sleep(0.3)",
                    self.workload.transactional()
                );
                self.publisher.psql("shop", &script)?;
                eventually("a commit", || {
                    self.publisher.psql(
                        "postgres",
                        "INSERT INTO feed DEFAULT VALUES; SELECT pg_sleep(0.2)",
                    )?;
                    if self
                        .primary
                        .psql("shop", &format!("SELECT i FROM steps WHERE i = {step}"))?
                        .is_empty()
                    {
                        self.primary.psql("shop", &script)?;
                    }
                    Ok(())
                })
            },
        )?;
        // An older subscription ends at the shutdown, but must have every row before it.
        assert_eq!(self.primary.psql("postgres", ENABLED)? == "1", major >= 17);
        self.await_feed()?;
        let last = self.primary.psql("postgres", "SELECT max(i) FROM feed")?;
        let published = self
            .publisher
            .psql("postgres", &format!("{FEED_DIGEST} WHERE i <= {last}"))?;
        assert_eq!(self.primary.psql("postgres", FEED_DIGEST)?, published);
        expected.extend(self.publisher.dumps(&["shop"])?);
        expected.extend(self.primary.dumps(&["postgres"])?);
        require_on_members(cluster, &expected)?;
        cluster.ctl(&["upgrade", "confirm", "--yes"]).map(drop)
    }

    fn restore_members(&mut self) -> Result<()> {
        let (cluster, mark) = (self.cluster, self.mark("upgraded")?);
        self.change()?;
        // One session makes changes until the restore ends it.
        let script: String = (0..600).map(|_| self.workload.changes()).collect();
        let restore = || cluster.ctl(&["restore", "--name", &mark.name, "--yes"]);
        std::thread::scope(|scope| {
            let session = scope.spawn(|| self.primary.psql("shop", &script).is_err());
            restore()?;
            ensure!(
                session.join().unwrap_or(false),
                "the session outlived the restore"
            );
            Ok(())
        })?;
        self.publish()?;
        require_on_members(cluster, &mark.dumps)?;
        cluster.ctl(&["restore", "confirm", "--yes"])?;

        let standby = (cluster.wait_replicating(LIMIT)? + 1) % 3;
        let name = &cluster.members[standby].name;
        during(
            || cluster.ctl(&["reinit", name, "--from-backup", "--yes"]),
            |_| self.change(),
        )?;
        cluster.wait_replayed(cluster.wait_replicating(LIMIT)?, LIMIT)?;
        Server::member(cluster, standby).require(&self.primary.dumps(&DATABASES)?)
    }
}

fn rebuild(cluster: &mut Cluster, mark: &Mark) -> Result<()> {
    let table = format!(
        "[bootstrap.restore]\nrepository = {:?}\ntake_over = true\n[[members]]",
        cluster.repository()
    );
    let new = cluster_tests::programs::postgres_bin(Some(NEW_MAJOR))?;
    for index in 0..cluster.members.len() {
        cluster.members[index].wipe_disk()?;
        cluster.edit_config(index, "[[members]]", &table)?;
        let old = std::mem::replace(&mut cluster.members[index].bin, new.clone());
        cluster.edit_config(
            index,
            &old.display().to_string(),
            &new.display().to_string(),
        )?;
    }
    cluster.start_all()?;
    require_on_members(cluster, &mark.dumps)
}
