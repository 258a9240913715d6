//! Metrics of a standby cluster and of paired sites.

use cluster_core::base::lease::BootTime;

use super::status::{self, PASSIVE, REACHABLE, UNREACHABLE};
use crate::api::scrape::{Scrape, number, seconds};
use crate::reconcile::local_status::LocalStatus;

pub(crate) fn sites(scrape: &mut Scrape, local_status: &LocalStatus, now: BootTime) {
    let state = &local_status.state;
    if state.site.is_empty() && state.settings.standby_cluster.is_none() {
        return;
    }
    let status = status::build(local_status, now);
    scrape.flag(
        "clusterd_site_passive",
        "1 if this cluster is a standby cluster.",
        status.role == PASSIVE,
    );
    scrape.flag(
        "clusterd_site_unprotected",
        "1 if no backup has been verified since the promotion of this site.",
        status.is_unprotected,
    );
    let contact = status.other.as_ref().map(|other| other.contact.as_str());
    if matches!(contact, Some(REACHABLE | UNREACHABLE)) {
        scrape.flag(
            "clusterd_site_other_reachable",
            "1 if this member has a recent report of the paired site.",
            contact == Some(REACHABLE),
        );
    }
    let lag = status.lag.unwrap_or_default();
    if let Some(ms) = lag.at_most_ms {
        scrape.gauge(
            "clusterd_site_replayed_commit_age_seconds",
            "Age of the last commit that a warm site has replayed from the archive.",
            seconds(ms),
        );
    }
    if let Some(at) = lag.unknown_since_unix_ms {
        scrape.gauge(
            "clusterd_site_lag_unknown_since_time",
            "When the lag was last known, Unix seconds. Absent while it is known.",
            seconds(at),
        );
    }
    if let Some((bytes, ms)) = lag.bytes.zip(lag.ms) {
        scrape.gauge(
            "clusterd_site_lag_bytes",
            "WAL that the active site has flushed and the passive site has not received. Absent \
             if unknown.",
            number(bytes),
        );
        scrape.gauge(
            "clusterd_site_lag_seconds",
            "How long the passive site has been missing that WAL. Absent if unknown.",
            seconds(ms),
        );
    }
}
