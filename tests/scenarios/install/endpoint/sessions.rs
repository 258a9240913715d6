//! With session pooling, a client keeps what it would keep on a plain server, or gets an error.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::debian::admin::ctl;

use super::access::fails_with;
use super::{Site, eventually};

/// What PostgreSQL tells an idle client when it shuts down.
const SHUTDOWN: &str = "terminating connection due to administrator command";
const ENDED: &str = "psql has ended";

/// A psql on the application host that stays connected, and never reconnects.
pub(super) struct Client<'a> {
    site: &'a Site,
    file: String,
    requests: Cell<usize>,
}

impl<'a> Client<'a> {
    /// Connects, and takes a session if the pool mode has them.
    pub(super) fn connect(site: &'a Site, dsn: &str) -> Result<Self> {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let file = format!("/tmp/client{}", COUNT.fetch_add(1, Ordering::Relaxed));
        site.application.sh(&format!(
            "touch {file}.in {file}.out
             (tail -n +1 -f {file}.in | (PGPASSWORD={} psql -XAtq '{dsn}' || true; echo {ENDED})) >{file}.out 2>&1 </dev/null &",
            site.password
        ))?;
        let requests = Cell::new(0);
        let client = Client {
            site,
            file,
            requests,
        };
        client.expect("SELECT 1;", "1")?;
        Ok(client)
    }

    /// Returns the output of a script. It ends with [`ENDED`] if the connection was lost.
    fn run(&self, script: &str) -> Result<String> {
        let (file, number) = (&self.file, self.requests.replace(self.requests.get() + 1));
        let (begin, end) = (format!("begin {number}."), format!("end {number}."));
        self.site.application.sh(&format!(
            "cat >>{file}.in <<'SQL'\n\\echo {begin}\n{script}\n\\echo {end}\nSQL"
        ))?;
        let mut output = String::new();
        eventually(script, || {
            output = self.site.application.sh(&format!("cat {file}.out"))?;
            ensure!(output.contains(&end) || output.contains(ENDED), "{output}");
            Ok(())
        })?;
        let own = output.rsplit(&begin).next().unwrap_or_default();
        Ok(own.replace(&end, "").trim().to_owned())
    }

    pub(super) fn expect(&self, script: &str, expected: &str) -> Result<()> {
        let output = self.run(script)?;
        ensure!(
            output == expected,
            "{script}: expected `{expected}`: {output}"
        );
        Ok(())
    }

    /// The next statement must fail with this text, and end the connection.
    fn expect_end(&self, text: &str) -> Result<()> {
        let output = self.run("SELECT 'still connected';")?;
        ensure!(output.contains(text) && output.ends_with(ENDED), "{output}");
        Ok(())
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        let _ = self.run("\\q");
    }
}

/// Two clients share nothing, and neither inherits anything from one that has left.
fn check_isolation(site: &Site, dsn: &str) -> Result<()> {
    let (first, second) = (Client::connect(site, dsn)?, Client::connect(site, dsn)?);
    let claim = "CREATE TEMP TABLE own (); LISTEN jobs; SELECT pg_try_advisory_lock(1);";
    first.expect(&format!("SET app.tenant = 'a'; {claim}"), "t")?;
    second.expect(&format!("SET app.tenant = 'b'; {claim}"), "f")?;
    first.expect("SHOW app.tenant;", "a")?;
    drop((first, second));
    let leftovers = "SELECT current_setting('app.tenant', true) <> '' IS TRUE, to_regclass('own'); SELECT pg_advisory_lock(1);";
    assert_eq!(site.psql(dsn, leftovers)?, "f|");
    Ok(())
}

/// New clients get a role's new defaults, and the sessions that exist go on.
fn check_new_defaults(site: &Site, dsns: &[String]) -> Result<()> {
    let clients = connect_all(site, dsns)?;
    for client in &clients {
        client.expect("SET app.tenant = 'a';", "")?;
    }
    for dsn in dsns {
        site.psql(dsn, "SET app.tenant = 'b'")?;
        let is_unset = "SELECT current_setting('app.tenant', true) IS NULL";
        assert_eq!(site.psql(dsn, is_unset)?, "t");
    }
    site.sql("ALTER ROLE app SET work_mem = '7MB'; ALTER ROLE app SET TimeZone = 'Asia/Tokyo'")?;
    for (dsn, client) in dsns.iter().zip(&clients) {
        assert_eq!(site.psql(dsn, "SHOW work_mem")?, "7MB");
        eventually("the new time zone", || {
            ensure!(site.psql(dsn, "SHOW TimeZone")? == "Asia/Tokyo");
            Ok(())
        })?;
        client.expect("SHOW app.tenant;", "a")?;
    }
    site.sql("ALTER ROLE app RESET work_mem").map(drop)
}

fn connect_all<'a>(site: &'a Site, dsns: &[String]) -> Result<Vec<Client<'a>>> {
    dsns.iter().map(|dsn| Client::connect(site, dsn)).collect()
}

fn check_full_pooler_is_reported(site: &Site, dsn: &str) -> Result<()> {
    let wait_reported = |wanted: bool| {
        eventually("the status follows the pooler's clients", || {
            let status = site.ctl("status")?;
            ensure!(
                status.contains("admits no more clients") == wanted,
                "{status}"
            );
            Ok(())
        })
    };
    site.application.sh(&format!(
        "for _ in $(seq 100); do
           (sleep 601 | PGPASSWORD={} psql -X '{dsn}') >/dev/null 2>&1 </dev/null &
         done",
        site.password
    ))?;
    wait_reported(true)?;
    site.application.sh("pkill -xf 'sleep 601'")?;
    wait_reported(false)
}

