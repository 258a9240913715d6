//! The connections between two sites that each have their own built-in CA.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::config::PASSWORD;
use cluster_tests::{Cluster, ClusterBuilder, Sites, WAIT_TIMEOUT, wait_until};

const UNVERIFIED: &str = "does not verify its certificates";

fn wait_status(site: &Cluster, what: &str, holds: impl Fn(&str) -> bool) -> Result<()> {
    wait_until(what, WAIT_TIMEOUT, || {
        let status = site.status().map_err(|error| format!("{error:#}"))?;
        holds(&status).then_some(()).ok_or(status)
    })
}

fn wait_text(site: &Cluster, text: &str) -> Result<()> {
    wait_status(site, text, |status| status.contains(text))
}

fn wait_true(site: &Cluster, query: &str) -> Result<()> {
    wait_until(query, WAIT_TIMEOUT, || match site.sql(0, query) {
        Ok(rows) if rows == ["t"] => Ok(()),
        other => Err(format!("{other:?}\n{}", site.status().unwrap_or_default())),
    })
}

/// Ends the stream, and waits until a new one has verified the source and brought a new row.
fn require_new_stream(active: &Cluster, passive: &Cluster, sslmode: &str) -> Result<()> {
    let end = "SELECT pid, pg_terminate_backend(pid) FROM pg_stat_replication";
    for pid in active.sql(0, end)? {
        wait_true(
            active,
            &format!("SELECT count(*) = 0 FROM pg_stat_activity WHERE pid = {pid}"),
        )?;
    }
    active.sql(0, "BEGIN READ WRITE; INSERT INTO t VALUES (1); COMMIT")?;
    let rows = active.sql(0, "SELECT count(*) FROM t")?.concat();
    wait_true(passive, &format!("SELECT count(*) = {rows} FROM t"))?;
    // After a timeline switch, the view can show `primary_conninfo` as it was written, with quotes.
    let verifies = format!("SELECT conninfo ~ 'sslmode=''?{sslmode}' FROM pg_stat_wal_receiver");
    wait_true(passive, &verifies)?;
    let encrypted = "SELECT bool_and(ssl) AND count(*) = 2 \
                     FROM pg_stat_replication JOIN pg_stat_ssl USING (pid)";
    wait_true(active, encrypted)
}

fn wait_quiet(sites: &Sites) -> Result<()> {
    for site in [&sites.first, &sites.second] {
        wait_status(site, "a healthy site without a TLS warning", |status| {
            let warns = status.contains(UNVERIFIED) || status.contains("reports are signed");
            status.contains("HEALTHY") && !warns
        })?;
    }
    Ok(())
}

/// The first clone refuses a source with another CA than the configured one.
fn clone_with_configured_ca(sites: &mut Sites) -> Result<()> {
    let first = &mut sites.first;
    first.start_all()?;
    first.wait_replicating(WAIT_TIMEOUT)?;
    first.sql(0, "CREATE TABLE t (n int)")?;
    let admission = "hba.10=host replication replicator all scram-sha-256";
    first.ctl(&["settings", "set", admission, "--yes"])?;
    first.ctl(&["tls", "enable"])?;
    let file = sites.second.folder.join("source.crt");
    fs::write(&file, first.ctl(&["tls", "ca"])?)?;
    rotate_ca(first)?;

    let table = format!("[standby_cluster]\nssl_ca = {file:?}\n\n[listen]");
    sites.second.edit_config(0, "[listen]", &table)?;
    sites.second.start_all()?;
    wait_text(&sites.second, "certificate verify failed")?;
    let version = sites.second.members[0].data_dir().join("PG_VERSION");
    ensure!(!version.exists(), "it cloned a source with another CA");
    fs::write(&file, first.ctl(&["tls", "ca"])?)?;
    Sites::wait_standby_leader(&sites.second, 2 * WAIT_TIMEOUT)?;
    require_new_stream(first, &sites.second, "verify-ca")
}

fn rotate_ca(site: &Cluster) -> Result<()> {
    site.ctl(&["tls", "rotate-ca", "--yes"])?;
    site.ctl(&["tls", "rotate-ca", "--sign", "--yes"])?;
    site.ctl(&["tls", "rotate-ca", "--finish", "--yes"])
        .map(drop)
}

