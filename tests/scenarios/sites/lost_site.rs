//! The runbook for a lost site, as written, with a standby cluster that survives.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::config::TOKEN;
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, Runbook, Sites, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

use super::handoff::{REFUSED, fails, one_member, wait_rows};
use crate::endpoint::pooler::{ADMIN_PASSWORD, PORT, Pooler, psql_at};

/// Starts a PgBouncer on the host of the site's only member, which points it at the primary.
fn start_pooler(site: &Cluster, directory: &Path) -> Result<Pooler> {
    let (member, file) = (&site.members[0], directory.join("primary.ini"));
    fs::write(&file, "")?;
    chown_to_postgres(directory)?;
    let (host, file) = (&member.host.address, file.display());
    let table = format!(
        "\n[pgbouncer]\naddresses = [\"{host}:{PORT}\"]\nuser = \"clusterd\"\n\
         password = \"{ADMIN_PASSWORD}\"\nlocal = \"127.0.0.1:{PORT}\"\ninclude_file = \"{file}\"\n"
    );
    let config = member.config_file();
    fs::write(&config, fs::read_to_string(&config)? + &table)?;
    let folder = site.folder.join("pgbouncer");
    fs::create_dir(&folder)?;
    let include = format!("%include {file}\n");
    Pooler::start_on(&member.host, folder, "transaction", &include)
}

/// Replaces the lost site by a new standby cluster, and pairs with it.
fn add_passive_site(book: &mut Runbook, new: &mut Cluster, active: &Cluster) -> Result<()> {
    new.members[0].wipe_disk()?;
    let source = Sites::address(active);
    let settings = format!("\n[settings]\nstandby_cluster = \"{source}\"\n");
    let config = new.members[0].config_file();
    fs::write(&config, fs::read_to_string(&config)? + &settings)?;
    new.edit_config(0, "\"lost-first\"", "\"lost-third\"")?;
    new.start_all()?;
    Sites::wait_standby_leader(new, WAIT_TIMEOUT).context("start the new site")?;

    let token = active.folder.join("new-site-token");
    write_private(&token, TOKEN)?;
    book.set("ENDPOINTS", &new.members[0].grpc());
    book.set("FILE", &token.display().to_string());
    let protect = "clusterctl handoff protect --other-endpoints ENDPOINTS --other-token-file FILE";
    let arguments = book.arguments(protect)?;
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    fails(active, &arguments, REFUSED, "unpair")?;
    book.run(active, "clusterctl site unpair", &["--yes"])?;
    let shown: Value = serde_json::from_str(&book.run(active, protect, &["-o", "json"])?)?;
    ensure!(
        shown["is_unprotected"] == false && shown["pairing"]["dry_run"] == false,
        "{shown}"
    );
    book.run(active, "clusterctl site status", &[])?;
    Sites::wait_switchable(active, new)?;
    active.sql(0, "INSERT INTO t VALUES (3)")?;
    wait_rows(new, 0, "t", 3)
}

#[test]
fn the_runbook_moves_clients_and_schedules_and_adds_a_passive_site() -> Result<()> {
    let book = Runbook::read("runbooks/lost-site.md")?;
    let mut book = book.section("Hand off to a standby cluster")?;
    let second = one_member("lost-second").repository();
    let mut sites = Sites::make(one_member("lost-first"), second)?;
    let directory = tempfile::tempdir()?;
    let pooler = start_pooler(&sites.second, directory.path())?;
    sites.start_all()?;
    let schedule = "prune_schedule=daily 03:00";
    sites.first.ctl(&["settings", "set", schedule, "--yes"])?;
    sites.pair(&[]).context("pair the sites")?;
    let Sites { first, second } = &mut sites;
    first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    wait_rows(second, 0, "t", 1)?;
    first.members[0].kill_host()?;

    let report = "clusterctl handoff report-timestamp --all-members";
    book.run(second, report, &[])?;
    book.set("TIME", "15 minutes ago");
    let patience = ["--yes", "--timeout", "2min"];
    let database = "clusterctl handoff database --oldest-acceptable TIME";
    book.run(second, database, &patience)?;
    book.run(second, "clusterctl handoff finish", &patience)?;

    let host = second.members[0].host.address.clone();
    let dsn = book.run(second, "clusterctl dsn --role primary", &[])?;
    ensure!(dsn.contains(&host), "{dsn}");
    ensure!(second.get(0, "/primary")?.status == 200, "/primary");
    let insert = "INSERT INTO t VALUES (2)";
    wait_until("a write through PgBouncer", WAIT_TIMEOUT, || {
        psql_at(second, &host, "postgres", insert).map_err(|error| format!("{error:#}"))
    })?;
    drop(pooler);
    let settings = second.read(0, "/config")?.json().to_string();
    ensure!(settings.contains("daily 03:00"), "{settings}");

    let shown = book.run(second, "clusterctl handoff status", &[])?;
    ensure!(!shown.contains("unprotected"), "{shown}");
    let shown = book.run(second, "clusterctl dr status", &[])?;
    for words in ["after the promotion of this site", "test restore after"] {
        ensure!(shown.contains(words), "{shown}");
    }

    add_passive_site(&mut book, first, second)?;
    book.require_all_executed(&[])?;
    sites.finish()
}
