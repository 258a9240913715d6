//! `pg_hba.conf` rules as settings: cluster-wide and per role, validated first, and unable to lock
//! out the daemon.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::clients::sql;
use cluster_tests::cluster::member::POSTGRES_PORT;
use cluster_tests::{Cluster, WAIT_TIMEOUT, wait_until};

/// Tries to connect to a member's PostgreSQL as `reader`.
fn connect_as_reader(cluster: &Cluster, member: usize) -> Result<(), String> {
    let mut login = cluster.login();
    login.user = "reader".to_owned();
    let config = login.config(&cluster.members[member].host.address, POSTGRES_PORT);
    let asked = async move {
        sql::connect(&config, Duration::from_secs(3))
            .await
            .map(drop)
    };
    cluster.run(asked).map_err(|error| format!("{error:#}"))
}

fn wait_accepted(cluster: &Cluster, member: usize) -> Result<()> {
    wait_until("reader can connect", WAIT_TIMEOUT, || {
        connect_as_reader(cluster, member)
    })
}

fn wait_rejected(cluster: &Cluster, member: usize) -> Result<()> {
    wait_until(
        "reader is rejected",
        WAIT_TIMEOUT,
        || match connect_as_reader(cluster, member) {
            Err(message) if message.contains("reject") => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )
}

fn access_rules_follow_the_role_and_never_lock_out_members(cluster: &mut Cluster) -> Result<()> {
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(
        old,
        &format!(
            "CREATE ROLE reader LOGIN PASSWORD '{}'",
            cluster.login().password
        ),
    )?;
    let standby = (old + 1) % 3;
    wait_accepted(cluster, standby)?;
    cluster.ctl(&[
        "settings",
        "set",
        "primary.hba.10=host all reader all reject",
        // These rules would lock out the cluster itself, but its own rules come first.
        "hba.10=local all all reject",
        "hba.20=host replication all all reject",
    ])?;
    wait_rejected(cluster, old)?;
    wait_accepted(cluster, standby)?;

    let before = cluster.ctl(&["settings", "show", "-o", "tsv"])?;
    let bad = [
        "settings",
        "set",
        "hba.30=host all all all no_such_method",
        "sync_standbys=1",
    ];
    let output = match cluster.ctl(&bad) {
        Ok(text) => text,
        Err(error) => format!("{error:#}"),
    };
    for member in &cluster.members {
        let start = format!("{}: hba.30: ", member.name);
        ensure!(
            output.contains(&start),
            "not every member reported the error: {output}"
        );
    }
    ensure!(cluster.ctl(&["settings", "show", "-o", "tsv"])? == before);

    // The next primary rejects `reader` too, and the old one rejoins as a standby.
    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    wait_rejected(cluster, new)?;
    cluster.members[old].start()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    wait_accepted(cluster, old)?;
    cluster.ctl(&["settings", "set", "primary.hba="])?;
    wait_accepted(cluster, new)?;
    Ok(())
}
step!(access_rules_follow_the_role_and_never_lock_out_members);
