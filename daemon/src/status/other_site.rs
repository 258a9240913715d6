//! The results of this member's polls of the paired site.

use std::time::Duration;

use cluster_core::model::ClusterState;
use cluster_core::model::cluster::check::CheckResult;
use cluster_core::model::cluster::lease::BootTime;
use cluster_core::model::site::{Contact, Pairing, SiteReport};

use crate::peer::site::PollError;
use crate::sys::tls::Weakness;

/// An older report is only displayed; no decision uses it.
const MAX_REPORT_AGE: Duration = Duration::from_secs(3);

/// What this member knows about the paired site.
#[derive(Clone, Debug, Default)]
pub struct OtherSite {
    /// The pairing that the other fields belong to.
    pub pairing: Option<Pairing>,
    /// The latest authenticated report, regardless of its age.
    pub last: Option<ReceivedSiteReport>,
    /// Why the latest poll failed, if it did.
    pub error: Option<PollError>,
    /// Why its connection was not verified, if it succeeded without that.
    pub weakness: Option<Weakness>,
    /// When a report last had a known lag, in Unix milliseconds. Display only.
    pub lag_known_unix_ms: Option<u64>,
}

/// A report and the time of its arrival.
#[derive(Clone, Debug)]
pub struct ReceivedSiteReport {
    /// The report.
    pub report: SiteReport,
    /// When the poll began. The report was made after that.
    pub asked_at: BootTime,
    /// When it arrived, in Unix milliseconds. Display only.
    pub at_unix_ms: u64,
}

impl OtherSite {
    /// These results, unless they belong to another pairing than that of `state`.
    pub fn of(&self, state: &ClusterState) -> Option<&OtherSite> {
        (self.pairing.is_some() && self.pairing == state.site.pairing).then_some(self)
    }

    /// The contact at `now`. The site is unreachable only after a poll has failed, and not merely
    /// because this daemon was suspended.
    pub fn contact(&self, state: &ClusterState, now: BootTime) -> Contact<'_> {
        match (self.of(state), self.recent(now)) {
            (Some(_), Some(report)) => Contact::Report(report),
            (Some(_), None) if self.error.is_some() => Contact::Unreachable,
            _ => Contact::Unknown,
        }
    }

    /// The result of the check `site-link`.
    pub fn check(&self, state: &ClusterState, now: BootTime) -> Option<CheckResult> {
        let error = self.error.as_ref()?;
        (self.contact(state, now) == Contact::Unreachable)
            .then(|| CheckResult::failed(error.to_string(), error.remedy()))
    }

    /// The latest report, if it is recent enough for decisions.
    pub fn recent(&self, now: BootTime) -> Option<&SiteReport> {
        let last = self.last.as_ref()?;
        (now.since(last.asked_at) <= MAX_REPORT_AGE).then_some(&last.report)
    }

    /// Whether the site is reachable and reports a change of its role.
    pub fn is_changing_role(&self, state: &ClusterState, now: BootTime) -> bool {
        matches!(self.contact(state, now), Contact::Report(report) if report.is_changing_role)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::site::tests::pair;

    #[test]
    fn a_report_counts_only_while_it_is_recent_and_the_pairing_is_unchanged() {
        let at = |seconds| BootTime(Duration::from_secs(seconds));
        let [(_, pairing), _] = pair(b"one", b"two");
        let mut state = ClusterState::default();
        state.site.pairing = Some(pairing.clone());
        let mut other = OtherSite {
            pairing: Some(pairing),
            ..OtherSite::default()
        };
        assert_eq!(other.contact(&state, at(10)), Contact::Unknown);

        let report = SiteReport::default();
        other.last = Some(ReceivedSiteReport {
            report: report.clone(),
            asked_at: at(10),
            at_unix_ms: 0,
        });
        assert_eq!(other.contact(&state, at(14)), Contact::Unknown);
        other.error = Some(PollError::NoAnswer("timed out".to_owned()));
        assert_eq!(other.contact(&state, at(12)), Contact::Report(&report));
        assert_eq!(other.contact(&state, at(14)), Contact::Unreachable);

        state.site.pairing = None;
        assert_eq!(other.contact(&state, at(12)), Contact::Unknown);
    }
}
