//! Tablespaces in backups, restores and clones, on hosts that each mount their own volume at the
//! same path.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::config::PASSWORD;
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::{Member, chown_to_postgres, fingerprint};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

const LONG: &str = "10min";

/// Arguments: this host's volume, the common mount point, and the command.
const MOUNT: &str = r#"mount --bind "$0" "$1" && shift && exec "$@""#;

const WHERE: &str = "SELECT string_agg(spcname || ' ' || pg_tablespace_location(oid), ', ' ORDER BY spcname) \
    FROM pg_tablespace WHERE pg_tablespace_location(oid) <> ''";

const NOW: &str =
    "SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS.US+00')";

const WAITS: &str = "waiting for the primary's next checkpoint";

struct Fixture {
    cluster: Cluster,
    /// The common mount point, backed by a different volume on each host.
    shared: PathBuf,
}

fn volume(member: &Member) -> PathBuf {
    member.folder.join("mnt")
}

/// Creates PostgreSQL-owned directories inside a root-owned one, as after `mkfs`, `mount` and
/// `chown`.
fn make_locations(member: &Member) -> Result<()> {
    for name in ["fast", "late"] {
        let location = volume(member).join(name);
        let mut folders = std::fs::DirBuilder::new();
        folders.recursive(true).mode(0o755).create(&location)?;
        std::fs::create_dir_all(location.join("lost+found"))?;
        chown_to_postgres(&location)?;
    }
    Ok(())
}

impl Fixture {
    fn new(wanted: ClusterBuilder, config: &str) -> Result<Fixture> {
        let mut cluster = wanted.make()?;
        let shared = cluster.folder.join("mnt");
        std::fs::create_dir(&shared)?;
        for index in 0..cluster.members.len() {
            make_locations(&cluster.members[index])?;
            cluster.edit_config(index, "[postgres]\n", &format!("[postgres]\n{config}"))?;
            let member = &mut cluster.members[index];
            let (own, shared) = (volume(member), shared.display().to_string());
            let own = own.display().to_string();
            let words = ["unshare", "--mount", "sh", "-c", MOUNT, &own, &shared];
            member.wrapper = words.map(str::to_owned).to_vec();
        }
        cluster.start_all()?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
        Ok(Fixture { cluster, shared })
    }

    fn run(&self, sql: &str) -> Result<Vec<String>> {
        self.cluster
            .sql(self.cluster.wait_primary(WAIT_TIMEOUT)?, sql)
    }

    /// Backs up a standby, which waits for the next checkpoint because the backup must start after
    /// the new tablespace was created.
    fn back_up_a_new_one(&self) -> Result<()> {
        let waits = || {
            self.cluster
                .members
                .iter()
                .any(|it| std::fs::read_to_string(it.log()).is_ok_and(|log| log.contains(WAITS)))
        };
        std::thread::scope(|scope| {
            let backup = scope.spawn(|| self.cluster.ctl(&["backup", "create"]));
            wait_until("the backup to wait", WAIT_TIMEOUT, || {
                if waits() {
                    Ok(())
                } else {
                    Err("it does not".to_owned())
                }
            })?;
            self.run("CHECKPOINT")?;
            let output = backup.join().map_err(|_| anyhow::anyhow!("it panicked"))?;
            output.map(drop)
        })
    }

    fn create(&self, name: &str) -> Result<()> {
        let location = self.shared.join(name).display().to_string();
        self.run(&format!("CREATE TABLESPACE {name} LOCATION '{location}'"))?;
        self.run(&format!(
            "CREATE TABLE in_{name} TABLESPACE {name} AS SELECT generate_series(1, 1000) AS i"
        ))
        .map(drop)
    }

