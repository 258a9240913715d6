//! Records the active site's settings, and compares the sites.

use super::database::upgrade_gap;
use super::location::stale_pairing;
use super::readiness::commit_obstacle;
use super::{other, propose_site};
use crate::base::text::shortened;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::Verdict;
use crate::cluster::view::ClusterView;
use crate::features::sites::commands::SiteCommand;
use crate::features::sites::drift::{Comparison, Difference};
use crate::features::sites::state::{RecordedSettings, SiteReport, SiteSettings};

/// Stores the settings of the active site at this passive one, unless they are older than the stored.
pub(super) fn record_settings(view: &ClusterView, other: &SiteReport) -> Option<Verdict> {
    let site = &view.state.site;
    let stored = site.other_settings.as_deref();
    if stored.is_some_and(|stored| other.version < stored.version) {
        return None;
    }
    let has_new_schedules = other.backup_settings != site.other_backup_settings;
    let is_new = |settings: &&SiteSettings| {
        // The stored version also orders the schedules.
        stored.is_none_or(|stored| {
            stored.settings != **settings || has_new_schedules && stored.version < other.version
        }) && settings.is_valid()
    };
    let (command, text) = match other.settings.as_ref().filter(is_new) {
        Some(settings) => {
            let (version, settings) = (other.version, settings.clone());
            let recorded = Box::new(RecordedSettings { version, settings });
            (SiteCommand::RecordSettings(recorded), "settings")
        }
        None if has_new_schedules => {
            let settings = other.backup_settings.clone();
            let record = SiteCommand::RecordBackupSettings { settings };
            (record, "backup schedules")
        }
        None => return None,
    };
    let reason = Reason::SiteUpdated(format!("the {text} of the active site"));
    Some(propose_site(command, reason))
}

/// How the passive site differs from the active one. `None` if the settings of either are unknown.
pub fn site_differences(view: &ClusterView) -> Option<Vec<Difference>> {
    let (state, site) = (view.state, &view.state.site);
    let is_passive = state.settings.standby_cluster.is_some();
    let report = other(view).filter(|other| other.is_passive != is_passive);
    let reported = report.and_then(|other| other.settings.as_ref());
    let stored = site.other_settings.as_deref();
    let stored = stored.filter(|_| is_passive);
    let theirs = reported.filter(|settings| settings.is_valid());
    let theirs = theirs.or(stored.map(|stored| &stored.settings))?;
    let (settings, name) = (SiteSettings::of(view)?, &state.identity.as_ref()?.name);
    let own = (name.as_str(), &settings);
    let theirs = (site.pairing.as_ref()?.other_name.as_str(), theirs);
    let (active, passive) = if is_passive {
        (theirs, own)
    } else {
        (own, theirs)
    };
    Some(Comparison { active, passive }.differences())
}

/// What would not work as before once the passive site is promoted. Either site may ask.
pub fn continuity_warnings(view: &ClusterView) -> Vec<String> {
    let is_passive = view.state.settings.standby_cluster.is_some();
    let blocked = commit_obstacle(view).filter(|_| is_passive);
    let blocked = blocked.map(|cause| format!("this site could not commit: {cause}"));
    let mut warnings = Vec::from_iter(blocked);
    let Some(pairing) = &view.state.site.pairing else {
        return warnings;
    };
    let name = &pairing.other_name;
    warnings.extend(upgrade_gap(view).map(|gap| gap.cause));
    match site_differences(view) {
        Some(all) => warnings.extend(
            all.iter()
                .map(|it| format!("{} differs: {}; {}", it.name, it.detail, it.remedy)),
        ),
        None if is_passive || other(view).is_some() => {
            warnings.push(format!(
                "the settings of {name} are unknown; compare the access rules and parameters of the sites"
            ));
        }
        None => {}
    }
    if let Some(other) = other(view).filter(|_| !is_passive) {
        let failures = other.fault.iter().chain(&other.failed_checks);
        warnings.extend(failures.map(|text| shortened(&format!("{name}: {text}"))));
    }
    let stale = pairing_problem(view);
    warnings.extend(stale.map(|text| format!("{text}; repeat `clusterctl site pair`")));
    warnings
}

/// What either site has found to be outdated in its pairing.
pub fn pairing_problem(view: &ClusterView) -> Option<String> {
    let (mut all, name) = (
        stale_pairing(view),
        &view.state.site.pairing.as_ref()?.other_name,
    );
    let theirs = other(view)?.stale_pairing.iter();
    all.extend(theirs.map(|text| format!("on {name}, {text}")));
    (!all.is_empty()).then(|| shortened(&all.join("; ")))
}
