//! Safety mechanisms that `cargo xtask mutants` disables one at a time, to check that the tests
//! notice.
//!
//! The list covers the guard and the daemon; the core's mechanisms are mutated in its simulation.
//! Without the `mutants` feature, every check is the constant `false` and the mutated code is
//! compiled out. With the feature, a release build fails.

#[cfg(all(feature = "mutants", not(debug_assertions)))]
compile_error!(
    "the `mutants` feature disables safety mechanisms and cannot be used in a release build"
);

/// Whether tests may inject faults. Only this crate has debug assertions in a development build.
pub const IS_DEBUG_BUILD: bool = cfg!(debug_assertions);

/// A disabled safety mechanism, named after the resulting misbehavior.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The guard does not kill PostgreSQL at the deadline.
    GuardNeverKills,
    /// The postmaster's children keep running after it exits.
    PostmasterOnly,
    /// PostgreSQL gets no parent-death signal when the guard dies.
    NoDeathSignal,
    /// The leader confirms lease renewals without a Raft quorum.
    RenewsWithoutQuorum,
    /// A leader that restarts in its old term is ready before it has committed an entry.
    ReadyWithoutAnEntry,
    /// Votes and log entries are acknowledged before they are flushed to disk.
    VotesWithoutSync,
    /// `min_epoch` and consumed grants take effect before they are flushed to disk.
    PromisesWithoutSync,
    /// A Raft store that was rolled back to an older state keeps participating.
    StorePutBackGoesOn,
    /// Health checks use only PostgreSQL's role and ignore the lease.
    ServesByRole,
    /// A standby has an empty `synchronous_standby_names`, so commits would not wait after its
    /// promotion.
    EmptyAtRest,
    /// `standby.signal` is not recreated under a running primary, so it could be restarted as a
    /// primary.
    SignalNotPutBack,
    /// A manual start is possible while `standby.signal` is removed for a start as a primary.
    StartsWithoutBarrier,
    /// PostgreSQL restarts by itself after a crash and continues in the same epoch.
    RestartsByItself,
    /// A promotion uses the timeline that PostgreSQL picks instead of the allocated one.
    TimelineNotChosen,
    /// No marker is written before a rewind.
    RewindWithoutMarker,
    /// A server that was promoted without a grant archives WAL.
    ArchivesWithoutEpoch,
    /// A seal is reported while WAL is still being received and acknowledged.
    SealsWithReceiver,
    /// A restarted standby reports its current replay position as the end of WAL.
    EndNotProven,
    /// A diverged standby follows the primary without a rewind.
    FollowsBeforeProof,
    /// A primary stops waiting for unresponsive standbys without committing that through Raft.
    DegradesAlone,
    /// A site switchover assumes that the passive site has the final WAL position.
    FinalPositionNotChecked,
    /// A handoff reports the current time instead of that of the last surviving commit.
    ReportedTimeIsNow,
    /// A site that returns after an outage chooses a primary without asking the paired site.
    ReturningSiteDoesNotAsk,
    /// A host that a quorum recovery has excluded does not stop.
    LostHostKeepsRunning,
}

/// Returns `wrong` if the mutant is active, and `right` otherwise.
pub fn instead<T>(mutant: Mutant, wrong: T, right: T) -> T {
    if is_on(mutant) { wrong } else { right }
}

/// Whether the mutant is active.
#[cfg(not(feature = "mutants"))]
pub const fn is_on(_: Mutant) -> bool {
    false
}

/// The environment variable to pass to a guard. There is none without the `mutants` feature.
#[cfg(not(feature = "mutants"))]
pub const fn guard_env() -> Option<(&'static str, &'static str)> {
    None
}

#[cfg(feature = "mutants")]
pub use chosen::{guard_env, is_on};

#[cfg(feature = "mutants")]
mod chosen {
    //! The active mutant, read from the environment on first use.

    use std::sync::{LazyLock, Once};

    use super::Mutant;

    /// The variable that holds the name of a [`Mutant`] variant.
    const VARIABLE: &str = "CLUSTERD_MUTANT";

    static CHOSEN: LazyLock<String> = LazyLock::new(|| std::env::var(VARIABLE).unwrap_or_default());

    /// Whether the mutant is active. Logs the first time that it takes effect.
    pub fn is_on(mutant: Mutant) -> bool {
        static LOGGED: Once = Once::new();
        let is_on = *CHOSEN == format!("{mutant:?}");
        if is_on {
            LOGGED.call_once(|| {
                eprintln!("mutant {mutant:?}: a safety rule was needed here, and is off")
            });
        }
        is_on
    }

    /// The variable to pass to a guard, whose environment is otherwise empty.
    pub fn guard_env() -> Option<(&'static str, &'static str)> {
        Some((VARIABLE, CHOSEN.as_str()))
    }
}
