//! Permanent logical slots under long transactions.

use anyhow::Result;
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT};

use super::wait_value;

#[test]
fn slot_creation_outlasts_a_long_transaction_and_is_retried_after_a_failure() -> Result<()> {
    let cluster = ClusterBuilder::new("slot-creation")
        .members(1, 0)
        .setting("parameters = { wal_level = \"logical\", max_prepared_transactions = 1 }")
        .start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(
        primary,
        "BEGIN; CREATE TABLE held (); PREPARE TRANSACTION 'held'",
    )?;
    cluster.ctl(&[
        "settings",
        "set",
        "slots.cdc=logical postgres test_decoding",
    ])?;
    // Longer than the lock timeout of the daemon's other sessions.
    let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity \
                  WHERE wait_event = 'transactionid' AND query_start < now() - interval '3s'";
    wait_value(&cluster, primary, cancel, "t")?;
    cluster.sql(primary, "COMMIT PREPARED 'held'")?;
    let created =
        "SELECT slot_name FROM pg_replication_slots WHERE confirmed_flush_lsn IS NOT NULL";
    wait_value(&cluster, primary, created, "cdc")?;
    cluster.finish()
}
