//! Metrics of a standby cluster and of paired sites.

use cluster_core::base::lease::BootTime;
use cluster_core::features::sites::state::Contact;
use cluster_core::features::sites::status::SiteLag;

use super::status;
use crate::api::scrape::{Scrape, number, seconds};
use crate::reconcile::local_status::LocalStatus;

pub(crate) fn sites(scrape: &mut Scrape, local_status: &LocalStatus, now: BootTime) {
    let state = &local_status.state;
    if state.site.is_empty() && state.settings.standby_cluster.is_none() {
        return;
    }
    let status = status::of(local_status, now);
    scrape.flag(
        "clusterd_site_passive",
        "1 if this cluster is a standby cluster.",
        state.settings.standby_cluster.is_some(),
    );
    scrape.flag(
        "clusterd_site_unprotected",
        "1 if no backup has been verified since the promotion of this site.",
        status.is_unprotected,
    );
    let contact = local_status.other_site.contact(state, now);
    if contact != Contact::Unknown {
        scrape.flag(
            "clusterd_site_other_reachable",
            "1 if this member has a recent report of the paired site.",
            contact != Contact::Unreachable,
        );
    }
    if let Some(SiteLag::AtMost(ms)) = status.lag {
        scrape.gauge(
            "clusterd_site_replayed_commit_age_seconds",
            "Age of the last commit that a warm site has replayed from the archive.",
            seconds(ms),
        );
    }
    if let Some(SiteLag::Unknown(Some(at), _)) = status.lag {
        scrape.gauge(
            "clusterd_site_lag_unknown_since_time",
            "When the lag was last known, Unix seconds. Absent while it is known.",
            seconds(at),
        );
    }
    if let Some(SiteLag::Known(lag)) = status.lag {
        scrape.gauge(
            "clusterd_site_lag_bytes",
            "WAL that the active site has flushed and the passive site has not received. Absent \
             if unknown.",
            number(lag.bytes),
        );
        scrape.gauge(
            "clusterd_site_lag_seconds",
            "How long the passive site has been missing that WAL. Absent if unknown.",
            seconds(lag.ms),
        );
    }
}
