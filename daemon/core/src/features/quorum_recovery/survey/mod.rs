//! Lists every place where WAL may survive, and finds the WAL that a new primary would lack.
//!
//! A quorum recovery, a forced failover and the promotion of a site all decide from a [`Survey`].
//! Within one history a later timeline supersedes an earlier one, so ends are compared by timeline
//! first. WAL that is outside the history is [`Finding::Unaffected`].

pub mod archive;

use std::fmt;

use crate::base::{ClusterName, MemberName, PostgresStatus, WalEnd};
use crate::cluster::state::ClusterState;
use crate::cluster::view::ClusterView;
use crate::features::sites::leader::end_of;
use crate::features::sites::state::{SiteDatabase, SiteReport};
use archive::{ArchiveContents, ArchiveState, ArchivedTimeline};

/// Where WAL may survive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A member of this cluster.
    Member(MemberName),
    /// The most advanced reachable member of the paired site.
    PairedSite(ClusterName),
    /// The WAL archive, including its streamed partial segments.
    Archive,
}

impl fmt::Display for Place {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Member(name) => write!(out, "member {name}"),
            Place::PairedSite(name) => write!(out, "the paired site {name}"),
            Place::Archive => out.write_str("the WAL archive"),
        }
    }
}

/// What a place has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// WAL up to here.
    Ends(WalEnd),
    /// Nothing that the operation could keep or discard, for this reason.
    Unaffected(&'static str),
    /// It could not be examined, for this cause.
    Unknown(String),
}

impl Finding {
    /// The archive of an active site. A timeline that `state` does not know belongs to another cluster.
    pub fn of_archive(
        state: &ClusterState,
        archive: &ArchiveState,
        contents: &ArchiveContents,
    ) -> Finding {
        match archive {
            ArchiveState::Absent => Finding::Unaffected("it is not configured or has no WAL"),
            ArchiveState::Unreadable(cause) => Finding::Unknown(cause.clone()),
            ArchiveState::Ends(newest) => {
                let ends = contents.timelines.iter().filter_map(ArchivedTimeline::end);
                let known = ends
                    .chain([*newest])
                    .filter(|end| state.ledger.position(end.timeline, end.lsn).is_some());
                let other = Finding::Unaffected("its WAL is not in this cluster's history");
                known.max().map_or(other, Finding::Ends)
            }
        }
    }

    fn of_site(state: &ClusterState, report: Result<&SiteReport, String>) -> Finding {
        let is_older = |other: &SiteReport| {
            let databases = SiteDatabase::of(state).zip(other.database.as_ref());
            databases.is_some_and(|(own, it)| own.upgraded_from(it.system_identifier).is_some())
        };
        match report {
            Err(cause) if state.awaited_database().is_some() => Finding::Unknown(format!(
                "it was upgraded, and this site lacks every commit since then; {cause}"
            )),
            Err(cause) => Finding::Unknown(cause),
            Ok(other) if other.term > state.site.term => {
                Finding::Unaffected("it was promoted, and this site will follow it")
            }
            Ok(other) if other.term < state.site.term => {
                Finding::Unaffected("it has not followed this site since its promotion")
            }
            Ok(other) if is_older(other) => {
                Finding::Unaffected("it has the database from before the upgrade")
            }
            Ok(other) => {
                let unknown = || Finding::Unknown("none of its servers is running".to_owned());
                other.end.map_or_else(unknown, Finding::Ends)
            }
        }
    }

    /// The end of WAL, if there is one.
    pub fn end(&self) -> Option<WalEnd> {
        match self {
            Finding::Ends(end) => Some(*end),
            Finding::Unaffected(_) | Finding::Unknown(_) => None,
        }
    }
}

/// One place and what it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalSource {
    /// The place.
    pub place: Place,
    /// What it has.
    pub finding: Finding,
    /// How to keep its WAL if the operation would not. `None` if that is no reason to refuse.
    remedy: Option<String>,
}

/// The WAL that survives, and how much of it an operation keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The members, then the paired site, then the archive.
    pub sources: Vec<WalSource>,
    /// The new primary has at least this WAL. `None` if that is unknown.
    pub kept: Option<WalEnd>,
}

const HAND_OFF: &str = "fence this site and run `clusterctl handoff database` on that one";

impl Survey {
    /// A quorum recovery keeps the WAL of every survivor, and the archive as far as `state` records.
    /// Its plan has already refused archived WAL beyond that.
    pub(super) fn of_recovery(
        state: &ClusterState,
        members: impl Iterator<Item = (MemberName, Finding)>,
        site: Result<&SiteReport, String>,
        archive: Finding,
    ) -> Survey {
        let mut survey = Survey::default();
        for (name, finding) in members {
            survey.add(Place::Member(name), finding, None);
        }
        let record = state.quorum_recovery.as_ref();
        let replayed = record.and_then(|record| record.archived);
        survey.kept = survey.ends().max().max(replayed);
        if state.settings.standby_cluster.is_some() {
            let finding = Finding::Unaffected("this site only follows it");
            survey.add_site(state, finding, None);
        } else {
            // The other site's WAL came from a member, whose reported position may be a lower bound.
            let may_lose = record.is_none_or(|record| !record.is_lossless);
            let remedy = may_lose.then(|| HAND_OFF.to_owned());
            survey.add_site(state, Finding::of_site(state, site), remedy);
        }
        survey.add(Place::Archive, archive, None);
        survey
    }

