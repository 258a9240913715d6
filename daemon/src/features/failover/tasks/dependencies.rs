//! Reports the locales, collations and libraries that the databases use and this host lacks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::PostgresStatus;
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::slots::state::PermanentSlot;
use cluster_core::features::status::host::DependencyIndex;
use cluster_postgres::Dependencies;
use tokio::time::timeout;

use crate::reconcile::background::BackgroundTasks;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while there is no complete result.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a running server is an open primary, and when it started.
fn server(status: &PostgresStatus) -> Option<(bool, u64)> {
    match status {
        PostgresStatus::Primary(primary) if primary.is_open => {
            Some((true, primary.started_unix_ms))
        }
        PostgresStatus::Standby(standby) => Some((false, standby.started_unix_ms)),
        _ => None,
    }
}

/// The libraries that the running server could not preload. Installing one does not load it.
#[derive(Default)]
struct OmittedLibraries {
    started_unix_ms: u64,
    names: BTreeSet<String>,
}

impl OmittedLibraries {
    /// Only the first look at a server tells what it started without.
    fn observe(&mut self, started_unix_ms: u64, omitted: Vec<String>) {
        if std::mem::replace(&mut self.started_unix_ms, started_unix_ms) != started_unix_ms {
            self.names = BTreeSet::from_iter(omitted);
        }
    }

    fn problems(&self, configured: &BTreeSet<String>) -> Vec<String> {
        let names = self.names.intersection(configured);
        let describe = |name| format!("the server started before the library {name} was installed");
        names.map(describe).collect()
    }
}

impl BackgroundTasks {
    /// Runs until the runtime ends. A failure stays while the server is down.
    pub(crate) async fn check_dependencies(mut self) {
        self.findings
            .require_check(Code::DatabaseDependencies, CHECK_INTERVAL);
        let mut found = Dependencies::new(self.postgres.sessions());
        let mut tested: Option<(bool, u64)> = None;
        let mut omitted = OmittedLibraries::default();
        loop {
            let running = server(&self.postgres_status.borrow());
            if let Some((_, started_unix_ms)) = running {
                omitted.observe(started_unix_ms, self.postgres.config().omitted_libraries());
                if tested.is_some_and(|(_, earlier)| earlier != started_unix_ms) {
                    self.record_collations(|it| it.sort_orders = None);
                }
            }
            let mut pause = RETRY_INTERVAL;
            let is_awaited = self.findings.collation_facts().lacks_sort_orders();
            if let Some((is_primary, _)) =
                running.filter(|_| is_awaited || !self.is_primary_moving())
            {
                if std::mem::replace(&mut tested, running) != running {
                    found.server_changed(is_primary);
                }
                let index = self.index_of_primary();
                match found
                    .refresh(self.configured_libraries(), index.as_ref())
                    .await
                {
                    Ok(()) => {
                        let compared = found.mismatches();
                        Box::pin(self.record_mixed_order(&compared.0)).await;
                        self.record_collations(|it| {
                            (it.objects, it.has_all_objects) = compared;
                            it.sort_orders = Some(found.sort_orders());
                        });
                        if let Some(mut problems) = found.problems() {
                            if problems.is_empty() {
                                problems = omitted.problems(&self.configured_libraries());
                            }
                            self.findings.edit_host(|host| {
                                host.collations = found.collations();
                                host.sort_orders = found.sort_orders();
                                host.dependencies = index.is_none().then(|| found.index());
                            });
                            self.report_dependencies(&problems, &found.uninspected());
                            pause = CHECK_INTERVAL;
                        }
                    }
                    Err(error) => {
                        tracing::debug!(%error, "could not list the databases' dependencies")
                    }
                }
            }
            let changed = self
                .postgres_status
                .wait_for(|status| server(status) != running);
            if matches!(timeout(pause, changed).await, Ok(Err(_))) {
                return;
            }
        }
    }

    fn report_dependencies(&self, missing: &[String], uninspected: &[String]) {
        let me = &self.me;
        let result = if missing.is_empty() {
            let remedy = format!(
                "check the load, the locks and the server log on {me}; the inspection is retried. If files are lost, make {me} a standby and run `clusterctl reinit {me}`"
            );
            CheckResult::of(uninspected, &remedy)
        } else {
            let remedy = format!(
                "install the locale or the library's package on {me}; if the problem remains, run `clusterctl restart {me}`"
            );
            CheckResult::of(missing, &remedy)
        };
        self.findings
            .set_check(Code::DatabaseDependencies, Some(result));
    }

    fn configured_libraries(&self) -> BTreeSet<String> {
        let mut libraries = self.postgres.config().preloaded_libraries();
        for slot in self.state.borrow().state.settings.slots.values() {
            if let PermanentSlot::Logical { plugin, .. } = slot {
                libraries.insert(plugin.clone());
            }
        }
        libraries
    }

    /// On a passive site, the standby leader takes the primary's place.
    fn index_of_primary(&self) -> Option<DependencyIndex> {
        let state = Arc::clone(&self.state.borrow().state);
        let holder = state.granted().map(|epoch| &epoch.holder);
        let primary = holder.or(state.current_standby_leader())?;
        let merged = self.merged.borrow();
        let seen = merged.get(primary).filter(|_| *primary != self.me)?;
        seen.report
            .health
            .status
            .host
            .as_ref()?
            .dependencies
            .clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_omitted_library_is_a_problem_until_the_restart_or_until_it_is_not_wanted() {
        let (mut omitted, name) = (OmittedLibraries::default(), "pg_cron".to_owned());
        let wanted = BTreeSet::from([name.clone()]);
        omitted.observe(1, vec![name]);
        omitted.observe(1, Vec::new());
        assert_eq!(omitted.problems(&wanted).len(), 1);
        assert!(omitted.problems(&BTreeSet::new()).is_empty());
        omitted.observe(2, Vec::new());
        assert!(omitted.problems(&wanted).is_empty());
    }
}
