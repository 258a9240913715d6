//! The health summary that the leader reports when no rule applies.

use crate::base::finding::Code;
use crate::base::{MemberKind, PostgresStatus};
use crate::cluster::reason::Reason;
use crate::cluster::report::MemberReport;
use crate::cluster::view::ClusterView;

/// Lists the unhealthy members; `None` if there are none.
pub(crate) fn degraded(view: &ClusterView) -> Option<Reason> {
    let members = view.state.members.iter();
    let failing: Vec<_> = members
        .filter_map(|(name, member)| {
            let problem = match view.fresh(name) {
                Some(report) => problem(view, member.kind, report)?,
                None => "unreachable".to_owned(),
            };
            Some((name.clone(), problem))
        })
        .collect();
    (!failing.is_empty()).then_some(Reason::Degraded(failing))
}

fn problem(view: &ClusterView, kind: MemberKind, report: &MemberReport) -> Option<String> {
    let health = &report.health;
    let mut checks = health
        .status
        .checks
        .iter()
        .filter(|(name, _)| !Code::of(name).is_advisory());
    if let Some((name, _)) = checks.find(|(_, result)| result.problem().is_some()) {
        return Some(format!("check {name} failed"));
    }
    let mut volumes = [health.failover.data_volume, health.failover.wal_volume]
        .into_iter()
        .flatten();
    if volumes.any(|probe| probe.has_failed || probe.is_stuck) {
        return Some("a volume is not writable".to_owned());
    }
    let archive = health.backups.archive.as_ref();
    if archive.is_some_and(|archive| archive.failure.is_some()) {
        return Some("WAL archiving is failing".to_owned());
    }
    match &report.postgres {
        _ if kind == MemberKind::Witness => None,
        PostgresStatus::Primary(_) => None,
        PostgresStatus::Standby(standby) => (!view.state.is_replicating(&report.member, standby))
            .then(|| "not streaming".to_owned()),
        other => Some(format!("PostgreSQL state is \"{}\"", other.as_str())),
    }
}
