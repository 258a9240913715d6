//! Metrics of this daemon: epoch, lease, Raft, failovers, disk probes and callbacks.

use std::collections::BTreeMap;

use cluster_core::{MemberReport, Progress};

use crate::api::scrape::{Scrape, number, seconds};
use crate::features::notifications::callbacks::CallbackStats;
use crate::features::status::topology;
use crate::fencing::lease::LeaseView;
use crate::peer::wire;
use crate::reconcile::local_status::LocalStatus;

pub(super) fn daemon_state(scrape: &mut Scrape, local_status: &LocalStatus, lease: &dyn LeaseView) {
    let now = lease.now();
    let holder = lease.holder();
    let is_holder = local_status.state.granted().is_some_and(|epoch_state| {
        epoch_state.holder == local_status.me && epoch_state.epoch == holder.epoch
    });
    let left = if is_holder {
        holder.valid_until.since(now).as_secs_f64()
    } else {
        0.0
    };
    let all = topology::members(local_status, now);
    let voters = topology::voters(local_status, &all);
    let raft = &local_status.raft;
    scrape.gauge(
        "clusterd_epoch",
        "Current epoch.",
        number(local_status.state.epoch().0),
    );
    let generation = local_status
        .state
        .identity
        .as_ref()
        .map_or(0, |identity| identity.generation.0);
    scrape.gauge(
        "clusterd_generation",
        "Cluster generation; changes with each in-place restore, major upgrade, undo or quorum recovery.",
        number(generation),
    );
    scrape.flag(
        "clusterd_serves_as_primary",
        "1 while this member returns 200 on the primary health check endpoints.",
        local_status.serves_as_primary(lease),
    );
    scrape.gauge(
        "clusterd_lease_remaining_seconds",
        "Time left on this member's lease.",
        left,
    );
    scrape.gauge(
        "clusterd_fence_in_seconds",
        "Time until this primary fences itself unless its lease is renewed; 0 without a lease.",
        (left - local_status.times.stop_soft.as_secs_f64()).max(0.0),
    );
    if let Some(after) = lease.first_renewal() {
        scrape.gauge(
            "clusterd_first_renewal_seconds",
            "Time from process start to the first successful lease renewal.",
            after.as_secs_f64(),
        );
    }
    scrape.gauge("clusterd_raft_term", "Raft term.", number(raft.term));
    scrape.flag(
        "clusterd_raft_is_leader",
        "1 if this member is the Raft leader and ready to make decisions.",
        raft.is_ready_leader,
    );
    scrape.counter(
        "clusterd_raft_elections_won_total",
        "Elections won since this daemon started.",
        number(raft.elections_won),
    );
    scrape.counter(
        "clusterd_renewals_refused_total",
        "Lease renewals that this daemon refused as Raft leader.",
        number(raft.renewals_refused),
    );
    scrape.gauge(
        "clusterd_raft_voters",
        "Voting members.",
        number(voters.total as u64),
    );
    scrape.gauge(
        "clusterd_raft_voters_up",
        "Voting members with a recent report.",
        number(voters.up as u64),
    );
    if let Some(age) = raft.quorum_age {
        scrape.gauge(
            "clusterd_raft_quorum_age_seconds",
            "Time since a quorum last acknowledged this Raft leader.",
            age.as_secs_f64(),
        );
    }
    scrape.gauge(
        "clusterd_raft_applied_index",
        "Index of the last Raft entry applied on this member.",
        number(local_status.applied_index),
    );
    failovers(scrape, local_status);
    probes(scrape, &local_status.own);
}

