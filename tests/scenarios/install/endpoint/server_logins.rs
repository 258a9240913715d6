//! PgBouncer counts an interrupted server login as failed, and disconnects the next clients.

use anyhow::{Result, ensure};
use cluster_tests::debian::admin;

use super::pools::CONSOLE;
use super::{NAMES, Site, eventually, faults};

fn has_sessions(site: &Site, filter: &str, count: &str) -> Result<()> {
    eventually(filter, || {
        let query = format!("SELECT count(*) FROM pg_stat_activity WHERE {filter}");
        ensure!(site.sql(&query)? == count);
        Ok(())
    })
}

fn both_print(site: &Site, expected: &str) -> Result<()> {
    eventually(expected, || {
        let printed = site.application.sh("cat /tmp/first.out /tmp/second.out")?;
        ensure!(printed == expected.repeat(2), "{printed}");
        Ok(())
    })
}

/// Runs `event` while one client waits for its pool's only server login. Another client then sends a
/// query, and both must get their results.
fn during_a_login(site: &Site, event: impl FnOnce() -> Result<()>) -> Result<()> {
    // Each client connects now, and sends its query when a file appears.
    site.application.sh(&format!(
        "cd /tmp; for client in first second; do
           PGPASSWORD={} psql -XAt '{}' -c '\\echo connected' -c \"\\! until [ -e $client ]; do sleep 0.1; done\" \
             -c 'SELECT 1' >$client.out 2>&1 </dev/null &
         done",
        site.password,
        site.dsn("--pooled")?
    ))?;
    both_print(site, "connected\n")?;
    has_sessions(site, "usename = 'app'", "0")?;
    // A login outlasts the interval at which the daemon reads the defaults.
    site.sql(
        "CREATE FUNCTION slow() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
           IF session_user = 'app' THEN PERFORM pg_sleep(8); END IF; END $$;
         CREATE EVENT TRIGGER slow ON login EXECUTE FUNCTION slow()",
    )?;
    site.application.sh("touch /tmp/first")?;
    has_sessions(site, "wait_event = 'PgSleep'", "1")?;
    event()?;
    site.application.sh("touch /tmp/second")?;
    both_print(site, "connected\n1\n")
}

#[test]
fn a_change_of_defaults_interrupts_no_server_login() -> Result<()> {
    let site = Site::with_addresses(&["db1"])?;
    let member = &site.members[0];
    let reconnects = || member.sh("journalctl -u clusterd-pooler | grep -c RECONNECT || true");
    during_a_login(&site, || {
        let before = reconnects()?;
        site.sql("ALTER ROLE app SET TimeZone = 'Asia/Tokyo'")?;
        eventually("the pools are refilled", || {
            ensure!(reconnects()? != before);
            Ok(())
        })
    })?;
    site.machines.finish()
}

#[test]
fn a_network_blip_interrupts_no_server_login() -> Result<()> {
    let site = Site::with_addresses(&NAMES)?;
    let holder = site.vip_holder()?;
    // A pooler on another host notices the blip first.
    if site.primary()?.name() == holder.name() {
        site.ctl("switchover")?;
        site.wait_until_healthy()?;
    }
    during_a_login(&site, || {
        faults::interrupt_links(&site, 5)?;
        eventually("the pooler passes transactions", || {
            let state = admin::psql(holder, CONSOLE, "SHOW STATE;")?;
            ensure!(state.contains("paused|no"), "{state}");
            Ok(())
        })
    })?;
    site.machines.finish()
}
