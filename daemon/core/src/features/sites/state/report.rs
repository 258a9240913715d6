//! What a site observes about the other one.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::version::ReportVersion;
use super::{Location, Offer, SiteDatabase, SiteSettings, SiteTerm};
use crate::base::slot::SlotReport;
use crate::base::{MemberName, WalEnd};

/// What a site publishes to its paired site. Only a member with a quorum publishes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteReport {
    /// The id of the pairing.
    pub pairing: String,
    /// The highest term that the site knows.
    pub term: SiteTerm,
    /// Whether the site is a standby cluster.
    pub is_passive: bool,
    /// Whether it is passive and verified to have no primary left.
    pub is_fenced: bool,
    /// The primary that accepts writes, if there is one.
    pub primary: Option<MemberName>,
    /// The primary's flush position, or the most WAL that a reachable member has flushed.
    pub end: Option<WalEnd>,
    /// Why a passive site could not take over now; `None` if it could.
    pub obstacle: Option<String>,
    /// A passive site's replication lag.
    pub lag: Option<Lag>,
    /// Whether the site is changing its role, so that the other polls quickly.
    pub is_changing_role: bool,
    /// The site's offer in a switchover.
    pub offer: Option<Offer>,
    /// See [`super::SiteState::refused_offers`].
    pub refused_offers: u64,
    /// The final WAL position of a planned demotion in this term.
    pub final_end: Option<WalEnd>,
    /// The backup settings of an active site, by key.
    pub backup_settings: BTreeMap<String, String>,
    /// The lowest feature version that its members report. Absent before version 9.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub feature_version: Option<u32>,
    /// See [`super::SiteState::outage_ms`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage_ms: Option<u64>,
    /// The state that the report was made from.
    #[serde(skip_serializing_if = "ReportVersion::is_unknown")]
    pub version: ReportVersion,
    /// Where the site is. Absent before version 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<Location>,
    /// What the site's pairing lacks until an operator repeats it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stale_pairing: Vec<String>,
    /// Why a passive site does not replicate, or could not serve the databases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// The site's failed checks. Empty during a change of roles, when reports are frequent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_checks: Vec<String>,
    /// The settings that applications depend on. Absent during a change of roles.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<SiteSettings>,
    /// The site's database. Absent before version 12.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<SiteDatabase>,
    /// The site's setting `endpoint`, as text, because a later release may add options.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The logical slots that a passive site would have after a switchover. Absent before version 17.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot_copies: Option<Vec<SlotReport>>,
}

impl SiteReport {
    /// Whether one of its members has a feature version below `oldest`. The report still counts,
    /// because its term fences this site.
    pub fn is_older_than(&self, oldest: u32) -> bool {
        // A new leader may have no report of a member yet.
        self.location.is_none() || self.feature_version.is_some_and(|it| it < oldest)
    }
}

/// The result of the latest attempts to get the paired site's report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Contact<'a> {
    /// No attempt has finished since the daemon started or the sites were paired.
    #[default]
    Unknown,
    /// No member of the other site has answered recently.
    Unreachable,
    /// A recent, authenticated report.
    Report(&'a SiteReport),
}

/// The part of the leader's view that concerns sites.
#[derive(Clone, Copy, Debug, Default)]
pub struct SiteView<'a> {
    /// The paired site.
    pub contact: Contact<'a>,
    /// The time since this leader first saw the current [`super::SiteState::revision`].
    pub unchanged_for: Duration,
    /// The time since this daemon last saw a reachable primary of its own cluster accept writes.
    /// `None` if it has seen none since it started.
    pub without_primary_for: Option<Duration>,
}

impl<'a> SiteView<'a> {
    /// The paired site's report, if it is reachable.
    pub fn other(&self) -> Option<&'a SiteReport> {
        match self.contact {
            Contact::Report(report) => Some(report),
            Contact::Unknown | Contact::Unreachable => None,
        }
    }
}

/// How far a passive site is behind the active one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    /// The WAL that the active site has flushed and this one has not received.
    pub bytes: u64,
    /// For how long the oldest of that WAL has been known to be missing, in milliseconds.
    pub ms: u64,
}

/// A member's probe of another cluster's PostgreSQL servers over a replication connection. It needs
/// no pairing, and works with any PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RemoteProbe {
    /// The probed address, in the form of the `standby_cluster` setting.
    pub target: String,
    /// The primary or, if there is none, the standby with the most WAL. `None` if no server has
    /// answered recently.
    pub server: Option<RemoteServer>,
    /// Why no server answered.
    pub error: Option<String>,
    /// When a primary with this cluster's data last answered, in Unix milliseconds.
    pub last_contact_unix_ms: Option<u64>,
    /// That primary's flush position at the time.
    pub last_end: Option<WalEnd>,
    /// This member's lag. `None` means unknown.
    pub lag: Option<Lag>,
}

/// A server of another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteServer {
    /// Its system identifier.
    pub system_identifier: u64,
    /// Whether it is out of recovery.
    pub is_primary: bool,
    /// The WAL that it has flushed.
    pub end: WalEnd,
    /// Whether its timeline is part of the prober's history, with the same promotion.
    pub is_in_history: bool,
}

/// A data directory that diverged from the active site and is kept for the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DivergedCopy {
    /// Its path on the member's host.
    pub path: String,
    /// The member's applied log index when the copy was made.
    pub index: u64,
    /// When the copy was made, in Unix milliseconds.
    pub at_unix_ms: u64,
    /// The end of its WAL. Absent before feature version 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<WalEnd>,
}
