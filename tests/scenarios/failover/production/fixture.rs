//! Host loss and whole-cluster power loss under the fixture's workload.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::require_no_overlap;
use cluster_tests::production::{Application, Profile};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT};

#[test]
fn adopted_database_survives_failover_and_power_loss_on_15() -> Result<()> {
    survives_failover_and_power_loss(15)
}

#[test]
fn adopted_database_survives_failover_and_power_loss_on_18() -> Result<()> {
    survives_failover_and_power_loss(18)
}

fn survives_failover_and_power_loss(major: u32) -> Result<()> {
    let profile = Profile {
        long_seconds: 2,
        ..Profile::from_seed(major.into())
    };
    let mut cluster = ClusterBuilder::new("production")
        .major(major)
        .production(profile)
        .start()?;
    cluster.make_table()?;
    let mut options = cluster.writer_options(2);
    options.pause = Duration::from_millis(50);
    let writers = cluster.writers(&options);
    let application = Application::start(&cluster)?;
    application.wait_progress(&cluster)?;

    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.members[old].kill_host()?;
    cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.start_all()?;
    let primary = cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    let encrypted = "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_replication USING (pid)";
    ensure!(
        cluster.sql(primary, encrypted)? == ["t"],
        "replication does not use TLS"
    );
    ensure!(cluster.sql(primary, "SHOW pg_stat_statements.max")? == ["500"]);

    for member in [primary, (primary + 1) % 3, (primary + 2) % 3] {
        cluster.sql(member, "CHECKPOINT")?;
    }
    cluster.cut_power()?;
    cluster.start_all()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    application.wait_progress(&cluster)?;

    let audit = application.audit(&cluster)?;
    ensure!(
        audit.lost.is_empty() && audit.partial.is_empty(),
        "{audit:#?}"
    );
    let history = writers.stop();
    require_no_overlap(&history)?;
    cluster.require_complete(&history)?;
    // A rewound standby gets the logical slot only at its next restart, or from version 17 on when
    // the consumer, which has stopped, advances.
    cluster.finish_with(&["slot-unusable"])
}
