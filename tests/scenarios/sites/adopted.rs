//! Two sites for an adopted database with a tablespace, verified TLS and a CA for each site.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer::{clock, require_no_overlap};
use cluster_tests::cluster::config::TOKEN;
use cluster_tests::production::Profile;
use cluster_tests::production::sites::SECOND_TOKEN;
use cluster_tests::{Cluster, Sites, WAIT_TIMEOUT, Writers, wait_until};

use super::history::{ROWS, wait_rows};

const IS_ENCRYPTED: &str =
    "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_replication USING (pid)";

fn wait_for_write(writers: &Writers) -> Result<()> {
    let since = clock();
    wait_until("a write", WAIT_TIMEOUT, || {
        let row = writers.newest_after(since);
        row.map(drop).ok_or_else(|| "none".to_owned())
    })
}

/// Switches over once a dry run finds that `active` will be able to follow `passive`.
fn switch(active: &Cluster, passive: &Cluster, options: &[&str]) -> Result<()> {
    let run = |last: &str| active.ctl(&[options, &["site", "switchover", last]].concat());
    wait_until("a dry run without a warning", WAIT_TIMEOUT, || {
        match run("--dry-run") {
            Ok(output) if !output.contains("unable to follow") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    run("--yes")?;
    Sites::wait_standby_leader(active, 2 * WAIT_TIMEOUT).context("follow the other site")?;
    let encrypted = passive.sql(0, IS_ENCRYPTED)?;
    ensure!(encrypted == ["t"], "replication does not use TLS");
    Ok(())
}

fn switch_there_and_back_under_load(sites: &Sites, second_token: &[&str]) -> Result<()> {
    let (first, second) = (&sites.first, &sites.second);
    let before = sites.incarnations()?;
    first.make_table()?;
    // Only the rules that were imported at the first site admit its clients at the second.
    let [at_first, at_second] = [(first, 0), (second, 100)].map(|(site, number)| {
        let mut options = site.writer_options(1);
        (options.first, options.pause) = (number, Duration::from_millis(20));
        first.writers(&options)
    });
    wait_for_write(&at_first)?;
    switch(first, second, &[]).context("switch over")?;
    wait_for_write(&at_second).context("write at the second site")?;
    switch(second, first, second_token).context("switch back")?;
    wait_for_write(&at_first).context("write at the first site")?;

    let mut history = at_first.stop();
    history.merge(at_second.stop());
    require_no_overlap(&history)?;
    let missing = first.missing(0, &history)?;
    ensure!(missing.is_empty(), "rows are lost: {missing:?}");
    ensure!(
        sites.incarnations()? == before,
        "a member was cloned or rewound"
    );
    Ok(())
}

#[test]
fn adopted_database_with_tls_switches_sites_and_survives_a_disaster() -> Result<()> {
    let profile = Profile {
        client_certificates: true,
        ..Profile::from_seed(15)
    };
    let mut sites = Sites::adopted("adopted", 15, &profile)?;
    let token_file = sites.second_token_file().display().to_string();
    let token = ["--token-file", token_file.as_str()];
    let create = "CREATE TABLE t TABLESPACE fast AS SELECT 1 AS n";
    sites.first.sql(0, create)?;
    let no_replication = "hba.1=host replication all all reject";
    let set = ["settings", "set", no_replication, "--yes"];
    sites.first.ctl(&set)?;
    wait_until("the pairing", 2 * WAIT_TIMEOUT, || {
        sites.pair_adopted().map_err(|error| format!("{error:#}"))
    })?;
    Sites::wait_standby_leader(&sites.second, 3 * WAIT_TIMEOUT).context("clone the database")?;

    let address = &sites.second.clients.address;
    let clients = format!("hba.10=host all dba {address}/32 scram-sha-256");
    let set = ["settings", "set", clients.as_str(), "--yes"];
    ensure!(sites.second.ctl(&set).is_err(), "the tokens are the same");
    sites.second.ctl(&[&token[..], &set[..]].concat())?;
    wait_rows(&sites.second, 0, "1").context("read the tablespace at the second site")?;

    switch_there_and_back_under_load(&sites, &token)?;

    sites.first.sql(0, "INSERT INTO t VALUES (2)")?;
    wait_rows(&sites.second, 0, "1,2").context("replicate before the disaster")?;
    sites.cut_link()?;
    sites.first.sql(0, "INSERT INTO t VALUES (-1)")?;
    sites.first.members[0].kill_host()?;
    let handoff = ["handoff", "database", "--yes", "--timeout", "2m"];
    let handed = sites.second.ctl(&[&token[..], &handoff[..]].concat());
    handed.context("handoff database")?;
    sites.second.sql(0, "INSERT INTO t VALUES (3)")?;
    ensure!(sites.second.sql(0, ROWS)? == ["1,2,3"]);

    sites.heal_link()?;
    let canary = sites.first.canary(0);
    sites.first.members[0].start()?;
    Sites::wait_standby_leader(&sites.first, 3 * WAIT_TIMEOUT).context("rejoin the first site")?;
    wait_rows(&sites.first, 0, "1,2,3").context("read at the first site")?;
    let written = canary.count();
    canary.stop();
    ensure!(written == 0, "the replaced site accepted {written} writes");
    let log = std::fs::read_to_string(sites.first.members[0].log())?;
    for expected in ["kept a copy of the data", "rewound the data directory"] {
        ensure!(log.contains(expected), "the log lacks `{expected}`");
    }
    // Only a caller with a role sees the problems.
    sites.second.edit_config(0, SECOND_TOKEN, TOKEN)?;
    sites.second.members[0].terminate_daemon()?;
    sites.second.members[0].start()?;
    sites.finish_with(&[
        "site-diverged-copy",
        "site-settings-incompatible",
        "site-unprotected",
    ])
}