    /// Waits until every member has these tablespaces at their locations, and this many rows in
    /// `in_fast`.
    fn wait_for(&self, names: &[&str], rows: &str) -> Result<()> {
        let places = names
            .iter()
            .map(|name| format!("{name} {}", self.shared.join(name).display()));
        let places = places.collect::<Vec<_>>().join(", ");
        for (index, member) in self.cluster.members.iter().enumerate() {
            let ask = |sql: &str| self.cluster.sql(index, sql);
            wait_until(
                &format!("{rows} rows on {}", member.name),
                WAIT_TIMEOUT,
                || match (ask(WHERE), ask("SELECT count(*)::text FROM in_fast")) {
                    (Ok(there), Ok(found)) if there == [&*places] && found == [rows] => Ok(()),
                    other => Err(format!("{other:?}")),
                },
            )?;
        }
        Ok(())
    }

    /// The commit waits for an acknowledgement that never comes, and ends with the epoch.
    fn write_a_tail(&self, member: usize) -> Command {
        let address = &self.cluster.members[member].host.address;
        let mut psql = self.cluster.clients.command(Path::new("timeout"));
        psql.args(["5", "psql", "-h", address, "-U", "postgres"]);
        psql.env("PGPASSWORD", PASSWORD);
        psql.args([
            "-c",
            "CREATE TABLE tail AS SELECT repeat('x', 100) FROM generate_series(1, 10000)",
        ]);
        psql
    }

    /// Our temporary directories inside the tablespace locations.
    fn left(&self) -> Vec<String> {
        let places = self
            .cluster
            .members
            .iter()
            .flat_map(|member| ["fast", "late"].map(|name| volume(member).join(name)));
        let entries = places.flat_map(|index| std::fs::read_dir(index).into_iter().flatten());
        let paths = entries
            .flatten()
            .map(|entry| entry.path().display().to_string());
        paths
            .filter(|it| it.contains("pgsql_tmp_clusterd_"))
            .collect()
    }
}

#[test]
fn restore_with_tablespaces_is_reverted_after_a_failover() -> Result<()> {
    let fixture = Fixture::new(ClusterBuilder::new("spaces-put-back").repository(), "")?;
    fixture.create("fast")?;
    fixture.back_up_a_new_one()?;
    fixture.run("INSERT INTO in_fast SELECT generate_series(1001, 1500)")?;
    let time = fixture.run(NOW)?.concat();
    fixture.run("DELETE FROM in_fast WHERE i > 10")?;
    fixture.create("late")?;
    fixture.cluster.wait_archived()?;

    let restore = ["restore", "--yes", "--to", &time, "--timeout", LONG];
    println!("{}", fixture.cluster.ctl(&restore)?);
    fixture.cluster.wait_replicating(WAIT_TIMEOUT * 2)?;
    fixture.wait_for(&["fast"], "1500")?;

    // An old primary returns with diverged WAL. pg_rewind would remove the pre-restore data in
    // those directories.
    let primary = fixture.cluster.wait_primary(WAIT_TIMEOUT)?;
    fixture.run("INSERT INTO in_fast VALUES (0)")?;
    let moved = volume(&fixture.cluster.members[primary]).join("fast/pgsql_tmp_clusterd_aside");
    let kept = fingerprint(&moved)?;
    fixture.cluster.isolate(primary)?;
    let _ = Host::run(fixture.write_a_tail(primary));
    fixture.cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    fixture.run("INSERT INTO in_fast VALUES (0)")?;
    fixture.cluster.members[primary].heal()?;
    fixture.cluster.wait_replicating(WAIT_TIMEOUT * 2)?;
    fixture.wait_for(&["fast"], "1502")?;

    ensure!(fingerprint(&moved)? == kept, "the pre-restore data changed");
    let log = std::fs::read_to_string(fixture.cluster.members[primary].log())?;
    ensure!(
        log.contains("which pg_rewind would delete"),
        "it was rewound, or did not have to be"
    );

    println!("{}", fixture.cluster.ctl(&["restore", "undo", "--yes"])?);
    fixture.cluster.wait_replicating(WAIT_TIMEOUT * 2)?;
    fixture.wait_for(&["fast", "late"], "10")?;
    ensure!(fixture.run("SELECT count(*)::text FROM in_late")? == ["1000"]);

    fixture.cluster.ctl(&restore)?;
    fixture.cluster.wait_replicating(WAIT_TIMEOUT * 2)?;
    fixture.wait_for(&["fast"], "1500")?;
    fixture.cluster.ctl(&["restore", "confirm", "--yes"])?;
    wait_until(
        "the pre-restore data is removed",
        WAIT_TIMEOUT,
        || match fixture.left() {
            left if left.is_empty() => Ok(()),
            left => Err(format!("{left:?}")),
        },
    )?;
    fixture.wait_for(&["fast"], "1500")?;
    fixture.cluster.finish()
}

