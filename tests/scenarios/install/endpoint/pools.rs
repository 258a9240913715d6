//! Pools follow the database, and a pooler recovers from any state.

use anyhow::{Result, ensure};
use cluster_tests::debian::admin;

use super::{Site, eventually};

pub(super) const CONSOLE: &str =
    "host=/run/clusterd-pooler port=6432 user=pgbouncer dbname=pgbouncer";

fn answers(site: &Site, query: &str, expected: &str) -> Result<()> {
    eventually(query, || {
        let found = site.query("connect_timeout=5", query)?;
        ensure!(found == expected, "{found}");
        Ok(())
    })
}

pub(super) fn check_console_states(site: &Site) -> Result<()> {
    let holder = site.vip_holder()?;
    let process = || holder.sh("systemctl show -P MainPID clusterd-pooler");
    let before = process()?;
    for command in ["KILL clusterd_endpoint;", "PAUSE app;", "DISABLE app;"] {
        admin::psql(holder, CONSOLE, command)?;
        answers(site, "SELECT 1", "1")?;
    }
    assert_eq!(process()?, before, "PgBouncer was restarted");
    let metrics = holder.sh("curl -sf 127.0.0.1:8008/metrics")?;
    for name in [
        "clusterd_pooler_ready",
        "clusterd_endpoint_address_held{address=\"pooler\"",
    ] {
        ensure!(
            metrics
                .lines()
                .any(|it| it.starts_with(name) && it.ends_with(" 1")),
            "{name}: {metrics}"
        );
    }
    for name in ["clients", "server_connections", "longest_wait_seconds"] {
        ensure!(
            metrics.contains(&format!("\nclusterd_pooler_{name}{{")),
            "{name}: {metrics}"
        );
    }
    Ok(())
}

#[test]
fn busy_pools_take_up_changes_and_a_hung_pooler_is_restarted() -> Result<()> {
    let site = Site::with_addresses(&["db1"])?;
    site.query("", "CREATE TABLE t AS SELECT 1 AS a")?;
    site.application.sh("echo 'TABLE t' >/tmp/read")?;
    let prepared = format!(
        "PGPASSWORD={} pgbench -n -M prepared -f /tmp/read '{}'",
        site.password,
        site.dsn("--pooled")?
    );
    let is_prepared = || site.application.sh(&prepared).map(drop);
    // The pool has one server connection, which never expires.
    let without_expiry = "SET server_lifetime = 3600; SET server_idle_timeout = 3600;";
    admin::psql(&site.members[0], CONSOLE, without_expiry)?;
    is_prepared()?;
    site.query("", "ALTER TABLE t ADD b int")?;
    eventually("a new plan", is_prepared)?;
    admin::psql(&site.members[0], CONSOLE, "RELOAD;")?;

    site.application.sh(&format!(
        "echo 'SELECT 1' >/tmp/busy
         PGPASSWORD={} pgbench -n -R 5 -T 600 -f /tmp/busy '{}' >/dev/null 2>&1 </dev/null &",
        site.password,
        site.dsn("--pooled")?
    ))?;
    site.query("", "SET search_path = nowhere")?;
    eventually("a new search path", is_prepared)?;
    site.sql("ALTER ROLE app SET TimeZone = 'Asia/Tokyo'")?;
    answers(&site, "SHOW TimeZone", "Asia/Tokyo")?;

    // Without an address, only the daemon can notice.
    site.ctl("endpoint enable --no-vip")?;
    let member = &site.members[0];
    member.sh("pkill -STOP -x pgbouncer")?;
    eventually("the probe fails", || {
        ensure!(member.sh("clusterctl local probe /endpoint").is_err());
        Ok(())
    })?;
    answers(&site, "SELECT 1", "1")?;
    site.machines.finish()
}
