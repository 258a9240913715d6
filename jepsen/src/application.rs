//! Starts and checks the workload of the production-like fixture.

use anyhow::Result;
use cluster_tests::Cluster;
use cluster_tests::production::Application;

use crate::checker::{Mode, Verdict};

/// Starts the workload if the cluster is the production-like fixture.
///
/// # Errors
/// A client makes no progress even without faults.
pub fn start(cluster: &Cluster) -> Result<Option<Application>> {
    let Some(profile) = cluster.profile() else {
        return Ok(None);
    };
    eprintln!("{profile:?}");
    let application = Application::start(cluster)?;
    application.wait_progress(cluster)?;
    Ok(Some(application))
}

/// Checks that every client works again and that its transactions were durable and atomic.
pub fn check(application: Application, cluster: &Cluster, mode: Mode) -> Verdict {
    let mut verdict = Verdict::new("application", String::new());
    let progress = application.wait_progress(cluster);
    match application.audit(cluster) {
        Ok(audit) => {
            verdict.summary = audit.summary;
            if !audit.lost.is_empty() {
                verdict.add_violation("lost transactions", audit.lost);
            }
            if mode == Mode::Async {
                verdict = verdict.allow_all();
            }
            if !audit.partial.is_empty() {
                verdict.add_violation("partial transactions", audit.partial);
            }
        }
        Err(error) => verdict.unknown.push(format!("{error:#}")),
    }
    if let Err(error) = progress {
        verdict.add_violation("a client did not resume", [format!("{error:#}")]);
    }
    verdict
}
