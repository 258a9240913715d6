//! The kinds of operator-defined callbacks, and the results of their runs.

use std::time::Duration;

use crate::base::lease::BootTime;

/// The event that triggers a callback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Kind {
    /// PostgreSQL has started.
    OnStart,
    /// PostgreSQL has stopped.
    OnStop,
    /// PostgreSQL was restarted in the same role.
    OnRestart,
    /// PostgreSQL was promoted, was demoted, or has rejoined as a standby.
    OnRoleChange,
    /// The configuration was reloaded on request.
    OnReload,
    /// The new primary has started accepting clients.
    PostActivate,
    /// A planned stop is about to begin and waits for the callback.
    BeforeStop,
    /// This member is about to replace another primary. The callback can veto the promotion.
    PrePromote,
    /// A handoff has promoted this site and moves the clients to it.
    OnHandoff,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Kind; 9] = [
        Kind::OnStart,
        Kind::OnStop,
        Kind::OnRestart,
        Kind::OnRoleChange,
        Kind::OnReload,
        Kind::PostActivate,
        Kind::BeforeStop,
        Kind::PrePromote,
        Kind::OnHandoff,
    ];

    /// Returns the name used in the configuration file, the command's arguments and the metrics.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Statistics for one kind of callback.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallbackStats {
    /// The kind of callback.
    pub kind: Kind,
    /// Runs that exited with status 0.
    pub succeeded: u64,
    /// Runs that failed, could not be started or were cancelled.
    pub failed: u64,
    /// Runs that were killed at the time limit.
    pub timed_out: u64,
    /// Calls that never ran because a newer one replaced them in the queue.
    pub replaced: u64,
    /// Whether the command is running now.
    pub is_running: bool,
    /// The latest finished run.
    pub last: Option<CallbackResult>,
}

/// The result of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallbackResult {
    /// Whether the command exited with status 0.
    pub succeeded: bool,
    /// A description of the result.
    pub text: String,
    /// When the run ended.
    pub at: BootTime,
    /// How long the run took.
    pub duration: Duration,
}
