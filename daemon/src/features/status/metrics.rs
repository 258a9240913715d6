//! The verdict and the failover readiness checks.

use cluster_proto::v1;

use crate::api::scrape::{Scrape, seconds};
use crate::reconcile::local_status::LocalStatus;

pub(crate) fn verdict(scrape: &mut Scrape, summary: &v1::Summary) {
    scrape.flag(
        "clusterd_healthy",
        "1 if the verdict of `clusterctl status` is HEALTHY.",
        summary.verdict == "healthy",
    );
    let problems = summary.problems.iter();
    let rows: Vec<_> = problems
        .map(|problem| (vec![problem.code.as_str(), problem.member.as_str()], 1.0))
        .collect();
    scrape.gauges(
        "clusterd_problem",
        "1 for each problem that `clusterctl status` lists.",
        &["code", "member"],
        &rows,
    );
}

pub(crate) fn checks(scrape: &mut Scrape, local_status: &LocalStatus, all: &[v1::Check]) {
    let (mut failed, mut warnings) = (Vec::new(), Vec::new());
    for check in all {
        let (has_failed, warns) = match check.result() {
            v1::CheckResult::Failed => (1.0, 0.0),
            v1::CheckResult::Warning => (0.0, 1.0),
            v1::CheckResult::Passed => (0.0, 0.0),
            v1::CheckResult::Unknown => continue,
        };
        let member = check.member.as_str();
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