    /// A forced failover keeps the WAL of its target, and of the archive if the target reads it. It is
    /// itself the consent to lose the rest of this cluster's WAL. Only the paired site can object, and not while the primary runs,
    /// because every position changes then.
    pub fn of_failover(
        view: &ClusterView,
        to: &MemberName,
        site: Result<&SiteReport, String>,
        archive: Finding,
    ) -> Survey {
        let state = view.state;
        let primary = state.granted().and_then(|epoch| view.fresh(&epoch.holder));
        let is_running =
            primary.is_some_and(|it| matches!(it.postgres, PostgresStatus::Primary(_)));
        // The request for an unreachable target fails by itself.
        let remedy = (!is_running && view.fresh(to).is_some()).then(|| HAND_OFF.to_owned());
        let reads_archive = view
            .fresh(to)
            .is_some_and(|it| it.health.failover.reads_archive);
        let fetched = archive.end().filter(|_| reads_archive);
        let mut survey = Survey {
            kept: member_finding(view, to)
                .end()
                .map(|own| own.max(fetched.unwrap_or(own))),
            ..Survey::default()
        };
        for (name, _) in state.databases() {
            let finding = member_finding(view, name);
            survey.add(Place::Member(name.clone()), finding, None);
        }
        let finding = Finding::of_site(state, site);
        // A member that has as much is easier to promote than the other site.
        let has_most = survey.ends().max() < finding.end();
        survey.add_site(state, finding, remedy.filter(|_| has_most));
        survey.add(Place::Archive, archive, None);
        survey
    }

    /// The promotion of a site keeps the WAL of its reachable members. A handoff also replays the
    /// upstream archive up to `replayed`. A source that has a primary is warned about instead.
    pub fn of_promotion(
        view: &ClusterView,
        site: Result<&SiteReport, String>,
        archive: Finding,
        replayed: Option<WalEnd>,
    ) -> Survey {
        let mut survey = Survey::default();
        for (name, _) in view.state.databases() {
            let finding = member_finding(view, name);
            survey.add(Place::Member(name.clone()), finding, None);
        }
        survey.kept = survey.ends().max().max(replayed);
        let is_stopped = site.as_ref().is_ok_and(|other| other.primary.is_none());
        let text = "give that site a primary (see `clusterctl status` there), and then run \
                    `clusterctl site switchover` on it";
        let finding = Finding::of_site(view.state, site);
        survey.add_site(view.state, finding, is_stopped.then(|| text.to_owned()));
        let text = "return the missing segments to the archive (see `clusterd-backup audit`)";
        survey.add(Place::Archive, archive, replayed.map(|_| text.to_owned()));
        survey
    }

    /// Whether `source` has WAL that the new primary is not known to have.
    pub fn discards(&self, source: &WalSource) -> bool {
        source.finding.end() > self.kept
    }

    /// Why the operation needs consent: the most advanced source that it would discard, and how to
    /// keep that WAL. Of equal sources, the first is the easiest to use.
    pub fn objection(&self) -> Option<String> {
        let discarded = self.sources.iter().rev().filter(|it| self.discards(it));
        let (end, place, remedy) = discarded
            .filter_map(|it| Some((it.finding.end()?, &it.place, it.remedy.as_ref()?)))
            .max_by_key(|(end, ..)| *end)?;
        let kept = match self.kept {
            Some(kept) => format!("the new primary would end at {kept}"),
            None => "the position of the new primary is not known yet".to_owned(),
        };
        Some(format!(
            "{place} has WAL up to {end}, but {kept}; to keep that WAL, {remedy}"
        ))
    }

    /// One line about `source`.
    pub fn describe(&self, source: &WalSource) -> String {
        let place = &source.place;
        match &source.finding {
            Finding::Ends(end) if self.discards(source) => {
                format!("{place}: {end}, which the new primary would lack")
            }
            Finding::Ends(end) => format!("{place}: {end}"),
            Finding::Unaffected(reason) => format!("{place}: adds nothing ({reason})"),
            Finding::Unknown(cause) => format!("{place}: unknown ({cause})"),
        }
    }

    fn ends(&self) -> impl Iterator<Item = WalEnd> {
        self.sources.iter().filter_map(|it| it.finding.end())
    }

    fn add(&mut self, place: Place, finding: Finding, remedy: Option<String>) {
        self.sources.push(WalSource {
            place,
            finding,
            remedy,
        });
    }

    fn add_site(&mut self, state: &ClusterState, finding: Finding, remedy: Option<String>) {
        if let Some(pairing) = &state.site.pairing {
            let place = Place::PairedSite(pairing.other_name.clone());
            self.add(place, finding, remedy);
        }
    }
}

/// A member's reported position, or its verified end of WAL if it has sealed for the next epoch.
fn member_finding(view: &ClusterView, name: &MemberName) -> Finding {
    let Some(report) = view.fresh(name) else {
        return Finding::Unknown("unreachable".to_owned());
    };
    let state = view.state;
    let is_passive = state.settings.standby_cluster.is_some();
    let seal = report.seal.as_ref();
    let seal = seal.filter(|seal| seal.target == state.epoch().next());
    // A member of a standby cluster may follow again after it has sealed.
    let sealed = seal.filter(|_| !is_passive).map(|seal| WalEnd {
        timeline: seal.timeline,
        lsn: seal.end,
    });
    let is_outside = |end: WalEnd| {
        state.is_from_earlier_role(end.timeline)
            || !is_passive && state.ledger.position(end.timeline, end.lsn).is_none()
    };
    match sealed.or_else(|| end_of(report)) {
        Some(end) if is_outside(end) => {
            Finding::Unaffected("its WAL is not in this cluster's history")
        }
        Some(end) => Finding::Ends(end),
        None => Finding::Unknown(format!("PostgreSQL state: {}", report.postgres.as_str())),
    }
}
