//! Chooses the state that would survive a handoff, and estimates what would be lost.

use std::collections::{BTreeMap, BTreeSet};

use super::database::upgrade_gap;
use super::report::remote_probe;
use crate::base::{Incarnation, Lsn, MemberKind, MemberName, PostgresStatus, WalEnd};
use crate::cluster::view::ClusterView;
use crate::features::sites::state::{Confirmation, RemoteProbe, SurvivingWal};

/// A contact with the source that is this much older than the surviving WAL says nothing about the
/// loss. The site has followed the archive since.
const OUTDATED_CONTACT_MS: u64 = 60_000;

/// The WAL of a participating member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberWal {
    /// The member's data directory.
    pub incarnation: Incarnation,
    /// What it has replayed.
    pub replayed: SurvivingWal,
    /// The position up to which it has searched its WAL for the last commit, if it has.
    pub searched: Option<Lsn>,
    /// What it has received. This may end within a record, so it is not promised, although the
    /// resolution keeps every complete record.
    pub received: Lsn,
}

impl MemberWal {
    /// Whether the member has received the WAL up to `end`.
    pub fn includes(&self, end: WalEnd) -> bool {
        let (timeline, lsn) = (self.replayed.end.timeline, self.received);
        WalEnd { timeline, lsn }.includes(end)
    }
}

/// What the source had at the last contact and this site lacks. Later writes are unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EstimatedLoss {
    /// The amount of WAL.
    pub bytes: u64,
    /// The period of commits, in milliseconds. `None` if the time of the last commit is unknown.
    pub ms: Option<u64>,
    /// The last contact, in Unix milliseconds.
    pub contact_unix_ms: u64,
}

/// The outcome of a handoff that begins now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survival {
    /// The participating members.
    pub members: BTreeMap<MemberName, MemberWal>,
    /// The state to accept.
    pub confirmation: Confirmation,
    /// `None` if the loss is unknown.
    pub loss: Option<EstimatedLoss>,
}

/// Why a member cannot take part in a handoff.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnusableMember {
    /// The name is not that of a member with PostgreSQL.
    #[error("{0} is not a database member of this cluster")]
    Unknown(MemberName),
    /// The member has no recent report.
    #[error("{0} is unreachable")]
    Unreachable(MemberName),
    /// The member's server is in this other state.
    #[error("{0} is not a running standby (state: {1})")]
    NotStandby(MemberName, &'static str),
    /// The member's WAL is from a time when this site was active.
    #[error("{0} has not rejoined the history of the active site")]
    Diverged(MemberName),
}

/// The WAL of a member, from a fresh report.
///
/// # Errors
/// The member cannot take part in a handoff.
pub fn member_wal(view: &ClusterView, name: &MemberName) -> Result<MemberWal, UnusableMember> {
    let member = view.state.members.get(name);
    let member = member.filter(|member| member.kind != MemberKind::Witness);
    let member = member.ok_or_else(|| UnusableMember::Unknown(name.clone()))?;
    let report = view.fresh(name);
    let report = report.ok_or_else(|| UnusableMember::Unreachable(name.clone()))?;
    let PostgresStatus::Standby(standby) = &report.postgres else {
        let state = report.postgres.as_str();
        return Err(UnusableMember::NotStandby(name.clone(), state));
    };
    let incarnation = member.incarnation;
    let Some(incarnation) = incarnation.filter(|_| report.incarnation == member.incarnation) else {
        return Err(UnusableMember::NotStandby(name.clone(), "joining"));
    };
    let (timeline, lsn) = (standby.timeline, standby.replayed);
    if view.state.is_from_earlier_role(timeline) {
        return Err(UnusableMember::Diverged(name.clone()));
    }
    let end = WalEnd { timeline, lsn };
    // `pg_last_xact_replay_timestamp()` is not used, because a rollback also sets it.
    let found = report.health.sites.last_commit.as_deref();
    let found = found.filter(|found| end.includes(found.end));
    Ok(MemberWal {
        incarnation,
        replayed: SurvivingWal {
            end,
            last_commit_unix_ms: found.and_then(|found| found.last_commit_unix_ms),
        },
        searched: found.map(|found| found.end.lsn),
        received: standby.end_of_wal(),
    })
}

