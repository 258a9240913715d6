//! Every reader of an archive crosses the timeline ids that a paired site skips.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::{Cluster, ClusterBuilder, Sites, WAIT_TIMEOUT, wait_until};

use super::history::{ROWS, history, one_member, wait_rows};

/// Creates a first site, and a second one that also reads its repository.
fn make(first: ClusterBuilder, second: &str) -> Result<Sites> {
    let sites = Sites::make(first, one_member(second))?;
    let mut table = "\n[standby_cluster]\n".to_owned();
    for option in sites.first.repository_arguments().chunks(2) {
        let key = option[0].trim_start_matches('-');
        table.push_str(&format!("{key} = \"{}\"\n", option[1]));
    }
    let config = sites.second.members[0].config_file();
    fs::write(&config, fs::read_to_string(&config)? + &table)?;
    Ok(sites)
}

/// Where the old copy of the data is recovered without Matriarch.
fn copy_dir(sites: &Sites) -> PathBuf {
    sites.first.folder.join("copy")
}

/// Crashes the primary, which begins a timeline, and returns that timeline.
fn crash(site: &Cluster) -> Result<u32> {
    let (before, _) = history(site)?;
    site.members[0].kill_postmaster()?;
    wait_until("a new timeline", WAIT_TIMEOUT, || match history(site) {
        Ok((timeline, _)) if timeline > before => Ok(timeline),
        other => Err(format!("{other:?}")),
    })
}

/// Recovers a data directory with PostgreSQL alone and its default target, the latest timeline.
/// Returns the rows.
fn recover_by_hand(site: &Cluster, data: &Path, restore_command: &str) -> Result<String> {
    for name in ["standby.signal", "postmaster.pid"] {
        fs::remove_file(data.join(name)).with_context(|| format!("remove {name}"))?;
    }
    let settings = format!(
        "restore_command = '{restore_command}'\nlisten_addresses = ''\narchive_mode = off\n\
         unix_socket_directories = '.'\ndynamic_shared_memory_type = mmap\n"
    );
    for (name, text) in [
        ("postgresql.auto.conf", settings.as_str()),
        ("pg_hba.conf", "local all all trust\n"),
        ("recovery.signal", ""),
    ] {
        fs::write(data.join(name), text)?;
        chown_to_postgres(&data.join(name))?;
    }
    let command = |name: &str| {
        let program = site.members[0].bin.join(name);
        site.clients.command_as_postgres(&program)
    };
    let log = data.join("recovery.log");
    let pg_ctl = |verb: &str| {
        let mut pg_ctl = command("pg_ctl");
        pg_ctl.args([verb, "-m", "immediate", "-D"]).arg(data);
        pg_ctl.arg("-l").arg(&log);
        Host::run(pg_ctl)
    };
    let query = format!("SELECT ({ROWS}) WHERE NOT pg_is_in_recovery()");
    let rows = pg_ctl("start").and_then(|_| {
        wait_until("the end of recovery", 2 * WAIT_TIMEOUT, || {
            let mut psql = command("psql");
            psql.args(["-XAt", "-d", "postgres", "-c", &query, "-h"]);
            psql.arg(data);
            match Host::run(psql) {
                Ok(rows) if !rows.trim().is_empty() => Ok(rows.trim().to_owned()),
                other => Err(format!("{other:?}")),
            }
        })
    });
    let rows = rows.with_context(|| format!("{:?}", fs::read_to_string(&log)))?;
    pg_ctl("stop")?;
    Ok(rows)
}

/// Writes rows on both sides of a gap, and reads them with a restore, a warm site, and PostgreSQL
/// with `restore_command`.
fn cross_a_gap(mut sites: Sites, restore_command: &str) -> Result<()> {
    sites.start_all()?;
    sites.pair(&[]).context("pair the sites")?;
    sites.first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    let backup = sites.first.ctl(&["backup", "create"]);
    backup.context("take a backup")?;
    wait_rows(&sites.second, 0, "1").context("replicate")?;
    sites.second.members[0].kill_host()?;
    sites.cut_link()?;
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(sites.second.members[0].data_dir());
    copy.arg(copy_dir(&sites));
    Host::run(copy)?;

    let first = &sites.first;
    let before = crash(first)?;
    first.sql(0, "INSERT INTO t VALUES (2)")?;
    first.wait_archived()?;
    let after = crash(first)?;
    ensure!(after > before + 1, "no id was skipped: {before}, {after}");
    first.sql(0, "INSERT INTO t VALUES (3)")?;
    first.wait_archived()?;

    sites.second.members[0].start()?;
    let restored = sites.first.restore("latest", &["--latest"]);
    let restored = restored.context("restore the backup")?;
    let rows = restored.sql(ROWS)?;
    ensure!(rows == ["1,2,3"], "the restored copy has {rows:?}");
    restored.remove()?;
    let rows = recover_by_hand(&sites.first, &copy_dir(&sites), restore_command)?;
    ensure!(rows == "1,2,3", "plain recovery ended with {rows}");
    wait_rows(&sites.second, 0, "1,2,3").context("replay the archive at the second site")?;

    sites.heal_link()?;
    Sites::wait_standby_leader(&sites.second, 2 * WAIT_TIMEOUT).context("stream again")?;
    sites.finish()
}

#[test]
fn built_in_and_external_archives_are_read_across_a_gap() -> Result<()> {
    let sites = make(one_member("gap-a").repository(), "gap-b")?;
    let archive = sites.first.folder.join("archive");
    fs::create_dir(&archive)?;
    chown_to_postgres(&archive)?;
    let archive = archive.display();
    let restore_command = format!("cp {archive}/%f %p");
    let commands = format!(
        "[postgres.parameters]\nrestore_command = \"{restore_command}\"\narchive_command = \
         \"test ! -f {archive}/%f && cp %p {archive}/new && mv {archive}/new {archive}/%f\""
    );
    let first = &sites.first;
    first.edit_config(0, "[postgres.parameters]", &commands)?;
    cross_a_gap(sites, &restore_command)
}

#[test]
fn pgbackrest_archive_is_read_across_a_gap() -> Result<()> {
    let sites = make(one_member("stanza-a").pgbackrest(), "stanza-b")?;
    let restore_command = format!(
        "pgbackrest --config={} --stanza=main --pg1-path={} archive-get %f %p",
        sites.first.folder.join("pgbackrest.conf").display(),
        copy_dir(&sites).display()
    );
    cross_a_gap(sites, &restore_command)
}
