//! The results of this member's polls of the paired site.

use std::time::Duration;

use cluster_core::ClusterState;
use cluster_core::base::check::CheckResult;
use cluster_core::base::lease::BootTime;
use cluster_core::features::sites::state::{Contact, Pairing, SiteReport};

use super::link::PollError;
use crate::sys::tls::Weakness;

/// An older report is only displayed; no decision uses it.
const MAX_REPORT_AGE: Duration = Duration::from_secs(3);

/// How long beyond a lease the passive site may be unready. An ordinary failover at either site, or a
/// site switchover, interrupts its replication for less.
const SETTLING_TIME: Duration = Duration::from_secs(10);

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
    /// Since when the passive site has been unready while this one had a primary.
    pub unready_since: Option<BootTime>,
    /// Whether that has lasted too long for a change of primary to explain it.
    pub is_unready: bool,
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
    /// Takes in an authenticated report.
    pub fn receive(&mut self, state: &ClusterState, received: ReceivedSiteReport) {
        let (report, now) = (&received.report, received.asked_at);
        if report.lag.is_some() {
            self.lag_known_unix_ms = Some(received.at_unix_ms);
        }
        let has_fault = report.obstacle.is_some() || report.fault.is_some() || report.lag.is_none();
        let has_primary = state.granted().is_some_and(|epoch| epoch.is_activated);
        if !(report.is_passive && has_fault) {
            (self.unready_since, self.is_unready) = (None, false);
        } else if has_primary && !state.site.is_changing_role() {
            let since = *self.unready_since.get_or_insert(now);
            let limit = state.settings.times().lease + SETTLING_TIME;
            // The first report does not tell for how long the fault has lasted.
            self.is_unready |= self.last.is_none() || now.since(since) >= limit;
        } else {
            self.unready_since = Some(now);
        }
        (self.last, self.error) = (Some(received), None);
    }

    /// Whether the passive site is unready, but not yet for long enough to be a problem.
    pub fn is_settling(&self) -> bool {
        self.unready_since.is_some() && !self.is_unready
    }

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
    use crate::features::sites::link::tests::pair;

    #[test]
    fn a_fault_counts_once_it_has_outlasted_a_change_of_primary() {
        let epoch = r#"{"epoch":1,"holder":"a","incarnation":1,"timeline":1,"start":0,
            "phase":"granted","fork":null,"is_activated":true,"reason":"x","ended_because":null}"#;
        let serving = ClusterState {
            latest_epoch: Some(serde_json::from_str(epoch).expect("an epoch")),
            ..ClusterState::default()
        };
        let (failing_over, mut other) = (ClusterState::default(), OtherSite::default());
        for (second, state, has_fault, is_unready) in [
            (0, &serving, true, true),
            (1, &serving, false, false),
            (2, &failing_over, true, false),
            (100, &failing_over, true, false),
            (105, &serving, true, false),
            (115, &serving, true, true),
            (116, &failing_over, true, true),
            (117, &serving, false, false),
        ] {
            let report = SiteReport {
                is_passive: true,
                lag: Some(cluster_core::features::sites::state::Lag { bytes: 0, ms: 0 }),
                fault: has_fault.then(String::new),
                ..SiteReport::default()
            };
            let (asked_at, at_unix_ms) = (BootTime(Duration::from_secs(second)), 0);
            other.receive(
                state,
                ReceivedSiteReport {
                    report,
                    asked_at,
                    at_unix_ms,
                },
            );
            assert_eq!(other.is_unready, is_unready, "at {second} s");
        }
    }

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
