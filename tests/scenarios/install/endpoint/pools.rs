//! Pools follow the database, and a pooler recovers from any state.

use anyhow::{Result, ensure};
use cluster_tests::debian::admin;

use super::{Site, eventually};

const CONSOLE: &str = "host=/run/clusterd-pooler port=6432 user=pgbouncer dbname=pgbouncer";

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

/// PgBouncer counts an interrupted server login as failed, and disconnects the next clients.
#[test]
fn a_change_of_defaults_interrupts_no_server_login() -> Result<()> {
    let site = Site::with_addresses(&["db1"])?;
    let member = &site.members[0];
    let has_sessions = |filter: &str, count: &str| {
        eventually(filter, || {
            let query = format!("SELECT count(*) FROM pg_stat_activity WHERE {filter}");
            ensure!(site.sql(&query)? == count);
            Ok(())
        })
    };
    // Each client connects now, and sends its query when a file appears.
    site.application.sh(&format!(
        "cd /tmp; for client in first second; do
           PGPASSWORD={} psql -XAt '{}' -c '\\echo connected' -c \"\\! until [ -e $client ]; do sleep 0.1; done\" \
             -c 'SELECT 1' >$client.out 2>&1 </dev/null &
         done",
        site.password,
        site.dsn("--pooled")?
    ))?;
    let both_print = |expected: &str| {
        eventually(expected, || {
            let printed = site.application.sh("cat /tmp/first.out /tmp/second.out")?;
            ensure!(printed == expected.repeat(2), "{printed}");
            Ok(())
        })
    };
    both_print("connected\n")?;
    has_sessions("usename = 'app'", "0")?;
    // A login outlasts the interval at which the daemon reads the defaults.
    admin::psql(member, CONSOLE, "SET server_connect_timeout = 60;")?;
    site.sql(
        "CREATE FUNCTION slow() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
           IF session_user = 'app' THEN PERFORM pg_sleep(8); END IF; END $$;
         CREATE EVENT TRIGGER slow ON login EXECUTE FUNCTION slow()",
    )?;
    let reconnects = || member.sh("journalctl -u clusterd-pooler | grep -c RECONNECT || true");
    let before = reconnects()?;
    site.application.sh("touch /tmp/first")?;
    has_sessions("wait_event = 'PgSleep'", "1")?;
    site.sql("ALTER ROLE app SET TimeZone = 'Asia/Tokyo'")?;
    eventually("the pools are refilled", || {
        ensure!(reconnects()? != before);
        Ok(())
    })?;
    site.application.sh("touch /tmp/second")?;
    both_print("connected\n1\n")?;
    site.machines.finish()
}
