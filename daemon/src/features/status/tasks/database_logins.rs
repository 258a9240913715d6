//! Tests logins in each database, and tells the other members whether theirs fail here too.

use std::collections::{BTreeMap, BTreeSet};

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::failover::state::health::DatabaseLogin;
use cluster_host::clock::millis;
use cluster_postgres::DatabaseProbe;
use tokio::time::{Instant, sleep};

use super::logins::LOGIN_INTERVAL;
use crate::reconcile::background::{BackgroundTasks, PROBE_INTERVAL};

const REMEDY: &str = "install what is missing, update the extension, or reinitialize this member if \
                      files are lost. If it stays the primary and a standby lacks this fault, switch over";

impl BackgroundTasks {
    pub(crate) async fn probe_databases(self) {
        self.findings
            .require_check(Code::DatabaseLogins, LOGIN_INTERVAL);
        let mut probe = DatabaseProbe::new(&self.postgres);
        let mut failing_since = BTreeMap::<String, Instant>::new();
        loop {
            let suspects = self.databases_failing_elsewhere();
            let has_logins = self.findings.lock().health.failover.login_failure.is_none();
            // Other checks report a server that cannot be tested at all.
            let (mut working, mut is_known) = (BTreeSet::new(), true);
            if has_logins && self.can_run_sql() && !self.is_primary_moving() {
                match probe.run(&suspects).await {
                    Ok(found) => working = found,
                    Err(error) => {
                        tracing::debug!(%error, "could not test the logins of the databases");
                        is_known = false;
                    }
                }
            }
            failing_since.retain(|name, _| probe.failing.contains_key(name));
            let mut results =
                BTreeMap::from_iter(working.into_iter().map(|it| (it, DatabaseLogin::Works)));
            let mut problems = Vec::new();
            for (name, error) in &probe.failing {
                // A single failure can come from a database that was just dropped.
                let Some(since) = failing_since.get(name) else {
                    failing_since.insert(name.clone(), Instant::now());
                    continue;
                };
                let for_ms = millis(since.elapsed());
                results.insert(name.clone(), DatabaseLogin::Fails { for_ms });
                problems.push(format!("sessions in the database {name} fail: {error}"));
            }
            self.findings.lock().health.failover.suspect_databases = results;
            let result = (!problems.is_empty()).then(|| CheckResult::of(&problems, REMEDY));
            if is_known || result.is_some() {
                self.findings.set_check(Code::DatabaseLogins, result);
            }
            let is_quiet = suspects.is_empty() && probe.failing.is_empty();
            sleep(if is_quiet {
                LOGIN_INTERVAL
            } else {
                PROBE_INTERVAL
            })
            .await;
        }
    }

    fn databases_failing_elsewhere(&self) -> BTreeSet<String> {
        let reports = self.merged.borrow();
        let others = reports.iter().filter(|(name, _)| **name != self.me);
        let failing = others.flat_map(|(_, seen)| seen.report.health.failover.failing_databases());
        failing.map(|(name, _)| name.clone()).collect()
    }
}