/// The state that survives on the `chosen` members, once the standby leader has replayed `archive`.
///
/// # Errors
/// Every chosen member that cannot take part. The list is empty if no member was chosen.
pub fn survival(
    view: &ClusterView,
    chosen: &BTreeSet<MemberName>,
    archive: Option<SurvivingWal>,
) -> Result<Survival, Vec<UnusableMember>> {
    let (mut members, mut problems) = (BTreeMap::new(), Vec::new());
    for name in chosen {
        match member_wal(view, name) {
            Ok(wal) => drop(members.insert(name.clone(), wal)),
            Err(problem) => problems.push(problem),
        }
    }
    if members.is_empty() || !problems.is_empty() {
        return Err(problems);
    }
    let all = members.values().map(|wal| wal.replayed).chain(archive);
    let Some(best) = most_advanced(&all.collect::<Vec<_>>()) else {
        return Err(problems);
    };
    let incarnations = members.iter();
    let incarnations = incarnations.map(|(name, wal)| (name.clone(), wal.incarnation));
    let confirmation = Confirmation {
        members: incarnations.collect(),
        end: best.end,
        last_commit_unix_ms: best.last_commit_unix_ms,
    };
    // The last contact with this database says nothing about the commits in an upgraded one.
    let probe = remote_probe(view).filter(|_| upgrade_gap(view).is_none());
    Ok(Survival {
        members,
        confirmation,
        loss: probe.and_then(|probe| estimated_loss(probe, best)),
    })
}

/// Whether the source of this standby cluster answers as a primary.
pub fn is_source_primary(view: &ClusterView) -> bool {
    let server = remote_probe(view).and_then(|probe| probe.server);
    view.state.settings.standby_cluster.is_some() && server.is_some_and(|server| server.is_primary)
}

/// The longest WAL. Only its own timeline dates it, because an earlier one may continue past the fork.
fn most_advanced(all: &[SurvivingWal]) -> Option<SurvivingWal> {
    let end = all.iter().map(|wal| wal.end).max()?;
    let included = all.iter().filter(|wal| wal.end.timeline == end.timeline);
    Some(SurvivingWal {
        end,
        last_commit_unix_ms: included.filter_map(|wal| wal.last_commit_unix_ms).max(),
    })
}

fn estimated_loss(probe: &RemoteProbe, surviving: SurvivingWal) -> Option<EstimatedLoss> {
    let (contact_unix_ms, source) = probe.last_contact_unix_ms.zip(probe.last_end)?;
    let last_commit = surviving.last_commit_unix_ms;
    let bytes = source.lsn.0.saturating_sub(surviving.end.lsn.0);
    if bytes > 0 {
        return Some(EstimatedLoss {
            bytes,
            ms: last_commit.map(|time| contact_unix_ms.saturating_sub(time)),
            contact_unix_ms,
        });
    }
    let is_outdated = source.timeline != surviving.end.timeline
        || last_commit > Some(contact_unix_ms.saturating_add(OUTDATED_CONTACT_MS));
    (!is_outdated).then_some(EstimatedLoss {
        bytes,
        ms: Some(0),
        contact_unix_ms,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::TimelineId;

    fn wal(timeline: u32, lsn: u64, time: Option<u64>) -> SurvivingWal {
        let (timeline, lsn) = (TimelineId(timeline), Lsn(lsn));
        SurvivingWal {
            end: WalEnd { timeline, lsn },
            last_commit_unix_ms: time,
        }
    }

    #[test]
    fn the_time_comes_only_from_wal_that_survives() {
        let restarted = [wal(1, 300, None), wal(1, 200, Some(20))];
        assert_eq!(most_advanced(&restarted), Some(wal(1, 300, Some(20))));
        let forked = [wal(1, 250, Some(99)), wal(3, 300, None)];
        assert_eq!(most_advanced(&forked), Some(wal(3, 300, None)));
    }

    #[test]
    fn the_loss_is_unknown_without_a_recent_contact() {
        let probe = RemoteProbe {
            last_contact_unix_ms: Some(5000),
            last_end: Some(wal(1, 500, None).end),
            ..RemoteProbe::default()
        };
        let loss = |wal| estimated_loss(&probe, wal).map(|loss| (loss.bytes, loss.ms));
        assert_eq!(loss(wal(1, 200, Some(3000))), Some((300, Some(2000))));
        assert_eq!(loss(wal(1, 200, None)), Some((300, None)));
        assert_eq!(loss(wal(1, 600, Some(5100))), Some((0, Some(0))));
        assert_eq!(loss(wal(1, 600, Some(500_000))), None);
        let never = RemoteProbe::default();
        assert_eq!(estimated_loss(&never, wal(1, 200, Some(3000))), None);
    }
}
