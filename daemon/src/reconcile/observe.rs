//! Looks at this member once: guard, PostgreSQL, durable record. Every await has a time limit.

use cluster_core::model::Epoch;
use cluster_core::model::PostgresStatus;
use cluster_core::model::lease::Moment;
use cluster_core::model::view::ProcessSet;
use clusterd_guard::protocol::Status;

use crate::lease::now;
use crate::postgres::{GuardSupervisor, Postgres, server_process};

/// One look.
#[derive(Clone, Debug)]
pub struct Observation {
    /// What PostgreSQL is.
    pub postgres: PostgresStatus,
    /// What the guard says.
    pub set: ProcessSet,
    /// When PostgreSQL answered, if it did.
    pub answered_at: Option<Moment>,
}

/// Looks at the guard first and at PostgreSQL afterwards: "empty" is then never older than the
/// status it explains.
pub async fn observe(postgres: &Postgres, guard: &GuardSupervisor) -> Observation {
    let (set, process) = match guard.fresh_status().await {
        Ok(status) => (process_set(&status), server_process(&status)),
        Err(error) => {
            tracing::warn!(%error, "the guard does not answer");
            (ProcessSet::default(), Err(error))
        }
    };
    let (status, refusal) = postgres.observe_process(process.map_err(Into::into)).await;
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

/// The guard's status in the model's words.
pub fn process_set(status: &Status) -> ProcessSet {
    // Killed processes of which only memory is left are nobody: what must wait for that does so by itself.
    let living = status.set.as_ref().filter(|set| !set.is_spent);
    let is_verified = status.empty || status.set.as_ref().is_some_and(|set| set.is_spent);
    ProcessSet {
        is_empty: is_verified && living.is_none() && status.foreign.is_empty(),
        armed: living
            .and_then(|set| set.armed)
            .map(|armed| Epoch(armed.epoch)),
        has_foreign: !status.foreign.is_empty(),
        guard_answers: true,
    }
}
