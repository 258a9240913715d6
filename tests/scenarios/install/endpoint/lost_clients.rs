//! The session of a lost client ends, and that of a slow or blocked one does not.

use anyhow::{Result, ensure};
use cluster_tests::faults::network::Cut;
use cluster_tests::{WAIT_TIMEOUT, wait_until};

use super::{Site, eventually};

const HOLDERS: &str = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = 1";

#[test]
fn only_lost_clients_lose_their_sessions_and_locks() -> Result<()> {
    let site = Site::with_addresses(&["db1"])?;
    let (member, password) = (&site.members[0], &site.password);
    let background = |script: &str| {
        format!("export PGPASSWORD={password}; ({script}) >/dev/null 2>&1 </dev/null &")
    };
    let direct = site.dsn("")?;
    site.psql(
        &direct,
        "CREATE TABLE t (id int PRIMARY KEY, filler text); CREATE TABLE cut ()",
    )?;
    // One client of each address is idle when it is lost, and one has yet to get its reply.
    let reply = "DO \\$\\$ BEGIN WHILE NOT EXISTS (TABLE cut) LOOP PERFORM pg_sleep(0.1); END LOOP; END \\$\\$";
    for (row, (dsn, last)) in [&direct, &site.dsn("--pooled")?]
        .iter()
        .flat_map(|dsn| [(dsn, "SELECT"), (dsn, reply)])
        .enumerate()
    {
        site.application.sh(&background(&format!(
            "psql -X '{dsn}' -c BEGIN -c 'INSERT INTO t VALUES ({row}); SELECT pg_advisory_xact_lock_shared(1)' -c \"{last}\" -c '\\! sleep 600'"
        )))?;
    }
    eventually("four clients hold locks", || {
        ensure!(site.sql(HOLDERS)? == "4");
        Ok(())
    })?;
    // These two have a full TCP window for as long as the others take to be noticed.
    member.sh(&background(&format!(
        "seq 0 19999 | sed \"s/$/,$(printf %01000d 0)/\" | psql -X '{direct}' -c 'COPY t FROM STDIN CSV' >/tmp/copied"
    )))?;
    member.sh(&background(&format!(
        "psql -X '{direct}' -c 'COPY (SELECT generate_series(1, 3000000)) TO STDOUT' | \
         (until [ -s /tmp/copied ]; do sleep 1; done; wc -l >/tmp/read)"
    )))?;
    site.application.cut(&Cut::All)?;
    site.sql("INSERT INTO cut DEFAULT VALUES")?;
    wait_until("the locks are released", 2 * WAIT_TIMEOUT, || {
        match site.sql(HOLDERS) {
            Ok(count) if count == "0" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    eventually("the healthy clients finish", || {
        let results = member.sh("cat /tmp/copied /tmp/read")?;
        ensure!(results == "COPY 20000\n3000000\n", "{results}");
        Ok(())
    })?;
    site.machines.finish()
}
