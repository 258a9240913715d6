//! What the exchange with the paired site has found: faults, differences and outdated addresses.

use super::drift::Impact;
use super::leader::{pairing_problem, site_differences, upgrade_gap};
use crate::base::finding::{Code, Finding};
use crate::base::text::shortened;
use crate::cluster::feature_version::{OLDEST, TooOld};
use crate::cluster::view::ClusterView;

/// The most differences that are listed. The others appear as these are removed.
const MAX_DIFFERENCES: usize = 50;

pub(super) fn of(view: &ClusterView, is_unready: bool) -> Vec<Finding> {
    let Some(pairing) = &view.state.site.pairing else {
        return Vec::new();
    };
    let (name, mut all) = (&pairing.other_name, Vec::new());
    let mut add = |code: Code, summary: String, cause: &str, remedy: &str| {
        all.push(Finding::new(code, "", shortened(cause), remedy).titled(shortened(&summary)));
    };
    let look_there = format!("run `clusterctl status` on {name}");
    let gap = upgrade_gap(view);
    if let Some(gap) = &gap {
        let summary = format!("The passive site {}", gap.summary);
        add(Code::SiteNotReady, summary, &gap.cause, &gap.remedy);
    }
    if let Some(other) = view.site.other() {
        let causes = other.obstacle.iter().chain(&other.fault);
        let cause = causes.cloned().collect::<Vec<_>>().join("; ");
        let is_active = view.state.settings.standby_cluster.is_none();
        if is_active && gap.is_none() && !cause.is_empty() && is_unready {
            let summary = format!("The passive site {name} is not ready to take over");
            add(Code::SiteNotReady, summary, &cause, &look_there);
        } else if !other.failed_checks.is_empty() {
            let summary = format!("The paired site {name} has failed checks");
            let cause = other.failed_checks.join("; ");
            add(Code::SiteChecksFailed, summary, &cause, &look_there);
        }
    }
    if view.site.other().is_some_and(|it| it.is_older_than(OLDEST)) {
        let summary = format!("The paired site {name} must be upgraded");
        let remedy = "upgrade the other site";
        add(Code::SitePairingStale, summary, &TooOld.to_string(), remedy);
    } else if let Some(cause) = pairing_problem(view) {
        let summary = format!("The pairing with {name} is outdated");
        let remedy = "repeat `clusterctl site pair`, with any address overrides";
        add(Code::SitePairingStale, summary, &cause, remedy);
    }
    // Different major versions cannot be compared.
    let differences = site_differences(view).filter(|_| gap.is_none());
    let differences = differences.unwrap_or_default();
    for found in differences.iter().take(MAX_DIFFERENCES) {
        let code = match found.impact {
            Impact::Breaking => Code::SiteSettingsIncompatible,
            Impact::Notable => Code::SiteSettingsDiffer,
            Impact::Expected => continue,
        };
        let summary = format!("{} differs between the sites", found.name);
        add(code, summary, &found.detail, &found.remedy);
    }
    all
}
