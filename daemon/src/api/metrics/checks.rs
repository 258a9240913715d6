//! Failover readiness checks.

use cluster_core::decide::explain::{self, Outcome};
use cluster_core::model::MemberName;
use cluster_core::model::cluster::lease::BootTime;

use crate::status::model::LocalStatus;

use super::scrape::{Scrape, seconds};

pub(super) fn checks(scrape: &mut Scrape, local_status: &LocalStatus, now: BootTime) {
    let all = local_status.with_view(now, explain::checks);
    let (mut failed, mut warnings) = (Vec::new(), Vec::new());
    for check in &all {
        let (has_failed, warns) = match check.outcome {
            Outcome::Failed(_) => (1.0, 0.0),
            Outcome::Warning(_) => (0.0, 1.0),
            Outcome::Passed => (0.0, 0.0),
            Outcome::Unknown(_) => continue,
        };
        let member = check.member.as_ref().map_or("", MemberName::as_str);
        failed.push((vec![check.name.as_str(), member], has_failed));
        warnings.push((vec![check.name.as_str(), member], warns));
    }
    scrape.gauges(
        "clusterd_check_failed",
        "1 if a failover readiness check fails. The member label is empty for cluster-wide \
         checks.",
        &["check", "member"],
        &failed,
    );
    scrape.gauges(
        "clusterd_check_warning",
        "1 if a failover readiness check has a warning.",
        &["check", "member"],
        &warnings,
    );
    let scrub = local_status
        .own
        .integrity()
        .and_then(|report| report.last_scrub.as_ref());
    if let Some(scrub) = scrub.filter(|scrub| scrub.error.is_none()) {
        scrape.gauge(
            "clusterd_scrub_time",
            "End time of this member's latest scrub, Unix seconds.",
            seconds(scrub.ended_unix_ms),
        );
    }
}
