//! The check `site-tls`: whether this member verifies the certificates of the other site.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_postgres::PostgresOptions;
use tokio::sync::watch;

use crate::reconcile::background::Findings;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::timers::interval;
use crate::sys::tls::Tls;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const REMEDY: &str = "pair both sites and run `clusterctl tls enable` at each, or put the \
                      other site's CA in standby_cluster.ssl_ca and run `clusterctl reload`";

/// Maintains the check until the runtime ends.
pub async fn watch(
    postgres: Option<PostgresOptions>,
    tls: Tls,
    status: watch::Receiver<Arc<LocalStatus>>,
    findings: Arc<Findings>,
) {
    let mut tick = interval(CHECK_INTERVAL);
    loop {
        tick.tick().await;
        let status = Arc::clone(&status.borrow());
        let problems = problems(&status, postgres.as_ref(), tls.is_enabled());
        let result = (!problems.is_empty()).then(|| CheckResult::of(&problems, REMEDY));
        findings.set_check(Code::SiteTls, result);
    }
}

/// Without any TLS there are none: `doctor` advises on that.
fn problems(
    status: &LocalStatus,
    postgres: Option<&PostgresOptions>,
    has_tls: bool,
) -> Vec<String> {
    let (state, mut problems) = (&status.state, Vec::new());
    let pairing = state.site.pairing.as_ref();
    let has_tls = has_tls || pairing.is_some_and(|it| !it.other_cas.is_empty());
    // The active site of a pair replicates from the other after a switchover.
    let has_source = pairing.is_some() || state.settings.standby_cluster.is_some();
    if has_tls && has_source && postgres.is_some_and(|options| !options.verifies_source()) {
        problems
            .push("replication from the other site does not verify its certificates".to_owned());
    }
    let polls = status.other_site.of(state);
    if let Some(weakness) = polls.and_then(|polls| polls.weakness.as_ref()) {
        problems.push(format!(
            "the paired site's reports are signed, but {weakness}"
        ));
    }
    problems
}