#[test]
fn pgbackrest_backup_restores_tablespaces() -> Result<()> {
    let fixture = Fixture::new(ClusterBuilder::new("spaces-pgbackrest").pgbackrest(), "")?;
    fixture.create("fast")?;
    fixture.cluster.ctl(&["backup", "create"])?;
    // pgBackRest reports the end of a backup in whole seconds.
    fixture
        .run("SELECT pg_sleep_until(date_trunc('second', now()) + interval '1 second')::text")?;
    fixture.run("INSERT INTO in_fast SELECT generate_series(1001, 1500)")?;
    let time = fixture.run(NOW)?.concat();
    fixture.run("DELETE FROM in_fast WHERE i > 10")?;
    fixture.cluster.wait_archived()?;
    let copy = fixture.cluster.restore("copy", &["--to", &time])?;
    let found = copy.sql("SELECT count(*) FROM in_fast")?;
    ensure!(found == ["1500"], "{found:?}");
    copy.remove()?;
    let drill = fixture.cluster.ctl(&["dr", "drill", "restore", "--yes"]);
    drill.context("a restore drill")?;
    fixture
        .cluster
        .ctl(&["restore", "--yes", "--to", &time, "--timeout", LONG])?;
    fixture.cluster.wait_replicating(WAIT_TIMEOUT * 2)?;
    fixture.wait_for(&["fast"], "1500")?;
    fixture.cluster.finish()
}

fn run(cluster: &Cluster, program: &Path, arguments: &[&str]) -> Result<String> {
    let mut command = cluster.clients.command_as_postgres(program);
    command.args(arguments);
    Host::run(command)
}

