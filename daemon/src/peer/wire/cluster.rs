//! Encodes the status of the cluster and its members.

use cluster_core::base::durability::Mode;
use cluster_core::base::member::Probe;
use cluster_core::cluster::report::LongOperation;
use cluster_core::features::history::entry::HistoryEntry;
use cluster_core::features::status::checks::{Check, Outcome};
use cluster_core::{
    Addresses, BlockedFailover, ChangeKind, EpochState, Estimate, EventKind, Health, Phase,
    PrimaryChange, SyncQuorum, SyncStatus, Tags,
};
use cluster_host::clock::millis;
use cluster_proto::v1;

use super::name_or_empty;

/// The name of an epoch phase.
pub fn phase(phase: Phase) -> &'static str {
    match phase {
        Phase::Granted => "granted",
        Phase::Revoked => "revoked",
        Phase::Released => "released",
    }
}

/// Encodes the state of an epoch.
pub fn latest_epoch(epoch_state: &EpochState) -> v1::Reign {
    v1::Reign {
        epoch: epoch_state.epoch.0,
        holder: epoch_state.holder.to_string(),
        phase: phase(epoch_state.phase).to_owned(),
        timeline: epoch_state.timeline.0,
        start_lsn: epoch_state.start.0,
        fork_lsn: epoch_state.fork.map(|lsn| lsn.0),
        is_activated: epoch_state.is_activated,
        reason: epoch_state.reason.to_string(),
        ended_because: epoch_state.ended_because.clone().map(String::from),
    }
}

/// Encodes a sync quorum.
pub fn rule(rule: &SyncQuorum) -> v1::Rule {
    v1::Rule {
        id: rule.id.0,
        epoch: rule.epoch.0,
        k: rule.k,
        members: rule.set.keys().map(ToString::to_string).collect(),
    }
}

/// Encodes the account of a change of primary.
pub fn primary_change(change: &PrimaryChange) -> v1::PrimaryChange {
    v1::PrimaryChange {
        kind: change.kind.to_string(),
        title: change.title(),
        why: cluster_core::base::text::shortened(change.why()),
        cause: cluster_core::base::text::shortened(&change.cause.to_string()),
        is_unplanned: change.kind.is_unplanned(),
        from: change.from.as_ref().map(ToString::to_string),
        outage_ms: change.outage.ms(),
        is_outage_measured: matches!(change.outage, Estimate::Measured(_)),
        max_loss_ms: change.loss.ms(),
        resets_unlogged: change.resets_unlogged,
    }
}

/// Encodes a history entry, with the one of `changes` that it completes.
pub fn history(entry: &HistoryEntry, changes: &[PrimaryChange]) -> v1::HistoryEntry {
    let is_completed = |change: &&PrimaryChange| {
        change
            .activation
            .is_some_and(|end| end.index == entry.index)
            && entry.what == EventKind::Activated
            && change.kind != ChangeKind::Bootstrap
    };
    v1::HistoryEntry {
        change: changes.iter().find(is_completed).map(primary_change),
        drill: entry.drill(),
        index: entry.index,
        at_unix_ms: entry.at_unix_ms,
        epoch: entry.epoch.0,
        what: entry.what.to_string(),
        detail: serde_json::json!(entry.detail()).to_string(),
        member: name_or_empty(entry.member.as_ref()),
        timeline: entry.timeline.map(|timeline| timeline.0),
        lsn: entry.lsn.map(|lsn| lsn.0),
        reason: cluster_core::base::text::shortened(&entry.reason),
    }
}

/// Encodes a member's addresses.
pub fn addresses(addresses: &Addresses) -> v1::Addresses {
    v1::Addresses {
        peer: addresses.peer.clone(),
        http: addresses.http.clone(),
        postgres: addresses.postgres.clone(),
        proxy: addresses.proxy.clone(),
    }
}

/// Encodes a member's tags.
pub fn tags(tags: &Tags) -> v1::Tags {
    v1::Tags {
        nofailover: tags.nofailover,
        failover_priority: tags.failover_priority,
        noloadbalance: tags.noloadbalance,
        clonefrom: tags.clonefrom,
        nosync: tags.nosync,
        sync_priority: tags.sync_priority,
        custom: tags.custom.clone().into_iter().collect(),
    }
}

/// Encodes the state of synchronous replication.
pub fn confirming(status: &SyncStatus, mode: Mode) -> v1::Confirming {
    let [standbys, with_primary] = status.survivable.sentences(mode);
    v1::Confirming {
        wanted_k: status.wanted_k,
        in_force: status.in_force.as_ref().map(rule),
        is_settling: status.is_settling,
        is_proven: status.is_proven,
        proposed: status.proposed.map(|id| id.0),
        members: status.names().map(ToString::to_string).collect(),
        writes_wait: status.writes_wait,
        survivable_standbys: status.survivable.standbys,
        survivable_with_primary: status.survivable.with_primary,
        survivable_standbys_text: standbys,
        survivable_with_primary_text: with_primary,
    }
}

/// Encodes why a failover is blocked.
pub fn blocked(status: &BlockedFailover) -> v1::Blocked {
    let missing = status.missing.iter();
    let missing = missing.map(|(member, silent)| v1::blocked::Missing {
        member: member.to_string(),
        silent_ms: silent.map(millis),
    });
    v1::Blocked {
        missing: missing.collect(),
        at_risk: status.at_risk.clone(),
        to: name_or_empty(status.to.as_ref()),
        command: status.command().unwrap_or_default(),
    }
}

/// Encodes the progress of a long-running operation.
pub fn busy(busy: &LongOperation) -> v1::Busy {
    v1::Busy {
        with: busy.with.clone(),
        for_ms: busy.for_ms,
        detail: busy.detail.clone(),
        done_bytes: busy.bytes.map(|(done, _)| done),
        total_bytes: busy.bytes.map(|(_, total)| total),
    }
}

/// The available health probes, with their names.
pub fn named_probes(health: &Health) -> Vec<(&'static str, Probe)> {
    [
        ("data", health.failover.data_volume),
        ("wal", health.failover.wal_volume),
        ("commit", health.failover.commit),
    ]
    .into_iter()
    .filter_map(|(name, probe)| probe.map(|probe| (name, probe)))
    .collect()
}

/// Encodes the health probes.
pub fn probes(health: &Health) -> Vec<v1::Probe> {
    named_probes(health)
        .into_iter()
        .map(|(name, probe)| v1::Probe {
            what: name.to_owned(),
            last_ok_age_ms: probe.last_ok_age_ms,
            took_ms: probe.took_ms,
            is_stuck: probe.is_stuck,
            has_failed: probe.has_failed,
        })
        .collect()
}

/// Encodes a readiness check.
pub fn check(check: Check) -> v1::Check {
    let (result, problem) = match check.outcome {
        Outcome::Passed => (v1::CheckResult::Passed, None),
        Outcome::Failed(problem) => (v1::CheckResult::Failed, Some(problem)),
        Outcome::Warning(problem) => (v1::CheckResult::Warning, Some(problem)),
        Outcome::Unknown(problem) => (v1::CheckResult::Unknown, Some(problem)),
    };
    let (message, remedy) = problem
        .map(|problem| (problem.message, problem.remedy))
        .unwrap_or_default();
    v1::Check {
        name: check.name,
        member: name_or_empty(check.member.as_ref()),
        result: result.into(),
        message,
        remedy,
    }
}
