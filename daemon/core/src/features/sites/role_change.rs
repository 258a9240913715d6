//! Checks an operator's request to change the role of this site, and describes its progress.

use std::collections::BTreeSet;

use super::leader::{advance_demotion, continuity_warnings, remote_probe, upgrade_gap};
use super::state::{Demotion, DemotionStage, SiteReport};
use crate::base::remote_primary::{REMOTE, RemotePrimary};
use crate::base::{MemberName, PostgresStatus, RequestId, WalEnd};
use crate::cluster::feature_version::{OLDEST, TooOld};
use crate::cluster::reason::Reason;
use crate::cluster::state::ClusterState;
use crate::cluster::verdict::Verdict;
use crate::cluster::view::ClusterView;
use crate::features::slots::state::PermanentSlot;
use crate::features::slots::switchover::lost_at_other_site;

/// What a standby cluster knows about the cluster that it follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// It has a running primary.
    Primary,
    /// No primary has answered, but the standby leader streams from it.
    Streaming,
    /// Its servers that answer are all standbys.
    NoPrimary,
    /// None of its servers has answered. A broken link or a refused login can hide a primary.
    Unknown,
}

/// The state of a site switchover or demotion, as an operator sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It is not the latest demotion in this view.
    Unknown,
    /// It is in progress.
    Running(String),
    /// This site is passive, and cannot ask the other one whether it has taken over.
    InDoubt(String),
    /// It has succeeded. After a switchover, this includes the other site's primary.
    Done(String, Option<MemberName>),
    /// It has failed, and this member accepts writes.
    Aborted(String, MemberName),
    /// Another operation has made this site passive.
    Superseded(String),
}

impl Progress {
    /// Whether the outcome is known.
    pub fn is_final(&self) -> bool {
        match self {
            Progress::Unknown | Progress::Running(_) | Progress::InDoubt(_) => false,
            Progress::Done(..) | Progress::Aborted(..) | Progress::Superseded(_) => true,
        }
    }

    /// The current stage or the result.
    pub fn text(&self) -> &str {
        match self {
            Progress::Unknown => "this member has no record of the request",
            Progress::Running(text)
            | Progress::InDoubt(text)
            | Progress::Done(text, _)
            | Progress::Aborted(text, _)
            | Progress::Superseded(text) => text,
        }
    }
}

/// The state of the cluster that this standby cluster follows.
pub fn source(view: &ClusterView) -> Source {
    let (other, probe) = (view.site.other(), remote_probe(view));
    let server = probe.and_then(|probe| probe.server);
    if server.is_some_and(|server| server.is_primary)
        || other.is_some_and(|other| other.primary.is_some())
    {
        Source::Primary
    } else if is_streaming(view) {
        Source::Streaming
    } else if server.is_some() {
        Source::NoPrimary
    } else {
        Source::Unknown
    }
}

fn is_streaming(view: &ClusterView) -> bool {
    let leader = view.state.current_standby_leader();
    let report = leader.and_then(|leader| view.fresh(leader));
    let Some(PostgresStatus::Standby(standby)) = report.map(|report| &report.postgres) else {
        return false;
    };
    let (follows, receiver) = (standby.follows.as_ref(), standby.receiver.as_ref());
    follows.is_some_and(|follows| follows.member.as_str() == REMOTE)
        && receiver.is_some_and(|receiver| receiver.is_streaming)
}

/// Why a replacement of all settings may not promote this standby cluster by omitting
/// `standby_cluster`.
pub fn omission_problem(view: &ClusterView) -> Option<String> {
    let remote = view.state.settings.standby_cluster.as_ref()?;
    let cause = match source(view) {
        _ if view.state.site.pairing.is_some() => "it is paired with another site".to_owned(),
        Source::Primary => format!("{remote} is a running primary"),
        Source::Streaming => format!("it streams from {remote}"),
        Source::Unknown => format!("{remote} may be a running primary"),
        Source::NoPrimary => return None,
    };
    Some(format!(
        "standby_cluster: omitting this setting would promote this cluster, but {cause}; keep the \
         setting, or run `clusterctl promote-cluster`"
    ))
}

/// What an operator must know before promoting this standby cluster. An unpaired cluster also has
/// the warning of [`crate::features::settings::values::Settings::durability_warnings`].
pub fn promotion_warnings(view: &ClusterView) -> Vec<String> {
    let warnings = source_warning(view).into_iter();
    warnings.chain(application_warnings(view)).collect()
}

