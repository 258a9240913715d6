//! What this member knows about its cluster's right to a repository.

use cluster_backup::Error;
use cluster_backup::storage::owner::Entitlement;
use cluster_core::ClusterState;

use crate::reconcile::local_status::LocalStatus;

/// What to do about a repository of another cluster.
pub(crate) const FOREIGN_REMEDY: &str = "run `clusterctl backup enable` with another location, or \
    with --take-over if the other cluster is gone for good";

/// Members report a repository only after its owner was checked, or from an earlier release.
pub(crate) fn entitlement(status: &LocalStatus, location: &str) -> Entitlement {
    let reports = status
        .reports
        .values()
        .map(|seen| &*seen.report)
        .chain([&status.own]);
    let mut known = reports.filter_map(|report| report.health.backups.repository.as_ref());
    if known.any(|it| it.location == location.trim_end_matches('/')) {
        Entitlement::EarlierUse
    } else {
        Entitlement::None
    }
}

/// Put-only credentials cannot read the owner. They are refused only where the data came from.
pub(crate) fn require_not_source(
    state: &ClusterState,
    upstream: Option<&String>,
    location: &str,
) -> Result<(), Error> {
    let copied = state.backup_origin.iter().filter(|it| !it.takes_over);
    let mut sources = state
        .origin
        .iter()
        .flat_map(|it| &it.repositories)
        .chain(copied.map(|it| &it.repository))
        .chain(upstream.filter(|_| state.site.pairing.is_none()));
    if sources.any(|it| it.trim_end_matches('/') == location.trim_end_matches('/')) {
        return Err(Error::ForeignRepository(location.to_owned()));
    }
    Ok(())
}