fn failovers(scrape: &mut Scrape, local_status: &LocalStatus) {
    let rows: Vec<_> = local_status
        .failovers
        .iter()
        .map(|(reason, count)| (vec![reason.as_str()], number(*count)))
        .collect();
    scrape.counters(
        "clusterd_failovers_total",
        "Changes of primary that the current Raft leader observed; prefer clusterd_primary_changes.",
        &["reason"],
        &rows,
    );
    let mut counts = BTreeMap::new();
    for change in local_status.state.primary_changes() {
        if change.progress == Progress::Completed {
            let labels = (change.kind.to_string(), change.cause.to_string());
            *counts.entry(labels).or_insert(0.0) += 1.0;
        }
    }
    let rows = counts
        .iter()
        .map(|((kind, cause), count)| (vec![kind.as_str(), cause.as_str()], *count));
    scrape.gauges(
        "clusterd_primary_changes",
        "Completed changes of primary in the retained history.",
        &["kind", "reason"],
        &rows.collect::<Vec<_>>(),
    );
    if let Some(outage_ms) = local_status.state.last_outage_ms() {
        scrape.gauge(
            "clusterd_last_failover_seconds",
            "Outage of the last change of primary, including the detection of a failure.",
            seconds(outage_ms),
        );
    }
    if let Some(change) = local_status.state.last_unplanned_change() {
        scrape.gauge(
            "clusterd_primary_lost_time",
            "Unix time of the last unplanned loss of the primary.",
            seconds(change.began_unix_ms),
        );
    }
}

fn probes(scrape: &mut Scrape, own: &MemberReport) {
    let probes = wire::named_probes(&own.health);
    let rows = |value: fn(&cluster_core::base::member::Probe) -> f64| -> Vec<_> {
        probes
            .iter()
            .map(|(what, probe)| (vec![*what], value(probe)))
            .collect()
    };
    let what = &["probe"];
    scrape.gauges(
        "clusterd_probe_seconds",
        "Duration of the last successful disk probe write.",
        what,
        &rows(|probe| seconds(probe.took_ms)),
    );
    scrape.gauges(
        "clusterd_probe_age_seconds",
        "Time since the last successful disk probe write.",
        what,
        &rows(|probe| seconds(probe.last_ok_age_ms)),
    );
    scrape.gauges(
        "clusterd_probe_stuck",
        "1 while the disk probe has failed or exceeds its time limit.",
        what,
        &rows(|probe| f64::from(u8::from(probe.is_stuck || probe.has_failed))),
    );
    if let Some(free) = own.health.failover.free_bytes {
        scrape.gauge(
            "clusterd_free_bytes",
            "Free bytes on the data volume.",
            number(free),
        );
    }
}

pub(super) fn callbacks(scrape: &mut Scrape, all: &[CallbackStats]) {
    if all.is_empty() {
        return;
    }
    let rows = |value: fn(&CallbackStats) -> f64| -> Vec<_> {
        let rows = all
            .iter()
            .map(|stats| (vec![stats.kind.as_str()], value(stats)));
        rows.collect()
    };
    let outcomes = all.iter().flat_map(|stats| {
        [
            ("done", stats.succeeded),
            ("failed", stats.failed),
            ("timed_out", stats.timed_out),
            ("replaced", stats.replaced),
        ]
        .map(|(outcome, count)| (vec![stats.kind.as_str(), outcome], number(count)))
    });
    scrape.counters(
        "clusterd_callback_total",
        "Callback invocations by outcome; replaced means superseded by a newer one before it \
         ran.",
        &["callback", "outcome"],
        &outcomes.collect::<Vec<_>>(),
    );
    scrape.gauges(
        "clusterd_callback_running",
        "1 while this callback is running.",
        &["callback"],
        &rows(|stats| f64::from(u8::from(stats.is_running))),
    );
    scrape.gauges(
        "clusterd_callback_failed",
        "1 if the latest finished run of this callback did not exit with status 0.",
        &["callback"],
        &rows(|stats| {
            f64::from(u8::from(
                stats.last.as_ref().is_some_and(|last| !last.succeeded),
            ))
        }),
    );
    scrape.gauges(
        "clusterd_callback_last_seconds",
        "Duration of the latest finished run of this callback.",
        &["callback"],
        &rows(|stats| {
            stats
                .last
                .as_ref()
                .map_or(0.0, |last| last.duration.as_secs_f64())
        }),
    );
}
