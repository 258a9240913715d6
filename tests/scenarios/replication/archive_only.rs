//! A standby tagged `nostream` replays from the archive only.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, WAIT_TIMEOUT, wait_until};

/// Writes a row, switches the segment, and waits until the standby has it from the archive.
fn wait_rows(cluster: &Cluster, primary: usize, standby: usize) -> Result<()> {
    cluster.sql(primary, "INSERT INTO t DEFAULT VALUES")?;
    let rows = cluster.sql(primary, "SELECT count(*) FROM t")?;
    cluster.sql(primary, "SELECT pg_switch_wal()")?;
    wait_until(
        "the standby replays the rows from the archive",
        2 * WAIT_TIMEOUT,
        || {
            let copied = cluster.sql(standby, "SELECT count(*) FROM t");
            match copied.map_err(|error| error.to_string())? {
                copied if copied == rows => Ok(()),
                copied => Err(format!("{copied:?} of {rows:?}")),
            }
        },
    )
}

/// Waits until some member streams WAL to the standby, or none does.
fn wait_streams(cluster: &Cluster, standby: usize, wanted: bool) -> Result<()> {
    let name = &cluster.members[standby].name;
    let ask =
        format!("SELECT count(*) FROM pg_stat_replication WHERE application_name LIKE '{name}~%'");
    wait_until("the standby's streaming state", 2 * WAIT_TIMEOUT, || {
        let others = (0..3).filter(|member| *member != standby);
        let senders = others
            .filter_map(|member| cluster.sql(member, &ask).ok())
            .filter(|found| *found != ["0"]);
        if (senders.count() > 0) == wanted {
            Ok(())
        } else {
            Err(format!("not as wanted ({wanted})"))
        }
    })
}

fn archive_only_standby_follows_a_failover_until_untagged(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (other, standby) = ((primary + 1) % 3, (primary + 2) % 3);
    let name = cluster.members[standby].name.clone();
    let set = |cluster: &Cluster, what: &str| {
        cluster.ctl(&["settings", "set", "--member", &name, what, "--yes"])
    };
    cluster.sql(primary, "CREATE TABLE t (i serial)")?;
    set(cluster, "nostream=true")?;
    wait_streams(cluster, standby, false)?;
    wait_rows(cluster, primary, standby)?;
    let refused = cluster.ctl(&["switchover", "--to", &name, "--yes"]);
    let refused = refused.expect_err("a nostream standby never catches up");
    ensure!(format!("{refused:#}").contains("nostream"), "{refused:#}");

    cluster.members[primary].kill_host()?;
    ensure!(
        cluster.wait_other_primary(primary, WAIT_TIMEOUT)? == other,
        "the lagging standby was promoted"
    );
    wait_rows(cluster, other, standby)?;
    wait_streams(cluster, standby, false)?;

    set(cluster, "nostream=")?;
    wait_streams(cluster, standby, true)?;
    cluster.members[primary].start()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    Ok(())
}
step!(archive_only_standby_follows_a_failover_until_untagged);
