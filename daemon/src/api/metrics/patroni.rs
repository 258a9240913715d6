//! Patroni-compatible metrics, with the same names, values and types.

use std::time::Duration;

use cluster_core::PostgresStatus;
use cluster_core::features::status::server_state::ServerState;

use crate::api::scrape::{STATES, Scrape, number, seconds};
use crate::features::status::health::Health;
use crate::fencing::lease::LeaseView;
use crate::reconcile::local_status::LocalStatus;

pub(super) fn patroni(
    scrape: &mut Scrape,
    local_status: &LocalStatus,
    lease: &dyn LeaseView,
    wall: Duration,
) {
    let health = Health::of(local_status, lease);
    let own = &local_status.own;
    let is_primary = matches!(own.postgres, PostgresStatus::Primary(_)) && health.is_running;
    let is_replica = health.is_running_replica;
    let started = match &own.postgres {
        PostgresStatus::Primary(primary) => primary.started_unix_ms,
        PostgresStatus::Standby(standby) => standby.started_unix_ms,
        _ => 0,
    };
    scrape.gauge(
        "patroni_version",
        "Version of Patroni's API, as a number.",
        version_number(),
    );
    scrape.gauges(
        "clusterd_build_info",
        "Always 1; the label is the version of clusterd.",
        &["version"],
        &[(vec![crate::api::options::VERSION], 1.0)],
    );
    scrape.flag(
        "patroni_postgres_running",
        "Value is 1 if Postgres is running, 0 otherwise.",
        health.is_running,
    );
    let started = if health.is_running {
        seconds(started)
    } else {
        0.0
    };
    scrape.gauge(
        "patroni_postmaster_start_time",
        "Epoch seconds since Postgres started.",
        started,
    );
    scrape.flag(
        "patroni_primary",
        "Value is 1 if this node is the primary, 0 otherwise.",
        is_primary,
    );
    scrape.flag(
        "patroni_standby_leader",
        "Value is 1 if this node is the standby_leader.",
        health.is_standby_leader,
    );
    scrape.flag(
        "patroni_replica",
        "Value is 1 if this node is a replica, 0 otherwise.",
        is_replica && !health.is_standby_leader,
    );
    scrape.flag(
        "patroni_sync_standby",
        "Value is 1 if this node is a sync standby, 0 otherwise.",
        health.is_sync,
    );
    scrape.flag(
        "patroni_quorum_standby",
        "Value is 1 if this node is a quorum standby, 0 otherwise.",
        health.is_quorum,
    );
    patroni_wal(scrape, &own.postgres, is_primary, is_replica);
    if let Some(version) = own.server_version.filter(|_| health.is_running) {
        let is_streaming = health.replication_state == Some(ServerState::Streaming);
        scrape.flag(
            "patroni_postgres_streaming",
            "Value is 1 if Postgres is streaming, 0 otherwise.",
            is_replica && is_streaming,
        );
        scrape.flag(
            "patroni_postgres_in_archive_recovery",
            "Value is 1 if Postgres is replicating from archive, 0 otherwise.",
            is_replica && health.replication_state == Some(ServerState::InArchiveRecovery),
        );
        scrape.gauge(
            "patroni_postgres_server_version",
            "Version of Postgres.",
            f64::from(version),
        );
    } else {
        scrape.gauge(
            "patroni_postgres_server_version",
            "Version of Postgres.",
            0.0,
        );
    }
    patroni_cluster(scrape, local_status, lease, wall);
}

fn patroni_wal(scrape: &mut Scrape, postgres: &PostgresStatus, is_primary: bool, is_replica: bool) {
    let (mut flushed, mut received, mut replayed, mut replayed_at, mut paused) =
        (0, 0, 0, 0, false);
    match postgres {
        PostgresStatus::Primary(primary) if is_primary => flushed = primary.flushed.0,
        PostgresStatus::Standby(standby) if is_replica => {
            received = standby.end_of_wal().0;
            replayed = standby.replayed.0;
            replayed_at = standby.replayed_at_unix_ms.unwrap_or(0);
            paused = standby.replay_paused;
        }
        _ => {}
    }
    scrape.counter(
        "patroni_xlog_location",
        "Current location of the Postgres transaction log, 0 if this node is not the primary.",
        number(flushed),
    );
    scrape.counter(
        "patroni_xlog_received_location",
        "Current location of the received Postgres transaction log, 0 if this node is not a replica.",
        number(received),
    );
    scrape.counter(
        "patroni_xlog_replayed_location",
        "Current location of the replayed Postgres transaction log, 0 if this node is not a replica.",
        number(replayed),
    );
    scrape.gauge(
        "patroni_xlog_replayed_timestamp",
        "Current timestamp of the replayed Postgres transaction log, 0 if null.",
        seconds(replayed_at),
    );
    scrape.flag(
        "patroni_xlog_paused",
        "Value is 1 if the replaying of Postgres transaction log is paused, 0 otherwise.",
        paused,
    );
}

fn patroni_cluster(
    scrape: &mut Scrape,
    local_status: &LocalStatus,
    lease: &dyn LeaseView,
    wall: Duration,
) {
    let state_name = ServerState::of(&local_status.own).as_str();
    let state = STATES.iter().position(|state| *state == state_name);
    let timeline = match &local_status.own.postgres {
        PostgresStatus::Primary(primary) => primary.timeline.0,
        PostgresStatus::Standby(standby) => standby.timeline.0,
        _ => 0,
    };
    let last_seen = wall.saturating_sub(lease.now().since(local_status.merged_at));
    scrape.flag(
        "patroni_cluster_unlocked",
        "Value is 1 if the cluster is unlocked, 0 if locked.",
        local_status.state.granted().is_none()
            && local_status.state.current_standby_leader().is_none(),
    );
    scrape.flag(
        "patroni_failsafe_mode_is_active",
        "Value is 1 if failsafe mode is active.",
        false,
    );
    scrape.flag(
        "patroni_failsafe_mode_enabled",
        "Value is 1 if failsafe mode is enabled.",
        false,
    );
    scrape.gauge(
        "patroni_postgres_timeline",
        "Postgres timeline of this node.",
        f64::from(timeline),
    );
    scrape.gauge(
        "patroni_dcs_last_seen",
        "Epoch timestamp when the cluster's view was last received.",
        number(last_seen.as_secs()),
    );
    scrape.flag(
        "patroni_pending_restart",
        "Value is 1 if the node needs a restart.",
        !local_status.own.pending_restart().is_empty(),
    );
    scrape.flag(
        "patroni_is_paused",
        "Value is 1 if auto failover is disabled, 0 otherwise.",
        local_status.state.pause.is_some(),
    );
    scrape.flag(
        "clusterd_in_maintenance",
        "1 while this member is in maintenance.",
        local_status
            .state
            .maintenance
            .contains_key(&local_status.me),
    );
    let tags = local_status
        .state
        .effective_tags(&local_status.me, &local_status.own.tags);
    let state = state.map_or(-1.0, |index| number(index as u64));
    scrape.gauge(
        "patroni_postgres_state",
        "State of Postgres as a number.",
        state,
    );
    scrape.gauge(
        "patroni_failover_priority",
        "Failover priority of this node, 0 if it is never promoted.",
        f64::from(tags.priority()),
    );
}

/// Encodes the version as Patroni does: `4.1.4` becomes 40104.
fn version_number() -> f64 {
    crate::api::options::PATRONI_VERSION
        .split('.')
        .filter_map(|part| part.parse::<u32>().ok())
        .fold(0.0, |number, part| number * 100.0 + f64::from(part))
}
