//! The runbook's fencing holds when the network returns. A network outage alone fences nothing.

use anyhow::{Result, ensure};
use cluster_tests::{Sites, WAIT_TIMEOUT, orphans, wait_until};

use super::history::{one_member, wait_rows};

#[test]
fn a_powered_off_site_takes_no_write_even_if_clients_reach_it_first() -> Result<()> {
    let mut sites = Sites::paired(one_member("fence-a"), one_member("fence-b"))?;
    sites.first.make_table()?;
    sites.first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    wait_rows(&sites.second, 0, "1")?;
    sites.cut_link()?;
    // The unreachable site still acknowledges a row, which the handoff loses.
    sites.first.sql(0, "INSERT INTO t VALUES (-1)")?;

    sites.first.members[0].kill_host()?;
    let oldest = "--oldest-acceptable=15 minutes ago";
    sites
        .second
        .ctl(&["handoff", "database", oldest, "--yes"])?;
    sites.second.sql(0, "INSERT INTO t VALUES (2)")?;

    let canary = sites.first.canary(0);
    sites.first.members[0].start()?;
    let is_waiting = || -> Result<()> {
        let output = orphans::output(&mut sites.first.ctl_command(&["status", "-o", "json"])?)?;
        let status = String::from_utf8_lossy(&output.stdout);
        ensure!(status.contains("site-unconfirmed"), "{status}");
        Ok(())
    };
    wait_until("the site waits for the other", 2 * WAIT_TIMEOUT, || {
        is_waiting().map_err(|error| format!("{error:#}"))
    })?;
    sites.heal_link()?;
    wait_rows(&sites.first, 0, "1,2")?;
    let written = canary.count();
    canary.stop();
    ensure!(written == 0, "the fenced site accepted {written} writes");
    sites.remove()
}
