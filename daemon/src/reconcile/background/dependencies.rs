//! Reports the locales, collations and libraries that the databases use and this host lacks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::model::PostgresStatus;
use cluster_core::model::cluster::check::CheckResult;
use cluster_core::model::cluster::finding::Code;
use cluster_core::model::cluster::host::DependencyIndex;
use cluster_core::model::replication::slots::PermanentSlot;
use cluster_postgres::Dependencies;
use tokio::time::timeout;

use super::BackgroundTasks;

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

impl BackgroundTasks {
    /// Runs until the runtime ends. A failure stays while the server is down.
    pub(super) async fn check_dependencies(mut self) {
        self.findings
            .require_check(Code::DatabaseDependencies, CHECK_INTERVAL);
        let mut found = Dependencies::new(self.postgres.sessions());
        let mut tested = None;
        loop {
            let running = server(&self.postgres_status.borrow());
            let mut pause = RETRY_INTERVAL;
            if let Some((is_primary, _)) = running.filter(|_| !self.is_primary_moving()) {
                if std::mem::replace(&mut tested, running) != running {
                    found.server_changed(is_primary);
                }
                let index = self.index_of_primary();
                match found
                    .refresh(self.configured_libraries(), index.as_ref())
                    .await
                {
                    Ok(()) => {
                        if let Some(problems) = found.problems() {
                            self.findings.edit_host(|host| {
                                host.collations = found.collations();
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
                "check the load, the locks and the server log on {me}; the inspection is retried"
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
        seen.report.health.host.as_ref()?.dependencies.clone()
    }
}
