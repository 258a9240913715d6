//! Metrics for synchronous replication and standby lag.

use cluster_core::base::lease::BootTime;
use cluster_core::features::failover::fault_tolerance;
use cluster_core::features::replication::sync_status;

use crate::api::scrape::{Scrape, number};
use crate::features::status::cluster;
use crate::features::status::topology::{self, Role};
use crate::reconcile::local_status::LocalStatus;

/// Reports the synchronous quorum, its current members and the failures that it tolerates.
pub(crate) fn durability(scrape: &mut Scrape, local_status: &LocalStatus, now: BootTime) {
    let sync_status = local_status.with_view(now, sync_status::sync_status);
    let mode = local_status.state.settings.mode.as_str();
    scrape.gauges(
        "clusterd_sync_mode",
        "1 for the configured durability mode.",
        &["mode"],
        &[(vec![mode], 1.0)],
    );
    scrape.gauge(
        "clusterd_sync_k_wanted",
        "Configured number of synchronous standbys; 0 in async mode.",
        f64::from(sync_status.wanted_k),
    );
    if let Some(quorum) = &sync_status.in_force {
        scrape.gauge(
            "clusterd_sync_k",
            "Number of standby acknowledgements that a commit currently requires.",
            f64::from(quorum.k),
        );
        scrape.gauge(
            "clusterd_sync_rule",
            "Id of the synchronous quorum in effect.",
            number(quorum.id.0),
        );
    }
    let rows: Vec<_> = sync_status
        .standbys
        .iter()
        .map(|standby| {
            (
                vec![standby.member.as_str()],
                f64::from(u8::from(standby.acknowledges)),
            )
        })
        .collect();
    scrape.gauge(
        "clusterd_sync_confirming_standbys",
        "Standbys that currently acknowledge commits.",
        number(sync_status.names().count() as u64),
    );
    scrape.gauges(
        "clusterd_sync_confirms",
        "1 if the standby currently acknowledges commits.",
        &["member"],
        &rows,
    );
    scrape.flag(
        "clusterd_sync_writes_wait",
        "1 while commits block because too few synchronous standbys are available.",
        sync_status.writes_wait,
    );
    // -1 means that the guarantee does not hold even with all standbys up.
    let survivable = |count: Option<u32>| count.map_or(-1.0, f64::from);
    scrape.gauge(
        "clusterd_sync_survivable_standbys",
        "Standbys that can fail at the same time without blocking writes; -1 if writes are \
         already blocked.",
        survivable(sync_status.survivable.standbys),
    );
    scrape.gauge(
        "clusterd_sync_survivable_with_primary",
        "Standbys that can fail together with the primary without losing an acknowledged \
         write; -1 if losing the primary alone can lose one.",
        survivable(sync_status.survivable.with_primary),
    );
    let blocked = local_status.with_view(now, fault_tolerance::blocked);
    let missing: Vec<_> = blocked
        .iter()
        .flat_map(|blocked| &blocked.missing)
        .map(|(member, _)| (vec![member.as_str()], 1.0))
        .collect();
    scrape.flag(
        "clusterd_promotion_blocked",
        "1 while failover is blocked because an acknowledged write may exist only on \
         unreachable members.",
        blocked.is_some(),
    );
    scrape.gauges(
        "clusterd_missing_member",
        "1 for each unreachable member that a failover is waiting for.",
        &["member"],
        &missing,
    );
    scrape.gauge(
        "clusterd_live_rules",
        "Synchronous quorums under which a commit may have been acknowledged.",
        number(local_status.state.live_quorums.len() as u64),
    );
    let health = &local_status.own.health;
    if !health.replication.cancelled_waits_unknown {
        scrape.counter(
            "clusterd_sync_cancelled_waits_total",
            "Commits on this member whose wait for synchronous replication was cancelled.",
            number(health.replication.cancelled_waits),
        );
    }
    scrape.counter(
        "clusterd_sync_strangers_ended_total",
        "Replication connections terminated because they acknowledged commits but did not \
         belong to a member.",
        number(health.replication.strangers_ended),
    );
    scrape.gauge(
        "clusterd_sync_commit_overrides",
        "Files, roles, databases, functions and sessions on this member whose commit \
         settings weaken the durability mode.",
        number(health.replication.commit_overrides.len() as u64),
    );
    scrape.counter(
        "clusterd_sync_rule_changes_total",
        "Changes of the synchronous quorum since the cluster was formed.",
        number(local_status.state.last_quorum.0),
    );
}

pub(crate) fn members(scrape: &mut Scrape, local_status: &LocalStatus, now: BootTime) {
    let all = topology::members(local_status, now);
    let databases = || all.iter().filter(|facts| facts.role != Role::Witness);
    let by_member = &["member"];
    let rows = |value: &dyn Fn(&topology::MemberFacts<'_>) -> Option<u64>| -> Vec<_> {
        databases()
            .filter_map(|facts| Some((vec![facts.name.as_str()], number(value(facts)?))))
            .collect()
    };
    scrape.gauges(
        "clusterd_receive_lag_bytes",
        "Bytes a member's received WAL is behind the primary.",
        by_member,
        &rows(&|facts| facts.receive_lag()),
    );
    scrape.gauges(
        "clusterd_replay_lag_bytes",
        "Bytes a member's replayed WAL is behind the primary.",
        by_member,
        &rows(&|facts| facts.replay_lag()),
    );
    let seconds = |value: &dyn Fn(&topology::MemberFacts<'_>) -> Option<u64>| -> Vec<_> {
        databases()
            .filter_map(|facts| Some((vec![facts.name.as_str()], number(value(facts)?) / 1000.0)))
            .collect()
    };
    scrape.gauges(
        "clusterd_receive_lag_seconds",
        "Time for which a connected standby has been missing WAL that the primary has flushed.",
        by_member,
        &seconds(&|facts| cluster::receive_delay(local_status, facts.name)),
    );
    scrape.gauges(
        "clusterd_replay_lag_seconds",
        "Replay delay, as reported by the standby.",
        by_member,
        &seconds(&|facts| cluster::replay_delay(facts)),
    );
    let ages: Vec<_> = all
        .iter()
        .filter_map(|facts| Some((vec![facts.name.as_str()], facts.age?.as_secs_f64())))
        .collect();
    scrape.gauges(
        "clusterd_report_age_seconds",
        "Time since the Raft leader last received a report from the member, as known to this \
         member.",
        by_member,
        &ages,
    );
    let up: Vec<_> = all
        .iter()
        .map(|facts| {
            (
                vec![facts.name.as_str()],
                f64::from(u8::from(facts.is_fresh)),
            )
        })
        .collect();
    scrape.gauges(
        "clusterd_member_up",
        "1 if the member has reported recently.",
        by_member,
        &up,
    );
}
