//! Standalone restores that continue, replace existing data, or leave out databases.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cluster_tests::ClusterBuilder;

use super::{ROWS, Site, refusal, word_after};

fn list(directory: &Path) -> Result<Vec<PathBuf>> {
    fs::read_dir(directory)?
        .map(|entry| Ok(entry?.path()))
        .collect()
}

impl Site {
    fn restore_copy(&self, arguments: &[&str]) -> Result<String> {
        Ok(self.0.restore("copy", arguments)?.output)
    }

    fn in_copy(&self, database: &str, sql: &str) -> Result<String> {
        let copy = self.0.folder.join("restored/copy");
        self.run(
            "psql",
            &["-h", &copy.to_string_lossy(), "-XAtc", sql, database],
        )
    }

    fn in_database(&self, database: &str, sql: &str) -> Result<String> {
        let conninfo = format!("{} dbname={database}", self.own_conninfo());
        self.run("psql", &["-XAtc", sql, &conninfo])
    }

    fn pg_ctl(&self, data: &Path, verb: &str) -> Result<String> {
        let data = data.to_string_lossy();
        self.run("pg_ctl", &["-D", &data, "-l", "/dev/null", verb])
    }
}

#[test]
fn a_restore_continues_and_replaces_only_what_it_may() -> Result<()> {
    let site = Site::backed_up(ClusterBuilder::new("continued"))?;
    let (first, second) = (site.insert(1)?, site.insert(2)?);
    site.insert(3)?;
    site.0.wait_archived()?;
    let copy = site.0.folder.join("restored/copy");

    let failing = [
        "--to",
        &first,
        "--parameter",
        "shared_preload_libraries=missing",
    ];
    refusal(site.restore_copy(&failing), "is unfinished")?;
    fs::write(
        copy.join("postgresql.conf"),
        "restore_command = false\nlisten_addresses = ''\nunix_socket_directories = '.'\nhot_standby = off\n",
    )?;
    refusal(site.pg_ctl(&copy, "start"), "could not start")?;
    let marker = copy.join("clusterd-unfinished-restore");
    let other_run = fs::File::open(&marker)?;
    other_run.lock()?;
    refusal(site.restore_copy(&[]), "another restore")?;
    // The other run was killed, and is slow to exit.
    std::thread::spawn(move || {
        std::thread::sleep(std::time::Duration::from_secs(2));
        drop(other_run);
    });
    let state = fs::read(marker.join("state.json"))?;
    let output = site.restore_copy(&["--to", &first])?;
    ensure!(!output.contains("Fetched"), "{output}");

    // This is what a command leaves that is killed while its server replays.
    site.directory("restored/copy/clusterd-unfinished-restore")?;
    fs::write(marker.join("state.json"), state)?;
    let output = site.restore_copy(&["--to", &second])?;
    ensure!(!output.contains("Fetched"), "{output}");
    assert_eq!(site.in_copy("postgres", ROWS)?, "1,2");

    let delta = ["--to", &first, "--delta", "--yes"];
    refusal(site.restore_copy(&[]), "not empty")?;
    refusal(site.restore_copy(&delta), "a server is running")?;
    site.pg_ctl(&copy, "stop")?;
    refusal(site.restore_copy(&["--delta"]), "--yes")?;
    let foreign = site.directory("foreign")?;
    site.run("initdb", &["--no-sync", &foreign.to_string_lossy()])?;
    for (into, reason) in [
        (site.0.members[0].data_dir(), "a cluster member"),
        (foreign.join("base"), "not a data directory"),
        (foreign.clone(), "another database system"),
    ] {
        let arguments = ["--delta", "--yes", "--into", &into.to_string_lossy()];
        refusal(site.tool("restore", &arguments), reason)?;
    }

    fs::remove_dir_all(copy.join("pg_wal"))?;
    symlink(foreign.join("pg_wal"), copy.join("pg_wal"))?;
    let modified = || foreign.join("pg_wal").metadata()?.modified();
    let before = modified()?;
    let output = site.restore_copy(&delta)?;
    let reused: u64 = word_after(&output, "and reused ")?.parse()?;
    ensure!(reused > 10 << 20, "{output}");
    assert_eq!(site.in_copy("postgres", ROWS)?, "1");
    assert_eq!(modified()?, before);
    site.pg_ctl(&copy, "stop")?;

    // Damage that only reading the newest backup shows.
    site.0.ctl(&["backup", "create"])?;
    site.0.wait_archived()?;
    let system = site.sql("SELECT system_identifier FROM pg_control_system()")?;
    let backups = list(&site.0.repository().join(system).join("backup"))?;
    for object in list(backups.iter().max().context("no backup")?)? {
        if !object.ends_with("manifest.json") {
            fs::write(&object, vec![7; usize::try_from(object.metadata()?.len())?])?;
        }
    }
    let output = site.restore_copy(&["--delta", "--yes"])?;
    ensure!(output.contains("is damaged"), "{output}");
    assert_eq!(site.in_copy("postgres", ROWS)?, "1,2,3");

    // No archive has what this promoted copy writes.
    site.in_copy("postgres", "CREATE TABLE last_words ()")?;
    site.pg_ctl(&copy, "stop")?;
    site.restore_copy(&["--delta", "--yes"])?;
    let mut grep = std::process::Command::new("grep");
    grep.args(["-rq", "last_words"])
        .arg(copy.join("clusterd-unarchived-wal"));
    ensure!(grep.status()?.success(), "the unarchived WAL is lost");

    // The copy survives if no backup can replace it.
    site.in_copy("postgres", "INSERT INTO kept VALUES (4)")?;
    site.pg_ctl(&copy, "stop")?;
    for object in list(backups.iter().min().context("no backup")?)? {
        if object
            .file_name()
            .is_some_and(|it| it.as_encoded_bytes().starts_with(b"pack."))
        {
            fs::write(&object, vec![7; usize::try_from(object.metadata()?.len())?])?;
        }
    }
    refusal(site.restore_copy(&["--delta", "--yes"]), "is unchanged")?;
    site.pg_ctl(&copy, "start")?;
    assert_eq!(site.in_copy("postgres", ROWS)?, "1,2,3,4");
    site.pg_ctl(&copy, "stop")?;
    site.0.finish_with(&["archive-audit", "no-backup"])
}

