//! Leader rules for housekeeping: member details, lease duration changes and bootstrap.

use std::cmp::Reverse;

use crate::base::{MemberKind, PostgresStatus, TimelineId};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::report::MemberReport;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;

/// Records addresses, tags and incarnations that differ from the cluster state.
pub fn describe(view: &ClusterView) -> Verdict {
    for (name, member) in &view.state.members {
        let Some(report) = view.fresh(name) else {
            continue;
        };
        if report.node != member.node {
            continue;
        }
        // During a clone or rewind the data directory is neither the old nor the new incarnation.
        let incarnation = if report.busy.is_some() {
            member.incarnation
        } else {
            report.incarnation
        };
        let is_same = report.addresses == member.addresses
            && report.tags == member.tags
            && incarnation == member.incarnation;
        if !is_same {
            return propose(
                Command::Describe {
                    member: name.clone(),
                    addresses: report.addresses.clone(),
                    tags: report.tags.clone(),
                    incarnation,
                },
                Reason::MemberChanged(name.clone()),
            );
        }
    }
    Verdict::Pass
}

/// Forgets the previous lease duration once every lease of that length has expired.
pub fn settle_lease(view: &ClusterView) -> Verdict {
    if view.state.previous_lease.is_some() && view.previous_lease_settled {
        return propose(Command::SettleLease, Reason::LeaseSettled);
    }
    Verdict::Pass
}

/// Chooses the member that bootstraps the cluster, and records the result.
pub fn initialize(view: &ClusterView) -> Verdict {
    if view.state.identity.is_none() || view.state.system_identifier.is_some() {
        return Verdict::Pass;
    }
    if let Some(name) = &view.state.initializer
        && let Some(report) = view.fresh(name)
    {
        return match (report.system_identifier, first_timeline(report)) {
            (Some(system_identifier), Some(timeline))
                if report.busy.is_none() && report.incarnation.is_some() =>
            {
                propose(
                    Command::Initialized {
                        member: name.clone(),
                        system_identifier,
                        timeline,
                    },
                    Reason::Bootstrapped(name.clone()),
                )
            }
            _ => Verdict::Wait(Reason::Initializing(name.clone())),
        };
    }
    choose_initializer(view)
}

fn choose_initializer(view: &ClusterView) -> Verdict {
    let reports: Vec<&MemberReport> = view
        .state
        .members
        .iter()
        .filter(|(_, member)| member.kind == MemberKind::Database)
        .filter_map(|(name, _)| view.fresh(name))
        .collect();
    let with_data: Vec<_> = reports
        .iter()
        .filter(|report| report.system_identifier.is_some())
        .map(|report| report.member.clone())
        .collect();
    if with_data.len() > 1 {
        return Verdict::Wait(Reason::SeveralHaveData(with_data));
    }
    // Run initdb only when all database members are reachable, because an unreachable one may have
    // data.
    let all_reachable = reports.len() == view.state.databases().count();
    let chosen = with_data.into_iter().next().or_else(|| {
        reports
            .iter()
            .filter(|_| all_reachable)
            .filter(|report| report.postgres == PostgresStatus::Empty)
            .min_by_key(|report| (Reverse(report.tags.priority()), &report.member))
            .map(|report| report.member.clone())
    });
    match chosen {
        Some(member) => propose(
            Command::Initialize {
                member: member.clone(),
            },
            Reason::Initializing(member),
        ),
        None => Verdict::Wait(Reason::NobodyToInitialize),
    }
}

fn first_timeline(report: &MemberReport) -> Option<TimelineId> {
    match &report.postgres {
        PostgresStatus::Stopped(stopped) => Some(stopped.checkpoint_timeline),
        PostgresStatus::Standby(standby) => Some(standby.timeline),
        PostgresStatus::Primary(primary) => Some(primary.timeline),
        PostgresStatus::Unknown { .. }
        | PostgresStatus::Empty
        | PostgresStatus::Unusable { .. }
        | PostgresStatus::Starting { .. }
        | PostgresStatus::Unresponsive { .. }
        | PostgresStatus::Stopping => None,
    }
}