fn require_foreign_client_refused(sites: &Sites) -> Result<()> {
    let out = sites.second.folder.join("operator");
    let directory = out.to_str().context("a UTF-8 path")?;
    let issue = ["tls", "issue", "eve", "--role", "admin", "--out", directory];
    sites.second.ctl(&issue)?;
    fs::write(out.join("first.crt"), sites.first.ctl(&["tls", "ca"])?)?;
    let option = |name: &str, file: &str| format!("--tls-{name}={directory}/{file}");
    let (certificate, key) = (option("cert", "client.crt"), option("key", "client.key"));
    let whoami =
        |site: &Cluster, ca| site.ctl(&["access", "whoami", &option("ca", ca), &certificate, &key]);
    sites
        .first
        .ctl(&["access", "whoami", &option("ca", "first.crt")])?;
    whoami(&sites.second, "ca.crt")?;
    let foreign = whoami(&sites.first, "first.crt");
    ensure!(
        foreign.is_err(),
        "the other site's CA authenticates a client"
    );
    Ok(())
}

/// A site that has not taken the new password reports that, and keeps streaming.
fn rotate_passwords(sites: &Sites, sslmode: &str) -> Result<()> {
    for (role, purpose) in [("rewind", "pg_rewind"), ("replication", "replication")] {
        let line = |password| format!("{role}_password = \"{password}\"");
        for site in [&sites.first, &sites.second] {
            site.edit_config(0, &line(PASSWORD), &line("the-new-password"))?;
        }
        sites.first.ctl(&["reload"])?;
        wait_text(&sites.second, &format!("for {purpose}: "))?;
        wait_text(&sites.second, "both sites have the same password")?;
        let streams = "SELECT status = 'streaming' FROM pg_stat_wal_receiver";
        wait_true(&sites.second, streams)?;
        sites.second.ctl(&["reload"])?;
        wait_quiet(sites)?;
    }
    require_new_stream(&sites.first, &sites.second, sslmode)
}

#[test]
fn sites_verify_each_other_through_rotations_and_a_switchover() -> Result<()> {
    let site = |name| ClusterBuilder::new(name).members(1, 0);
    let mut sites = Sites::make(site("tls-east"), site("tls-west"))?;
    clone_with_configured_ca(&mut sites).context("the first clone")?;
    let version = sites.first.sql(0, "SHOW server_version_num")?.concat();
    let version: u32 = version.parse()?;
    // An earlier libpq does not find IP addresses in a certificate.
    let sslmode = if version >= 150_000 {
        "verify-full"
    } else {
        "verify-ca"
    };

    sites.pair(&[])?;
    wait_text(&sites.first, UNVERIFIED)?;
    wait_text(&sites.first, "the connection is not encrypted")?;
    sites.second.ctl(&["tls", "enable"])?;
    wait_quiet(&sites)?;
    require_foreign_client_refused(&sites)?;

    let read_only = "parameters.default_transaction_read_only";
    sites
        .first
        .ctl(&["settings", "set", &format!("{read_only}=on"), "--yes"])?;
    wait_true(
        &sites.first,
        "SELECT current_setting('transaction_read_only')::bool",
    )?;
    require_new_stream(&sites.first, &sites.second, sslmode).context("a read-only default")?;
    sites
        .first
        .ctl(&["settings", "set", &format!("{read_only}=off"), "--yes"])?;

    sites.second.members[0].kill_host()?;
    rotate_ca(&sites.first)?;
    sites.second.members[0].start()?;
    require_new_stream(&sites.first, &sites.second, sslmode).context("a missed rotation")?;
    rotate_passwords(&sites, sslmode).context("new passwords")?;

    rotate_ca(&sites.second)?;
    Sites::wait_switchable(&sites.first, &sites.second)?;
    sites.first.ctl(&["site", "switchover", "--yes"])?;
    sites.second.wait_primary(WAIT_TIMEOUT)?;
    require_new_stream(&sites.second, &sites.first, sslmode).context("the other direction")?;
    wait_quiet(&sites)?;

    // A server that does not present the built-in certificate cannot be verified against its CA.
    sites
        .second
        .ctl(&["settings", "set", "parameters.ssl=off", "--yes"])?;
    wait_text(&sites.first, UNVERIFIED)?;
    sites.second.sql(0, "INSERT INTO t VALUES (2)")?;
    wait_true(&sites.first, "SELECT max(n) = 2 FROM t")?;
    sites.finish()
}