#[test]
fn one_database_is_restored_while_the_others_change() -> Result<()> {
    restores_one_database(ClusterBuilder::new("one-database").repository())
}

#[test]
fn one_database_is_restored_from_pgbackrest() -> Result<()> {
    restores_one_database(ClusterBuilder::new("one-of-stanza").pgbackrest())
}

fn restores_one_database(wanted: ClusterBuilder) -> Result<()> {
    let site = Site::start(wanted.members(1, 0))?;
    for name in ["shop", "large", "dropped"] {
        site.sql(&format!("CREATE DATABASE {name}"))?;
    }
    site.in_database(
        "large",
        "CREATE TABLE t AS SELECT generate_series(1, 100000) n",
    )?;
    let file = site.in_database("large", "SELECT pg_relation_filepath('t')")?;
    site.in_database("shop", "CREATE TABLE kept AS SELECT 1 n")?;
    site.0.ctl(&["backup", "create"])?;
    site.in_database("large", "INSERT INTO t VALUES (0)")?;
    let has_strategy = site.sql("SELECT current_setting('server_version_num')::int >= 150000")?;
    let strategy = if has_strategy == "t" {
        "STRATEGY file_copy"
    } else {
        ""
    };
    site.sql(&format!(
        "CREATE DATABASE derived TEMPLATE large {strategy}"
    ))?;
    site.sql("ALTER DATABASE large RENAME TO renamed")?;
    site.sql("DROP DATABASE dropped")?;
    site.in_database("shop", "INSERT INTO kept VALUES (2)")?;
    site.sql("SELECT pg_create_restore_point('before')")?;
    site.in_database("shop", "DROP TABLE kept")?;
    site.0.wait_archived()?;

    refusal(site.restore_copy(&["--database", "shoe"]), "\"shop\"")?;
    refusal(
        site.restore_copy(&["--database", "dropped"]),
        "was dropped before",
    )?;
    site.restore_copy(&["--database", "shop", "--name", "before"])?;
    assert_eq!(site.in_copy("shop", ROWS)?, "1,2");
    for name in ["renamed", "derived"] {
        refusal(site.in_copy(name, "SELECT 1"), "omitted-from-the-restore")?;
    }
    let copy = site.0.folder.join("restored/copy");
    let omitted = copy.join(file).metadata()?;
    ensure!(omitted.blocks() * 512 < omitted.len() / 4, "{omitted:?}");
    site.pg_ctl(&copy, "stop")?;

    let output = site.0.ctl(&[
        "restore",
        "--sandbox",
        "--name",
        "before",
        "--database",
        "shop",
    ])?;
    let host = word_after(&output, "psql 'host=")?;
    let rows = |database| site.run("psql", &["-h", host, "-XAtc", ROWS, database]);
    assert_eq!(rows("shop")?, "1,2");
    refusal(rows("renamed"), "omitted-from-the-restore")?;
    site.0.finish()
}