/// One pooler can use most of the server's 100 connections. A client that finds none gets an error
/// before `psql` gives up, which is sooner than a client that waits for a primary does.
fn check_capacity(site: &Site, dsns: &[String]) -> Result<()> {
    site.application.sh("echo 'SELECT 1' >/tmp/one")?;
    let pgbench = |dsn: &str, clients: u32| {
        site.application.sh(&format!(
            "PGPASSWORD={} timeout 50 pgbench -n -c {clients} -T 1 -R 300 -f /tmp/one '{dsn}'",
            site.password
        ))
    };
    pgbench(&dsns[0], 50)?;
    for dsn in dsns {
        fails_with(pgbench(dsn, 101), "max_db_client_connections")?;
    }
    check_full_pooler_is_reported(site, &dsns[0])?;
    let clients = connect_all(site, dsns)?;
    site.sql("ALTER ROLE app CONNECTION LIMIT 2")?;
    for dsn in dsns {
        fails_with(site.psql(dsn, "SELECT 1"), "too many connections for role")?;
    }
    site.sql("ALTER ROLE app CONNECTION LIMIT -1")?;
    for dsn in dsns {
        site.psql(dsn, "SELECT 1")?;
    }
    clients
        .iter()
        .try_for_each(|it| it.expect("SELECT 1;", "1"))
}

/// A switchover waits for open transactions, but neither for idle nor for busy sessions. It closes
/// them as a restart does, and holds new clients.
fn switch_over(site: &Site, dsns: &[String]) -> Result<()> {
    let old = site.primary()?;
    site.psql(&dsns[0], "CREATE TABLE committed (a int)")?;
    let (idle, open) = (connect_all(site, dsns)?, connect_all(site, dsns)?);
    site.application
        .sh("touch /tmp/connects; echo 'SELECT pg_sleep(0.2)' >/tmp/busy")?;
    for (dsn, client) in dsns.iter().zip(&open) {
        client.expect("BEGIN; INSERT INTO committed VALUES (1);", "")?;
        // A login that is cut off before its first reply, as by a restart, is no fault.
        site.application.sh(&format!(
            "export PGPASSWORD={}
             pgbench -n -T 600 -f /tmp/busy '{dsn}' >/dev/null 2>&1 </dev/null &
             (while [ -e /tmp/connects ]; do psql -XAtc 'SELECT 1' '{dsn}' || true; sleep 0.1; done) >>/tmp/connects.out 2>&1 </dev/null &",
            site.password
        ))?;
    }
    site.ctl("switchover --no-wait")?;
    eventually("the switchover waits", || {
        old.sh("journalctl -u clusterd | grep 'waiting for a pooled transaction'")
            .map(drop)
    })?;
    for client in &idle {
        client.expect("SET app.tenant = 'a';", "")?;
    }
    for client in &open {
        client.expect("COMMIT;", "")?;
    }
    eventually("another primary", || {
        ensure!(site.primary()?.name() != old.name());
        Ok(())
    })?;
    for (dsn, client) in dsns.iter().zip(&idle) {
        client.expect_end(SHUTDOWN)?;
        assert_eq!(site.psql(dsn, "SELECT count(*) FROM committed")?, "2");
    }
    let output = site
        .application
        .sh("rm /tmp/connects; cat /tmp/connects.out")?;
    let mut failures = output
        .lines()
        .filter(|it| it.contains("FATAL") || it.contains("psql:"));
    ensure!(
        failures.all(|it| it.contains(SHUTDOWN) || it.contains("server conn crashed")),
        "{output}"
    );
    site.wait_until_healthy()
}

/// Tests the default mode through the VIP and on the application host, whose string is `own`. Then
/// chooses transaction pooling for the role `app` at both.
pub(super) fn check_and_leave(site: &Site, own: &str) -> Result<()> {
    let dsns = [site.dsn("--pooled")?, format!("{own} user=app")];
    for dsn in &dsns {
        check_isolation(site, dsn).context("isolation")?;
    }
    check_new_defaults(site, &dsns).context("new defaults")?;
    check_capacity(site, &dsns).context("capacity")?;
    switch_over(site, &dsns).context("a switchover")?;
    let findings = site.members[0].sh("clusterctl doctor || true")?;
    ensure!(!findings.contains("pool-mode"), "{findings}");

    let clients = connect_all(site, &dsns)?;
    let hosts = [(&site.members[0], "enable"), (&site.application, "attach")];
    for ((host, command), client) in hosts.into_iter().zip(&clients) {
        let command = format!("endpoint {command} --transaction-role app");
        fails_with(
            host.sh(&format!("clusterctl {command}")),
            "row-level security",
        )?;
        client.expect("SET app.tenant = 'a';", "")?;
        ctl(host, &command)?;
        client.expect_end("connection")?;
    }
    site.sql(&format!(
        "CREATE ROLE other LOGIN PASSWORD '{}'",
        site.password
    ))?;
    check_isolation(site, &format!("{} user=other", dsns[0])).context("another role")
}
