//! Makes a standby that is closed to clients, or too full to log them in, refuse their TCP connections
//! while another member is the primary. libpq tries the next host after a refused connection, but
//! gives up after an error from the server.

use std::time::Duration;

use cluster_core::model::{ClusterState, MemberName, PostgresStatus};
use cluster_host::error_chain;
use tokio::time::sleep;

use super::BackgroundTasks;

/// A starting postmaster listens within milliseconds, and soon afterwards begins to authenticate.
/// The interval doubles, because without a postmaster each attempt makes the guard scan `/proc`.
const STARTUP_INTERVAL: Duration = Duration::from_millis(5);
/// Every reload makes the server accept connections again, so the request is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(100);
/// Delay after a failure, which usually means that the host lacks support.
const RETRY_DELAY: Duration = Duration::from_secs(2);

impl BackgroundTasks {
    pub(super) async fn refuse_connections_while_closed(mut self) {
        // An earlier daemon process may have left the server so.
        let mut may_refuse = true;
        let mut has_logged = false;
        let mut startup_interval = STARTUP_INTERVAL;
        loop {
            let state = std::sync::Arc::clone(&self.state.borrow_and_update().state);
            let is_rejoining = is_rejoining(&self.postgres_status.borrow_and_update());
            let is_standby = matches!(*self.postgres_status.borrow(), PostgresStatus::Standby(_));
            let is_full = is_standby && self.findings.health().is_too_full_for_logins();
            let rejects_logins =
                || is_full || is_rejoining && self.postgres.config().is_closed_to_clients();
            let should_refuse = has_other_primary(&self.me, &state) && rejects_logins();
            let interval = std::mem::replace(&mut startup_interval, STARTUP_INTERVAL);
            let delay = if should_refuse {
                may_refuse = true;
                Some(
                    match self.postgres.refuse_connections(rejects_logins).await {
                        Ok(true) => REPEAT_INTERVAL,
                        Ok(false) => {
                            startup_interval = (interval * 2).min(REPEAT_INTERVAL);
                            interval
                        }
                        Err(error) => {
                            if !std::mem::replace(&mut has_logged, true) {
                                log_unsupported(&error);
                            }
                            RETRY_DELAY
                        }
                    },
                )
            } else if may_refuse {
                may_refuse = self
                    .postgres
                    .postmaster()
                    .accept_connections()
                    .await
                    .is_err();
                may_refuse.then_some(REPEAT_INTERVAL)
            } else {
                None
            };
            let changed = tokio::select! {
                changed = self.state.changed() => changed,
                changed = self.postgres_status.changed(), if delay.is_none() => changed,
                () = sleep(delay.unwrap_or_default()), if delay.is_some() => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    }
}

fn log_unsupported(error: &cluster_postgres::Error) {
    tracing::info!(
        error = error_chain(error),
        "could not refuse TCP connections while closed to clients; libpq will not try the next \
         host after this one"
    );
}

/// Whether a server runs that is not known to follow an upstream. One that does may be chosen as
/// the source of a clone or of a cascading standby, even while it is closed to clients.
fn is_rejoining(status: &PostgresStatus) -> bool {
    match status {
        PostgresStatus::Standby(standby) => standby.follows.is_none(),
        PostgresStatus::Starting { .. } | PostgresStatus::Unresponsive { .. } => true,
        _ => false,
    }
}

/// Without another primary, clients have no host to continue to, and a candidate may need to fetch
/// WAL from this member.
fn has_other_primary(me: &MemberName, state: &ClusterState) -> bool {
    state.granted().is_some_and(|epoch| epoch.holder != *me)
}
