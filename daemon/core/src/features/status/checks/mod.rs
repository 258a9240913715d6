//! Failover readiness: the checks of the whole cluster, together with those that members report.
//! They are shown to operators; no decision depends on them.

mod member;

use self::member::{fault, of_member, unreachable};
use crate::base::check::Problem;
use crate::base::finding::Code;
use crate::base::{MemberName, PostgresStatus};
use crate::cluster::view::ClusterView;
use crate::features::endpoint;
use crate::features::failover::forecast::{Obstacle, has_candidate, obstacle};
use crate::features::membership::reachability::reachable;
use crate::features::replication::sync_status::sync_status;

/// One check of the cluster or of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Stable name, such as `quorum`.
    pub name: String,
    /// `None` for a check of the whole cluster.
    pub member: Option<MemberName>,
    /// The result.
    pub outcome: Outcome,
}

/// The result of a [`Check`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No problem was found.
    Passed,
    /// Something is broken.
    Failed(Problem),
    /// Nothing is broken, but the configuration or planned work limits failover.
    Warning(Problem),
    /// The result is not available.
    Unknown(Problem),
}

impl Outcome {
    /// What was found, unless the check passed.
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Outcome::Passed => None,
            Outcome::Failed(found) | Outcome::Warning(found) | Outcome::Unknown(found) => {
                Some(found)
            }
        }
    }
}

fn problem(message: impl Into<String>, remedy: impl Into<String>) -> Problem {
    Problem {
        message: message.into(),
        remedy: remedy.into(),
    }
}

/// Every check, those of the cluster first. Without a quorum the other members' reports are out of
/// date, so only the reachable members are checked.
pub fn checks(view: &ClusterView) -> Vec<Check> {
    let voters = view.voters.iter();
    let voters = voters.filter_map(|node| view.state.member_of(*node));
    let up = voters.filter(|(name, _)| reachable(view, name).is_some());
    let (up, total) = (up.count(), view.voters.len());
    let has_quorum = up > total / 2;
    let mut of_cluster = vec![(Code::Quorum, quorum(view, up, total))];
    if has_quorum && view.state.settings.standby_cluster.is_none() {
        let primary = primary(view);
        let has_primary = primary == Outcome::Passed;
        of_cluster.push((Code::Primary, primary));
        if has_primary {
            of_cluster.extend(synchronous(view).map(|found| (Code::SynchronousStandbys, found)));
            of_cluster.push((Code::Failover, failover(view)));
            of_cluster.extend(zones(view).map(|found| (Code::SingleZone, found)));
            of_cluster.extend(tolerance(view).map(|found| (Code::FaultTolerance, found)));
            if view
                .state
                .settings
                .endpoint
                .as_ref()
                .is_some_and(|it| it.pooler_vip().is_some())
            {
                of_cluster.push((
                    Code::EndpointVip,
                    vip_problem(view).map_or(Outcome::Passed, Outcome::Failed),
                ));
            }
        }
    }
    let unconfirmed = endpoint::findings::unconfirmed(view);
    of_cluster.extend(unconfirmed.map(|found| (Code::PoolMode, Outcome::Warning(found))));
    let check = |member: Option<&MemberName>, (name, outcome): (&str, Outcome)| Check {
        name: name.to_owned(),
        member: member.cloned(),
        outcome,
    };
    let mut all: Vec<Check> = of_cluster
        .into_iter()
        .map(|(code, outcome)| check(None, (code.name(), outcome)))
        .collect();
    for (name, member) in &view.state.members {
        let found = match reachable(view, name) {
            Some(report) => of_member(view, member.kind, report),
            None if has_quorum => vec![(
                Code::Daemon.name(),
                fault(view, name, unreachable(view, name)),
            )],
            None => vec![(
                Code::Daemon.name(),
                Outcome::Unknown(unreachable(view, name)),
            )],
        };
        all.extend(found.into_iter().map(|entry| check(Some(name), entry)));
    }
    all
}