/// What would not work as before once the passive site is promoted. Either site may ask.
pub fn application_warnings(view: &ClusterView) -> Vec<String> {
    let warnings = slot_warning(view).into_iter();
    warnings.chain(continuity_warnings(view)).collect()
}

fn source_warning(view: &ClusterView) -> Option<String> {
    let remote = view.state.settings.standby_cluster.as_ref()?;
    let Some(pairing) = &view.state.site.pairing else {
        return (source(view) == Source::Primary).then(|| {
            format!(
                "standby_cluster: {remote} is a running primary; it keeps accepting writes, which \
                 this cluster will not receive"
            )
        });
    };
    let name = &pairing.other_name;
    let consequence = match view.site.other() {
        Some(other) if other.is_fenced => format!("{name} is passive and will follow this site"),
        Some(_) => format!(
            "the primary of {name} is stopped first, and commits that have not reached this site \
             are lost (`clusterctl site switchover` on {name} loses nothing)"
        ),
        None => format!(
            "{name} is unreachable and cannot be stopped from here; stop it first, or both will \
             accept writes (split-brain) as soon as clients reach it again"
        ),
    };
    Some(format!(
        "standby_cluster: a member is promoted; {consequence}"
    ))
}

/// Names the logical slots that this site declares or has, unless its demotion waits for their copies.
fn slot_warning(view: &ClusterView) -> Option<String> {
    if view.site.other().is_some_and(|it| it.slot_copies.is_some()) {
        return None;
    }
    let state = view.state;
    let declared = state.settings.slots.iter();
    let declared = declared.filter(|(_, slot)| **slot != PermanentSlot::Physical);
    let primary = state.granted().and_then(|epoch| view.fresh(&epoch.holder));
    let found = primary
        .into_iter()
        .flat_map(|report| &report.health.slots.observed);
    let found = found.filter(|slot| slot.confirmed.is_some());
    let names: BTreeSet<&str> = declared
        .map(|(name, _)| name.as_str())
        .chain(found.map(|slot| slot.name.as_str()))
        .collect();
    (!names.is_empty()).then(|| {
        format!(
            "logical slots may be lost: {}; the consumer of a lost slot must resynchronize",
            Vec::from_iter(names).join(", ")
        )
    })
}

/// The paired site's report, if both sites are in the same term.
fn other_in_term<'a>(view: &ClusterView<'a>) -> Option<&'a SiteReport> {
    let other = view.site.other();
    other.filter(|other| other.term == view.state.site.term)
}

/// The WAL that a promotion must include, because the paired site was demoted at that position.
pub fn required_end(view: &ClusterView) -> Option<WalEnd> {
    other_in_term(view)?.final_end
}

/// The value of `standby_cluster` after a demotion to `to`.
///
/// # Errors
/// This site is paired, and `to` is not the other site.
pub fn demotion_target(state: &ClusterState, to: &RemotePrimary) -> Result<RemotePrimary, String> {
    let Some(pairing) = &state.site.pairing else {
        return Ok(to.clone());
    };
    let other = &pairing.other_postgres;
    let is_other = to.port == other.port
        && to.hosts.iter().all(|host| other.hosts.contains(host))
        && (to.slot.is_none() || to.slot == other.slot);
    if is_other {
        return Ok(other.clone());
    }
    Err(format!(
        "this site is paired with {} and can only follow `{other}`; use that address, or run \
         `clusterctl site unpair` first",
        pairing.other_name
    ))
}

/// The site that a switchover promotes.
///
/// # Errors
/// This is not the active site of a pair. The message says what to run instead.
pub fn switchover_target(state: &ClusterState) -> Result<RemotePrimary, String> {
    let Some(pairing) = &state.site.pairing else {
        return Err(
            "this cluster is not paired with another site (see `clusterctl site pair`)".to_owned(),
        );
    };
    if state.site.open_demotion().is_some() {
        let text = "a site switchover or demotion is in progress (see `clusterctl site status`)";
        Err(text.to_owned())
    } else if state.settings.standby_cluster.is_none() {
        Ok(pairing.other_postgres.clone())
    } else if state.site.owns_term() {
        let text = "this site was demoted and the other one has not been promoted; run \
                    `clusterctl promote-cluster` on the site that should be active";
        Err(text.to_owned())
    } else {
        Err(format!(
            "this site is passive; run the switchover on a host of the active site, {}, or add its \
             admin token and CA to: clusterctl --endpoints {} site switchover",
            pairing.other_name,
            pairing.other_peers.join(",")
        ))
    }
}

