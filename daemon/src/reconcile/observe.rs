//! Observes the local guard and PostgreSQL. Every await has a timeout.

use cluster_core::base::lease::BootTime;
use cluster_core::cluster::view::ProcessSet;
use cluster_core::{Epoch, PostgresStatus};
use cluster_postgres::Postgres;
use clusterd_guard::protocol::Status;

use crate::fencing::host_clock::now;
use crate::fencing::supervisor::{GuardSupervisor, server_process};

/// One observation of this member.
#[derive(Clone, Debug)]
pub struct Observation {
    /// The state of PostgreSQL.
    pub postgres: PostgresStatus,
    /// The process set as reported by the guard.
    pub set: ProcessSet,
    /// When PostgreSQL answered, if it did.
    pub answered_at: Option<BootTime>,
}

/// Queries the guard first and PostgreSQL second, so that an empty process set can be related to
/// the status that follows it.
pub async fn observe(postgres: &Postgres, guard: &GuardSupervisor) -> Observation {
    let of_guard = guard.fresh_status().await;
    let can_start_primary = of_guard.as_ref().is_ok_and(|it| it.can_start_primary);
    let (set, process, may_finish) = match of_guard {
        Ok(status) if process_set(&status).is_suspended && status.killing.is_none() => {
            let why = "it is suspended until its lease is renewed".to_owned();
            return Observation {
                postgres: PostgresStatus::Unknown { why },
                set: process_set(&status),
                answered_at: None,
            };
        }
        Ok(status) => (
            process_set(&status),
            server_process(&status),
            may_finish_shutdown(&status),
        ),
        Err(error) => {
            tracing::warn!(%error, "could not query the guard");
            (ProcessSet::default(), Err(error), false)
        }
    };
    let (mut status, refusal) = postgres.observe_process(process.map_err(Into::into)).await;
    if let PostgresStatus::Stopped(stopped) = &mut status {
        stopped.restartable.take_if(|_| !can_start_primary);
    }
    // A primary that stops unasked is killed to speed up the failover. A shutdown by the guard is
    // deliberate and bounded, so the member only keeps the lease and waits for the outcome.
    if status == PostgresStatus::Stopping && may_finish && is_shutting_down(guard).await {
        let why = "clusterd-guard is shutting PostgreSQL down".to_owned();
        status = PostgresStatus::Unknown { why };
    }
    // A primary that refuses the daemon still serves its clients, and they have no alternative.
    // Readers do, so such a standby is taken out of load balancing.
    let answered = match status {
        PostgresStatus::Primary(_) => true,
        PostgresStatus::Standby(_) => refusal.is_none(),
        _ => false,
    };
    Observation {
        postgres: status,
        set,
        answered_at: answered.then(now),
    }
}

/// Whether the server has a lease to keep during a shutdown. A standby is reported as stopping, so
/// that it leaves the synchronous quorum. So is a server being killed, which may take any time.
fn may_finish_shutdown(status: &Status) -> bool {
    let is_armed = status.set.as_ref().is_some_and(|set| set.armed.is_some());
    is_armed && status.killing.is_none()
}

/// Asks again, because the guard may have received SIGTERM after its first answer.
async fn is_shutting_down(guard: &GuardSupervisor) -> bool {
    let status = guard.fresh_status().await;
    status.is_ok_and(|status| status.is_shutting_down && may_finish_shutdown(&status))
}

/// Converts the guard's status to the model.
pub fn process_set(status: &Status) -> ProcessSet {
    // Killed processes that are only releasing memory do not count; callers that need them gone
    // wait separately.
    let living = status.set.as_ref().filter(|set| !set.is_spent);
    let is_verified = status.empty || status.set.as_ref().is_some_and(|set| set.is_spent);
    ProcessSet {
        is_empty: is_verified && living.is_none() && status.foreign.is_empty(),
        armed: living
            .and_then(|set| set.armed)
            .map(|armed| Epoch(armed.epoch)),
        has_foreign: !status.foreign.is_empty(),
        guard_responds: true,
        suspends: living.is_some_and(|set| set.suspends),
        is_suspended: living.is_some_and(|set| set.is_suspended),
    }
}