/// Why the endpoint's virtual IP address is not held by exactly one reachable member.
pub fn vip_problem(view: &ClusterView) -> Option<Problem> {
    let settings = &view.state.settings;
    let vip = settings
        .endpoint
        .as_ref()?
        .pooler_vip()
        .filter(|_| settings.standby_cluster.is_none())?;
    let holds = |name: &&MemberName| {
        let endpoint =
            reachable(view, name).and_then(|report| report.health.endpoint.pooler.as_ref());
        endpoint.is_some_and(|endpoint| endpoint.holds_vip)
    };
    let holders: Vec<&str> = view
        .state
        .members
        .keys()
        .filter(holds)
        .map(MemberName::as_str)
        .collect();
    match holders[..] {
        [_] => None,
        [] => Some(problem(
            format!("no reachable member holds {vip}"),
            "see `clusterctl endpoint status`, and `journalctl -u clusterd-vip` on the database hosts",
        )),
        _ => Some(problem(
            format!("{} all hold {vip}", holders.join(", ")),
            "allow VRRP (IP protocol 112) between the database hosts, and stop any other program that assigns this address",
        )),
    }
}

fn quorum(view: &ClusterView, up: usize, total: usize) -> Outcome {
    let majority = total / 2 + 1;
    let count = format!("{up} of {total} voters reachable");
    let no_spare = format!("{count}; losing one more stops writes");
    if total == 0 {
        Outcome::Failed(problem(
            "this member has not joined a Raft group",
            "start clusterd on every listed member; its log shows what it is waiting for",
        ))
    } else if up < majority {
        Outcome::Failed(problem(
            format!("no quorum: {count}, {majority} needed"),
            lost_quorum_remedy(view),
        ))
    } else if up > majority {
        Outcome::Passed
    } else if up < total {
        Outcome::Failed(problem(no_spare, "start or replace the unreachable voters"))
    } else {
        let remedy = "run at least three voters; one may be a witness (`clusterctl members add`)";
        Outcome::Warning(problem(no_spare, remedy))
    }
}

/// This member cannot tell lost hosts from a partition, so the commands have a precondition.
fn lost_quorum_remedy(view: &ClusterView) -> String {
    let state = view.state;
    let lost = state.members.keys();
    let lost = lost.filter(|name| reachable(view, name).is_none());
    let lost: Vec<&str> = lost.map(MemberName::as_str).collect();
    let mut text = format!(
        "start the other voters; if they are running, check the network, TLS and cluster_secret. \
         Only if they are lost for good: power them off, then run `clusterctl recover --lost {} \
         --fenced`",
        lost.join(",")
    );
    if let (Some(pairing), None) = (&state.site.pairing, &state.settings.standby_cluster) {
        let name = &pairing.other_name;
        let other = view.site.other();
        text += &if other.is_some_and(|other| other.term > state.site.term) {
            format!("; this site then follows {name}, which has been promoted")
        } else {
            format!(", or stop this site and run `clusterctl handoff database` on {name}")
        };
    }
    text
}

fn primary(view: &ClusterView) -> Outcome {
    let epoch_state = view
        .state
        .granted()
        .filter(|epoch_state| epoch_state.is_activated);
    let report = epoch_state.and_then(|epoch_state| reachable(view, &epoch_state.holder));
    if report.is_some_and(|report| matches!(report.postgres, PostgresStatus::Primary(_))) {
        return Outcome::Passed;
    }
    Outcome::Failed(problem(
        "no primary is known to accept writes",
        "see the members' checks, and the leader's decision in `clusterctl status`",
    ))
}

fn standbys<'a>(view: &ClusterView<'a>) -> impl Iterator<Item = &'a MemberName> + use<'a> {
    let holder = view.state.granted().map(|epoch_state| &epoch_state.holder);
    let names = view.state.databases().map(|(name, _)| name);
    names.filter(move |name| Some(*name) != holder)
}

/// How many standbys are allowed to be synchronous.
fn eligible(view: &ClusterView) -> usize {
    let allowed = standbys(view).filter(|name| view.state.sync_priority(name) > 0);
    allowed.count()
}