/// Restores on the clients' host, where the volume is not mounted.
fn restore_a_snapshot(fixture: &Fixture) -> Result<()> {
    let cluster = &fixture.cluster;
    let output = cluster.ctl(&["snapshot", "create", "--plain"])?;
    let uuid = output.lines().find_map(|line| line.strip_prefix("uuid = "));
    let uuid = uuid.context("its name")?;
    wait_until("the snapshot", WAIT_TIMEOUT, || {
        match cluster.ctl(&["snapshot", "status", uuid]) {
            Ok(output) if output.contains("status = completed") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    let file = cluster.folder.join("snapshot.tar");
    let mut download = cluster.ctl_command(&["snapshot", "download", uuid])?;
    let answer = download.stdout(std::fs::File::create(&file)?).status()?;
    ensure!(answer.success(), "{answer}");

    let home = cluster.folder.join("of-snapshot");
    std::fs::create_dir(&home)?;
    chown_to_postgres(&home)?;
    let (data, fast) = (home.join("data"), home.join("fast"));
    let path = |path: &Path| path.display().to_string();
    let (file, into) = (path(&file), path(&data));
    let bin = path(&cluster.members[0].bin);
    let original = path(&fixture.shared.join("fast"));
    let words = [
        "snapshot",
        "restore",
        &file,
        "--into",
        &into,
        "--bin-dir",
        &bin,
    ];
    let refused = run(cluster, &cluster.backup_program(), &words);
    let message = format!("{:#}", refused.expect_err("the tablespace has no location"));
    ensure!(message.contains(&original) && !data.exists(), "{message}");
    let mapping = format!("{original}={}", fast.display());
    let words = [&words[..], &["--tablespace-mapping", &mapping]].concat();
    let output = run(cluster, &cluster.backup_program(), &words)?;
    ensure!(
        output.contains("all files match the backup manifest"),
        "{output}"
    );
    let found = std::fs::read_dir(&fast)?.count();
    ensure!(found == 1, "{found} entries in {}", fast.display());
    Ok(())
}

#[test]
fn incremental_backups_rebuild_members_and_clusters_with_tablespaces() -> Result<()> {
    let wanted = ClusterBuilder::new("spaces-copied").major(17).repository();
    let methods = "clone_methods = [\"repository\", \"basebackup\"]\n";
    let mut fixture = Fixture::new(wanted, methods)?;
    fixture
        .cluster
        .ctl(&["settings", "set", "incrementals=2", "--yes"])?;
    fixture.create("fast")?;
    fixture.back_up_a_new_one()?;
    fixture.run("INSERT INTO in_fast SELECT generate_series(1001, 1500)")?;
    let output = fixture.cluster.ctl(&["backup", "create", "-o", "json"])?;
    ensure!(
        output.contains("since "),
        "it is no incremental one: {output}"
    );
    fixture.run("INSERT INTO in_fast VALUES (0)")?;
    fixture.cluster.wait_archived()?;

    // Re-clone a standby over its existing data.
    let primary = fixture.cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let name = fixture.cluster.members[standby].name.clone();
    fixture.cluster.ctl(&["reinit", &name, "--yes"])?;
    ensure!(
        fixture.cluster.wait_replicating(WAIT_TIMEOUT * 2)? == primary,
        "the primary changed"
    );
    let log = std::fs::read_to_string(fixture.cluster.members[standby].log())?;
    ensure!(
        log.contains("finished building the standby's data directory"),
        "the standby was cloned from a server"
    );
    fixture.wait_for(&["fast"], "1501")?;

    // A standalone restore gets its own tablespace directories.
    let copy = fixture.cluster.restore("copy", &["--latest"])?;
    let found = copy.sql("SELECT count(*) FROM in_fast")?;
    ensure!(found == ["1501"], "{found:?}");
    copy.remove()?;

    restore_a_snapshot(&fixture)?;

    // A new cluster after every host and volume is lost, with a tablespace that is in no backup.
    fixture.create("late")?;
    fixture.cluster.wait_archived()?;
    // A member has that tablespace already, so its rebuild fails, with or without Landlock.
    let refused = fixture
        .cluster
        .ctl(&["reinit", &name, "--from-backup", "--yes"]);
    let message = format!("{:#}", refused.expect_err("no backup has the tablespace"));
    ensure!(message.contains("take another backup"), "{message}");
    let left = fixture.left();
    ensure!(!left.iter().any(|it| it.ends_with("_clone")), "{left:?}");
    for member in &mut fixture.cluster.members {
        member.wipe_disk()?;
        std::fs::remove_dir_all(volume(member))?;
        make_locations(member)?;
    }
    let old = fixture.cluster.repository();
    let new = fixture.cluster.folder.join("repository-2");
    std::fs::create_dir(&new)?;
    chown_to_postgres(&new)?;
    for member in 0..3 {
        let words = format!("repository = \"{}\"", old.display());
        let own = format!("repository = \"{}\"", new.display());
        fixture.cluster.edit_config(member, &words, &own)?;
        let first = format!("[bootstrap.restore]\n{words}\n\n[[members]]");
        fixture.cluster.edit_config(member, "[[members]]", &first)?;
    }
    fixture.cluster.start_all()?;
    fixture.cluster.wait_replicating(WAIT_TIMEOUT * 2)?;
    fixture.wait_for(&["fast", "late"], "1501")?;
    ensure!(fixture.run("SELECT count(*)::text FROM in_late")? == ["1000"]);
    ensure!(fixture.left().is_empty(), "{:?}", fixture.left());
    fixture.cluster.finish_with(&["no-backup"])
}
