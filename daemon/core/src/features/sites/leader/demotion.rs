//! The leader rule that takes an active site through a planned demotion.

use std::time::Duration;

use super::readiness::most_wal;
use super::report::remote_probe;
use super::{other, propose_site};
use crate::base::WalEnd;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::Verdict;
use crate::cluster::view::ClusterView;
use crate::features::failover::candidates::candidate::collect_seals;
use crate::features::sites::commands::SiteCommand;
use crate::features::sites::state::{Demotion, DemotionStage, RemoteProbe};
use crate::features::slots::switchover::lost_at_other_site;

/// How long the other site may take to catch up while the primary still accepts writes.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a switchover lets the other site notice it, so that its members poll quickly before
/// writes stop. Longer than their idle polling interval.
const NOTICE_PERIOD: Duration = Duration::from_millis(1200);
/// How long the primary's checkpoints and shutdown may make no progress.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
/// How long writes may stay stopped for each answer of the other site.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The primary stops only if the other site is at most this far behind: one WAL segment.
const MAX_LAG_BYTES: u64 = 16 << 20;

/// The other site, as far as a demotion needs to know it.
enum Target {
    /// It cannot be used now, with the cause.
    Unusable(String),
    /// It has a primary with the same database.
    Active,
    /// It follows this site and has flushed this much.
    Passive(WalEnd),
}

/// Advances the open demotion, or aborts it when a stage exceeds its time limit.
pub fn advance_demotion(view: &ClusterView) -> Verdict {
    let Some(demotion) = view.state.site.open_demotion() else {
        return Verdict::Pass;
    };
    let id = demotion.id.clone();
    let advance =
        |command, text: &str| propose_site(command, Reason::SiteDemotion(text.to_owned()));
    let (limit, awaited) = match &demotion.stage {
        DemotionStage::Preparing if view.state.granted().is_none() => {
            (Duration::ZERO, "the primary was lost".to_owned())
        }
        DemotionStage::Preparing => match (target(view), most_wal(view)) {
            (Target::Active, _) => {
                return advance(
                    SiteCommand::Demote { id },
                    "the other site is already active",
                );
            }
            _ if demotion.is_switchover && view.site.unchanged_for < NOTICE_PERIOD => {
                (PREPARE_TIMEOUT, "notifying the other site".to_owned())
            }
            (Target::Passive(end), Some(own)) if is_near(end, own) => {
                let Some(loss) = lost_at_other_site(view) else {
                    return advance(SiteCommand::StopPrimary { id }, "stopping the primary");
                };
                (PREPARE_TIMEOUT, format!("the other site {loss}"))
            }
            (Target::Passive(end), _) => (PREPARE_TIMEOUT, not_caught_up(end)),
            (Target::Unusable(cause), _) => (PREPARE_TIMEOUT, cause),
        },
        DemotionStage::Stopping => match final_position(view) {
            Some(end) => {
                let record = SiteCommand::RecordFinalPosition { id, end };
                return advance(record, "the primary has stopped");
            }
            None if is_primary_lost(view) => {
                let text = "the primary was lost before its final WAL position was known";
                (Duration::ZERO, text.to_owned())
            }
            None => (STOP_TIMEOUT, "the primary has not stopped".to_owned()),
        },
        DemotionStage::Stopped { end: wanted } => match target(view) {
            Target::Passive(end) if end.includes(*wanted) => {
                let text = "the other site has the final WAL position";
                return advance(SiteCommand::Demote { id }, text);
            }
            Target::Passive(end) => {
                let text =
                    format!("the other site has WAL up to {end}, but this one up to {wanted}");
                (ANSWER_TIMEOUT, text)
            }
            // An abort would make this site a second primary.
            Target::Active => {
                let (to, by) = (demotion.to.clone(), demotion.by.clone());
                let text = "the other site was promoted before its WAL position was verified";
                return advance(SiteCommand::ForceDemotion { to, by }, text);
            }
            Target::Unusable(cause) => (ANSWER_TIMEOUT, cause),
        },
        DemotionStage::Offered { .. } if is_refused(view, demotion) => {
            let text = "the other site refused to take over";
            return advance(SiteCommand::ReclaimOffer { id }, text);
        }
        DemotionStage::Offered {
            withdrawn: None, ..
        } => (
            ANSWER_TIMEOUT,
            "the other site has not taken over".to_owned(),
        ),
        DemotionStage::Offered { .. } => return Verdict::Wait(Reason::SiteOfferInDoubt),
        DemotionStage::Completed { .. } | DemotionStage::Aborted { .. } => return Verdict::Pass,
    };
    let is_stopping = demotion.stage == DemotionStage::Stopping;
    let stopping = view.state.latest_epoch.as_ref().filter(|_| is_stopping);
    if view.stalled_for(view.site.unchanged_for, stopping.map(|it| &it.holder)) < limit {
        return Verdict::Wait(Reason::SiteDemotion(awaited));
    }
    let cause = awaited.clone();
    propose_site(
        SiteCommand::AbortDemotion { id, cause },
        Reason::SiteDemotionAborted(awaited),
    )
}