/// Why the paired site could not take over now.
pub fn target_obstacle(view: &ClusterView) -> Option<String> {
    let name = &view.state.site.pairing.as_ref()?.other_name;
    let Some(other) = view.site.other() else {
        return Some(format!("{name} is unreachable"));
    };
    if other.is_older_than(OLDEST) {
        return Some(format!("{name} cannot take over: {TooOld}"));
    }
    let gap = upgrade_gap(view).map(|gap| gap.summary);
    let obstacle = match gap.as_ref().or(other.obstacle.as_ref()) {
        _ if other.term != view.state.site.term => "the sites do not agree which one is active",
        Some(obstacle) => obstacle.as_str(),
        None if other.end.is_none() => "its WAL position is unknown",
        None => return lost_at_other_site(view).map(|loss| format!("{name} {loss}")),
    };
    Some(format!("{name} cannot take over: {obstacle}"))
}

/// The state of the site switchover or demotion with this id.
pub fn progress(view: &ClusterView, id: &RequestId) -> Progress {
    let demotion = view.state.site.demotion.as_ref();
    let Some(demotion) = demotion.filter(|demotion| demotion.id == *id) else {
        return Progress::Unknown;
    };
    let waiting = |stage: &str| match advance_demotion(view) {
        Verdict::Wait(Reason::SiteDemotion(cause)) => {
            Progress::Running(format!("{stage} ({cause})"))
        }
        _ => Progress::Running(stage.to_owned()),
    };
    match &demotion.stage {
        DemotionStage::Preparing if demotion.is_switchover => Progress::Running(
            target_obstacle(view)
                .unwrap_or_else(|| "waiting for the other site to catch up".to_owned()),
        ),
        DemotionStage::Preparing => waiting("checking the other site"),
        DemotionStage::Stopping => Progress::Running("stopping the primary".to_owned()),
        DemotionStage::Stopped { .. } => waiting("verifying that the other site has all WAL"),
        DemotionStage::Offered { .. } if view.site.other().is_none() => Progress::InDoubt(
            "this site is passive, and the other one is unreachable and may have taken over"
                .to_owned(),
        ),
        DemotionStage::Offered { withdrawn, .. } => Progress::Running(match withdrawn {
            None => "waiting for the other site to take over".to_owned(),
            Some(cause) => format!("asking the other site not to take over ({cause})"),
        }),
        DemotionStage::Completed { end } => completed(view, demotion, *end),
        DemotionStage::Aborted { cause } => aborted(view, cause),
    }
}

fn completed(view: &ClusterView, demotion: &Demotion, end: Option<WalEnd>) -> Progress {
    if !demotion.is_switchover {
        let text = match end {
            Some(end) => format!("the other site has all WAL up to the final position, {end}"),
            None => "the other site is already active, and this one follows it".to_owned(),
        };
        return Progress::Done(text, None);
    }
    let other = other_in_term(view).filter(|_| !view.state.site.owns_term());
    match (
        &view.state.site.pairing,
        other.and_then(|other| other.primary.clone()),
    ) {
        (Some(pairing), Some(primary)) => {
            let name = &pairing.other_name;
            let text = format!("{name} is the active site, with primary {primary}");
            Progress::Done(text, Some(primary))
        }
        _ => Progress::Running("the other site has taken over; waiting for its primary".to_owned()),
    }
}

fn aborted(view: &ClusterView, cause: &str) -> Progress {
    if view.state.settings.standby_cluster.is_some() {
        return Progress::Superseded(format!("{cause}; this site is passive"));
    }
    match open_primary(view) {
        Some(primary) => {
            let text = format!("{cause}; this site is active, and {primary} accepts writes");
            Progress::Aborted(text, primary)
        }
        None => Progress::Running(format!(
            "aborted ({cause}); waiting for a primary at this site"
        )),
    }
}

/// The member that reports that it accepts writes in the current epoch.
fn open_primary(view: &ClusterView) -> Option<MemberName> {
    let epoch = view.state.granted().filter(|epoch| epoch.is_activated)?;
    // An older report may predate a shutdown that the demotion had already begun.
    let report = view.fresh(&epoch.holder);
    let report = report.filter(|report| report.applied_index >= view.state.site.revision)?;
    let PostgresStatus::Primary(primary) = &report.postgres else {
        return None;
    };
    (primary.is_open && primary.timeline == epoch.timeline).then(|| epoch.holder.clone())
}