/// `None` in `async` mode.
fn synchronous(view: &ClusterView) -> Option<Outcome> {
    let found = sync_status(view);
    let wanted = found.wanted_k as usize;
    if wanted == 0 {
        return None;
    }
    let active = view.state.activated_quorum().map_or(0, |rule| rule.k);
    let have = found.names().count().min(active as usize);
    let mut message = format!("{have} of {wanted} required standbys acknowledge commits");
    for standby in &found.standbys {
        if let Some(cause) = &standby.why_not {
            message.push_str(&format!("; {}: {cause}", standby.member));
        }
    }
    Some(if found.writes_wait || have < wanted.min(eligible(view)) {
        let remedy = if view.state.settings.requires_other_zone() {
            "commits need a standby in another zone; start one, or run `clusterctl settings set require_other_zone=false`"
        } else {
            "an eligible standby becomes synchronous once it streams and has caught up"
        };
        Outcome::Failed(problem(message, remedy))
    } else if have < wanted {
        let remedy = "add a standby, or allow an existing one to be synchronous";
        Outcome::Warning(problem(message, remedy))
    } else {
        Outcome::Passed
    })
}

/// `None` unless commits are meant to reach a second zone.
fn zones(view: &ClusterView) -> Option<Outcome> {
    let (state, holder) = (view.state, &view.state.granted()?.holder);
    let settings = &state.settings;
    if settings.requires_other_zone() && !state.has_other_zone(holder) {
        let message = format!(
            "require_other_zone has no effect, because {holder} has no zone or no member is in another"
        );
        return Some(Outcome::Failed(problem(
            message,
            "set `zones.MEMBER` for every member",
        )));
    }
    let zone = settings
        .zones
        .get(holder)
        .filter(|_| settings.wanted_k() > 0 && state.has_other_zone(holder))?;
    let is_local = |name: &&MemberName| settings.shares_zone(holder, name);
    let mut quorums = state.live_quorums.iter();
    if quorums.all(|it| it.set.keys().filter(is_local).count() < it.k as usize) {
        return Some(Outcome::Passed);
    }
    let found = problem(
        format!(
            "commits can be acknowledged within zone {zone}, so its loss would block the failover"
        ),
        if settings.requires_other_zone() {
            "start a standby in another zone; require_other_zone takes effect once it is synchronous"
        } else {
            "bring up a synchronous standby in another zone; to make commits wait for one in the future, run `clusterctl settings set mode=strict require_other_zone=true`"
        },
    );
    let is_possible = standbys(view).any(|name| !is_local(&name) && state.sync_priority(name) > 0);
    Some(if is_possible {
        Outcome::Failed(found)
    } else {
        Outcome::Warning(found)
    })
}

/// `None` unless `sync_standbys` tolerates fewer failures than the Raft quorum does.
fn tolerance(view: &ClusterView) -> Option<Outcome> {
    let (k, possible) = (
        view.state.settings.wanted_k(),
        view.state.sync_standbys_for_minority(),
    );
    (1..possible).contains(&k).then(|| Outcome::Warning(problem(
        format!("with sync_standbys = {k}, failover is certain only if no more than {k} of the members fail together; they could survive {possible}"),
        "run `clusterctl settings set auto_sync_standbys=true`; each commit then waits for more standbys",
    )))
}

fn failover(view: &ClusterView) -> Outcome {
    if standbys(view).all(|name| view.state.never_promoted(name).is_some()) {
        return Outcome::Warning(problem(
            "no standby is allowed to be promoted",
            "add a standby, or check nofailover tags, maintenance and apply_delay",
        ));
    }
    if let Some(obstacle) = obstacle(view) {
        let is_configured = match &obstacle {
            Obstacle::Paused => true,
            Obstacle::NoQuorum { left, total } => left + 1 == *total,
            Obstacle::NoSynchronousStandby => eligible(view) == 0,
            Obstacle::CannotSeal(_) => false,
        };
        let message = format!("failover is not possible: {obstacle}");
        let found = problem(message, obstacle.remedy());
        return if is_configured {
            Outcome::Warning(found)
        } else {
            Outcome::Failed(found)
        };
    }
    if !has_candidate(view) {
        let remedy = "`clusterctl explain` shows the reason for each standby";
        return Outcome::Failed(problem("no standby can be promoted", remedy));
    }
    Outcome::Passed
}