fn is_near(other: WalEnd, own: WalEnd) -> bool {
    other.timeline == own.timeline && other.lsn.bytes_behind(own.lsn) <= MAX_LAG_BYTES
}

fn target(view: &ClusterView) -> Target {
    let unusable = |text: &str| Target::Unusable(text.to_owned());
    if view.state.site.pairing.is_some() {
        let Some(other) = other(view) else {
            return unusable("the other site is unreachable");
        };
        return match (&other.obstacle, other.end) {
            _ if other.term != view.state.site.term => {
                unusable("the other site has not learned that this one is active")
            }
            (Some(obstacle), _) => unusable(&format!("the other site is not ready: {obstacle}")),
            (None, Some(end)) => Target::Passive(end),
            (None, None) => unusable("the WAL position of the other site is unknown"),
        };
    }
    match remote_probe(view) {
        Some(probe) => probed_target(view, probe),
        None => unusable("the other site has not answered"),
    }
}

/// Why the demotion of an unpaired cluster could not begin now, given a probe of its target.
pub fn probed_obstacle(view: &ClusterView, probe: &RemoteProbe) -> Option<String> {
    match probed_target(view, probe) {
        Target::Active => None,
        Target::Passive(end) if most_wal(view).is_some_and(|own| is_near(end, own)) => None,
        Target::Passive(end) => Some(not_caught_up(end)),
        Target::Unusable(cause) => Some(cause),
    }
}

fn not_caught_up(end: WalEnd) -> String {
    format!("the other site has not caught up: its WAL ends at {end}")
}

fn probed_target(view: &ClusterView, probe: &RemoteProbe) -> Target {
    let unusable = |text: &str| Target::Unusable(text.to_owned());
    let timeline = view.state.latest_epoch.as_ref().map(|epoch| epoch.timeline);
    match probe.server {
        None => {
            let cause = probe.error.as_deref().unwrap_or("no answer");
            unusable(&format!("could not query the other site: {cause}"))
        }
        Some(server) if Some(server.system_identifier) != view.state.system_identifier => {
            unusable("the other site has a different database (its system identifier differs)")
        }
        Some(server)
            if server.is_primary
                && server.is_in_history
                && Some(server.end.timeline) == timeline =>
        {
            unusable("the address is that of this cluster's own primary")
        }
        Some(server) if server.is_primary => Target::Active,
        Some(server) if server.is_in_history => Target::Passive(server.end),
        Some(_) => unusable("the other site does not follow the history of this one"),
    }
}

/// The former primary's verified end of WAL, provided that no member has more.
fn final_position(view: &ClusterView) -> Option<WalEnd> {
    let state = view.state;
    let epoch = state
        .latest_epoch
        .as_ref()
        .filter(|_| state.granted().is_none())?;
    let sealed = collect_seals(view, state.epoch().next()).sealed;
    let own = sealed
        .iter()
        .find(|seal| seal.member == epoch.holder && seal.incarnation == epoch.incarnation)?;
    let position = state.ledger.position(own.timeline, own.end)?;
    let mut others = sealed.iter();
    let is_last =
        others.all(|seal| state.ledger.position(seal.timeline, seal.end) <= Some(position));
    is_last.then_some(WalEnd {
        timeline: own.timeline,
        lsn: own.end,
    })
}

/// Whether the epoch has ended and its holder is unreachable or has not sealed in time.
fn is_primary_lost(view: &ClusterView) -> bool {
    let state = view.state;
    let Some(epoch) = state
        .latest_epoch
        .as_ref()
        .filter(|_| state.granted().is_none())
    else {
        return false;
    };
    view.silent_for(&epoch.holder) > view.times.lease || view.ended_age > ANSWER_TIMEOUT
}

fn is_refused(view: &ClusterView, demotion: &Demotion) -> bool {
    other(view).is_some_and(|other| {
        other.term == view.state.site.term && other.refused_offers >= demotion.sequence
    })
}
