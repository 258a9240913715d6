//! What a status tells of the cluster and its members.

use cluster_core::decide::explain::{Check, Outcome};
use cluster_core::decide::{Blocked, Confirming};
use cluster_core::model::member::{Busy, Health, Probe};
use cluster_core::model::settings::Mode;
use cluster_core::model::state::HistoryEntry;
use cluster_core::model::{Addresses, Phase, Reign, Rule, Tags};
use cluster_proto::v1;

use super::{millis, name_or_empty};

/// The word of a phase.
pub fn phase(phase: Phase) -> &'static str {
    match phase {
        Phase::Granted => "granted",
        Phase::Revoked => "revoked",
        Phase::Released => "released",
    }
}

/// A reign, encoded.
pub fn reign(reign: &Reign) -> v1::Reign {
    v1::Reign {
        epoch: reign.epoch.0,
        holder: reign.holder.to_string(),
        phase: phase(reign.phase).to_owned(),
        timeline: reign.timeline.0,
        start_lsn: reign.start.0,
        fork_lsn: reign.fork.map(|lsn| lsn.0),
        is_activated: reign.is_activated,
        reason: reign.reason.clone(),
        ended_because: reign.ended_because.clone(),
    }
}

/// A rule, encoded.
pub fn rule(rule: &Rule) -> v1::Rule {
    v1::Rule {
        id: rule.id.0,
        epoch: rule.epoch.0,
        k: rule.k,
        members: rule.set.keys().map(ToString::to_string).collect(),
    }
}

/// A line of history, encoded.
pub fn history(entry: &HistoryEntry) -> v1::HistoryEntry {
    v1::HistoryEntry {
        index: entry.index,
        at_unix_ms: entry.at_unix_ms,
        epoch: entry.epoch.0,
        what: entry.what.clone(),
        member: name_or_empty(entry.member.as_ref()),
        timeline: entry.timeline.map(|timeline| timeline.0),
        lsn: entry.lsn.map(|lsn| lsn.0),
        reason: entry.reason.clone(),
    }
}

/// Where a member listens, encoded.
pub fn addresses(addresses: &Addresses) -> v1::Addresses {
    v1::Addresses {
        peer: addresses.peer.clone(),
        http: addresses.http.clone(),
        postgres: addresses.postgres.clone(),
        proxy: addresses.proxy.clone(),
    }
}

/// Tags, encoded.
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

/// How commits are confirmed, encoded.
pub fn confirming(found: &Confirming, mode: Mode) -> v1::Confirming {
    let [standbys, with_primary] = found.survivable.sentences(mode);
    v1::Confirming {
        wanted_k: found.wanted_k,
        in_force: found.in_force.as_ref().map(rule),
        is_settling: found.is_settling,
        is_proven: found.is_proven,
        proposed: found.proposed.map(|id| id.0),
        members: found.names().map(ToString::to_string).collect(),
        writes_wait: found.writes_wait,
        survivable_standbys: found.survivable.standbys,
        survivable_with_primary: found.survivable.with_primary,
        survivable_standbys_text: standbys,
        survivable_with_primary_text: with_primary,
    }
}

/// Why nobody is promoted, encoded.
pub fn blocked(found: &Blocked) -> v1::Blocked {
    let missing = found.missing.iter();
    let missing = missing.map(|(member, silent)| v1::blocked::Missing {
        member: member.to_string(),
        silent_ms: silent.map(millis),
    });
    v1::Blocked {
        missing: missing.collect(),
        at_risk: found.at_risk.clone(),
        to: name_or_empty(found.to.as_ref()),
        command: found.command().unwrap_or_default(),
    }
}

/// Long work, encoded.
pub fn busy(busy: &Busy) -> v1::Busy {
    v1::Busy {
        with: busy.with.clone(),
        for_ms: busy.for_ms,
        done_bytes: busy.bytes.map(|(done, _)| done),
        total_bytes: busy.bytes.map(|(_, total)| total),
    }
}

/// The probes there are, each under its name.
pub fn named_probes(health: &Health) -> Vec<(&'static str, Probe)> {
    [
        ("data", health.data_volume),
        ("wal", health.wal_volume),
        ("commit", health.commit),
    ]
    .into_iter()
    .filter_map(|(what, probe)| probe.map(|probe| (what, probe)))
    .collect()
}

/// Probes, encoded.
pub fn probes(health: &Health) -> Vec<v1::Probe> {
    named_probes(health)
        .into_iter()
        .map(|(what, probe)| v1::Probe {
            what: what.to_owned(),
            last_ok_age_ms: probe.last_ok_age_ms,
            took_ms: probe.took_ms,
            is_stuck: probe.is_stuck,
            has_failed: probe.has_failed,
        })
        .collect()
}

/// A readiness check, encoded.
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
