//! Builds the report that this site publishes to its paired site.

use std::collections::BTreeMap;

use super::location::stale_pairing;
use super::other;
use super::readiness::{failed_checks, most_wal, slot_copies, standby_fault, takeover_obstacle};
use crate::base::WalEnd;
use crate::cluster::state::ClusterState;
use crate::cluster::view::ClusterView;
use crate::features::sites::state::{
    DemotionStage, Location, Offer, RemoteProbe, ReportVersion, SiteDatabase, SiteReport,
    SiteSettings,
};

/// The settings that a promoted site copies unless it has set them. The repository, its copies and
/// keys belong to one site, and so do drills that interrupt service.
const BACKUP_SETTINGS: [&str; 17] = [
    "backup_schedule",
    "full_backup_schedule",
    "differential_backup_schedule",
    "verify_schedule",
    "prune_schedule",
    "incrementals",
    "keep_window",
    "keep_at_least",
    "verify_level",
    "verify_timeout",
    "rto",
    "rpo",
    "backup_age",
    "verification_age",
    "restore_drill_schedule",
    "scrub_schedule",
    "scrub_rate",
];

/// This site's report, or `None` if it is not paired. The caller knows its `version`.
pub fn site_report(view: &ClusterView) -> Option<SiteReport> {
    let (state, site) = (view.state, &view.state.site);
    let is_passive = state.settings.standby_cluster.is_some();
    let primary = state.granted().filter(|epoch| epoch.is_activated);
    let probe = remote_probe(view).filter(|_| is_passive);
    let versions = view
        .reports
        .values()
        .map(|seen| seen.report.health.membership.feature_version);
    let is_steady = !site.is_changing_role() && other(view).is_none_or(|it| !it.is_changing_role);
    Some(SiteReport {
        pairing: site.pairing.as_ref()?.id.clone(),
        term: site.term.clone(),
        is_passive,
        is_fenced: is_passive && site.is_fenced,
        primary: primary.map(|epoch| epoch.holder.clone()),
        end: most_wal(view),
        obstacle: takeover_obstacle(view),
        lag: probe.and_then(|probe| probe.lag),
        is_changing_role: site.is_changing_role(),
        offer: offer(state),
        refused_offers: site.refused_offers,
        outage_ms: site.outage_ms,
        final_end: final_end(state).filter(|_| is_passive && site.owns_term()),
        backup_settings: backup_settings(state, is_passive),
        feature_version: versions.min().flatten(),
        version: ReportVersion::default(),
        location: Some(Location::of(state)),
        stale_pairing: stale_pairing(view),
        fault: standby_fault(view),
        failed_checks: if is_steady {
            failed_checks(view)
        } else {
            Vec::new()
        },
        settings: is_steady.then(|| SiteSettings::of(view)).flatten(),
        database: SiteDatabase::of(state),
        endpoint: state
            .settings
            .endpoint
            .as_ref()
            .map(|it| it.for_other_site()),
        slot_copies: is_passive.then(|| slot_copies(view)),
    })
}

/// The latest probe of the other cluster: of its source by a standby leader, and of the target of a
/// demotion by the primary.
pub fn remote_probe<'a>(view: &'a ClusterView) -> Option<&'a RemoteProbe> {
    let state = view.state;
    let (prober, target) = match (&state.settings.standby_cluster, state.site.open_demotion()) {
        (Some(source), _) => (state.standby_leader.as_ref()?, source),
        (None, Some(demotion)) => (&state.latest_epoch.as_ref()?.holder, &demotion.to),
        (None, None) => return None,
    };
    let probe = view.fresh(prober)?.health.sites.remote.as_deref()?;
    (probe.target == target.to_string()).then_some(probe)
}

fn offer(state: &ClusterState) -> Option<Offer> {
    let demotion = state.site.open_demotion()?;
    let DemotionStage::Offered { end, withdrawn } = &demotion.stage else {
        return None;
    };
    Some(Offer {
        id: demotion.id.clone(),
        sequence: demotion.sequence,
        by: demotion.by.clone(),
        term: state.site.term.clone(),
        end: *end,
        is_withdrawn: withdrawn.is_some(),
    })
}

fn final_end(state: &ClusterState) -> Option<WalEnd> {
    match state.site.demotion.as_ref()?.stage {
        DemotionStage::Offered { end, .. } => Some(end),
        DemotionStage::Completed { end } => end,
        _ => None,
    }
}

fn backup_settings(state: &ClusterState, is_passive: bool) -> BTreeMap<String, String> {
    let rows = (!is_passive).then(|| state.settings.rows());
    let rows = rows.into_iter().flatten();
    rows.filter(|(key, _)| BACKUP_SETTINGS.contains(&key.as_str()))
        .collect()
}
