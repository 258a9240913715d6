//! Derives callback invocations from the member loop's observations of PostgreSQL.
//!
//! An inconclusive observation (PostgreSQL does not respond, or a primary has no lease) triggers
//! nothing: the last reported role stands until the server is seen stopped or in recovery.

use cluster_core::{Epoch, TimelineId};

use super::{Call, Kind, Role};

/// One observation of this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerObservation {
    /// The observed state of PostgreSQL.
    pub server: ServerState,
    /// Whether a planned restart is in progress.
    pub is_restarting: bool,
    /// The latest epoch known to this member.
    pub epoch: Epoch,
    /// PostgreSQL's timeline, if known.
    pub timeline: Option<TimelineId>,
}

/// The state of PostgreSQL, as far as one observation establishes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerState {
    /// The observation is inconclusive.
    Unknown,
    /// PostgreSQL is not running.
    Down,
    /// PostgreSQL responds and is in recovery.
    Standby {
        /// The postmaster start time, in Unix milliseconds.
        started_unix_ms: u64,
    },
    /// PostgreSQL responds, is not in recovery, and has a lease for the latest epoch.
    Primary {
        /// The postmaster start time, in Unix milliseconds.
        started_unix_ms: u64,
        /// Whether clients are admitted.
        is_open: bool,
    },
}

/// Tracks the last state that was reported to the callbacks.
#[derive(Debug, Default)]
pub(super) struct TransitionTracker {
    /// The start time and role of the running server, as last observed.
    running: Option<(u64, Role)>,
    /// Whether the last running role was primary.
    was_primary: bool,
    /// The latest epoch whose activation was observed.
    activated: Option<Epoch>,
    epoch: Epoch,
    timeline: Option<TimelineId>,
}

impl TransitionTracker {
    /// Returns the callbacks that this observation triggers, in order.
    pub(super) fn observe(&mut self, observed: &ServerObservation) -> Vec<Call> {
        self.epoch = observed.epoch;
        self.timeline = observed.timeline.or(self.timeline);
        match observed.server {
            ServerState::Unknown => Vec::new(),
            ServerState::Down => self.down(observed.is_restarting),
            ServerState::Standby { started_unix_ms } => self.up(started_unix_ms, Role::Replica),
            ServerState::Primary {
                started_unix_ms,
                is_open,
            } => {
                // If the primary was already open at the first observation, the previous daemon
                // process has run `post_activate`.
                let is_first = self.running.is_none() && !self.was_primary;
                let mut calls = self.up(started_unix_ms, Role::Primary);
                if is_open && self.activated < Some(observed.epoch) {
                    self.activated = Some(observed.epoch);
                    if !is_first {
                        calls.push(self.call(Kind::PostActivate, Role::Primary));
                    }
                }
                calls
            }
        }
    }

    /// Builds a call for the last observed server, or `None` if it is not running.
    pub(super) fn call_for_current(&self, kind: Kind) -> Option<Call> {
        self.running.map(|(_, role)| self.call(kind, role))
    }

    fn down(&mut self, is_restarting: bool) -> Vec<Call> {
        if is_restarting {
            return Vec::new();
        }
        let Some((_, role)) = self.running.take() else {
            return Vec::new();
        };
        let mut calls = vec![self.call(Kind::OnStop, role)];
        if role == Role::Primary {
            calls.push(self.call(Kind::OnRoleChange, Role::Demoted));
        }
        calls
    }

    fn up(&mut self, started_unix_ms: u64, role: Role) -> Vec<Call> {
        let before = self.running.replace((started_unix_ms, role));
        let was_primary = std::mem::replace(&mut self.was_primary, role == Role::Primary);
        let kind = match before {
            // As in Patroni, a former primary that returns as a standby triggers `on_role_change`,
            // not `on_start`.
            None if was_primary && role == Role::Replica => Kind::OnRoleChange,
            None => Kind::OnStart,
            Some((_, old)) if old != role => Kind::OnRoleChange,
            Some((started, _)) if started != started_unix_ms => Kind::OnRestart,
            Some(_) => return Vec::new(),
        };
        vec![self.call(kind, role)]
    }

    fn call(&self, kind: Kind, role: Role) -> Call {
        Call {
            kind,
            role,
            epoch: self.epoch,
            timeline: self.timeline,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observation(server: ServerState) -> ServerObservation {
        ServerObservation {
            server,
            is_restarting: false,
            epoch: Epoch(4),
            timeline: Some(TimelineId(2)),
        }
    }

    fn standby(started_unix_ms: u64) -> ServerObservation {
        observation(ServerState::Standby { started_unix_ms })
    }

    fn primary(started_unix_ms: u64, is_open: bool) -> ServerObservation {
        observation(ServerState::Primary {
            started_unix_ms,
            is_open,
        })
    }

    fn observed_calls(
        tracker: &mut TransitionTracker,
        observed: &ServerObservation,
    ) -> Vec<String> {
        let calls = tracker.observe(observed);
        let lines = calls
            .iter()
            .map(|call| format!("{} {}", call.kind.as_str(), call.role.as_str()));
        lines.collect()
    }

    #[test]
    fn lifecycle_emits_each_patroni_callback_once() {
        let mut tracker = TransitionTracker::default();
        let mut observe_twice = |observed: ServerObservation| {
            let lines = observed_calls(&mut tracker, &observed);
            assert!(
                observed_calls(&mut tracker, &observed).is_empty(),
                "reported twice"
            );
            lines
        };
        assert_eq!(observe_twice(standby(1)), ["on_start replica"]);
        assert_eq!(observe_twice(primary(1, false)), ["on_role_change primary"]);
        assert_eq!(observe_twice(primary(1, true)), ["post_activate primary"]);
        let stopped = observe_twice(observation(ServerState::Down));
        assert_eq!(stopped, ["on_stop primary", "on_role_change demoted"]);
        assert_eq!(observe_twice(standby(2)), ["on_role_change replica"]);
        assert_eq!(
            observe_twice(observation(ServerState::Down)),
            ["on_stop replica"]
        );
        assert_eq!(observe_twice(standby(3)), ["on_start replica"]);
    }

    #[test]
    fn reopening_in_the_same_epoch_is_not_an_activation() {
        let mut tracker = TransitionTracker::default();
        tracker.observe(&standby(1));
        tracker.observe(&primary(1, true));
        assert!(tracker.observe(&primary(1, false)).is_empty());
        assert!(tracker.observe(&primary(1, true)).is_empty());
    }

    #[test]
    fn restart_is_reported_as_restart_and_failed_restart_as_stop() {
        let mut tracker = TransitionTracker::default();
        tracker.observe(&standby(1));
        let down = ServerObservation {
            is_restarting: true,
            ..observation(ServerState::Down)
        };
        assert!(tracker.observe(&down).is_empty());
        assert_eq!(
            observed_calls(&mut tracker, &standby(2)),
            ["on_restart replica"]
        );
        assert!(tracker.observe(&down).is_empty());
        let failed = observation(ServerState::Down);
        assert_eq!(observed_calls(&mut tracker, &failed), ["on_stop replica"]);
    }

    #[test]
    fn unknown_server_state_triggers_no_callback() {
        let mut tracker = TransitionTracker::default();
        tracker.observe(&primary(1, true));
        assert!(
            tracker
                .observe(&observation(ServerState::Unknown))
                .is_empty()
        );
        assert!(tracker.observe(&primary(1, true)).is_empty());
        let reload = tracker
            .call_for_current(Kind::OnReload)
            .expect("the server is running");
        assert_eq!((reload.role, reload.epoch), (Role::Primary, Epoch(4)));
    }

    #[test]
    fn daemon_start_with_open_primary_reports_start_not_activation() {
        let mut tracker = TransitionTracker::default();
        let first = observed_calls(&mut tracker, &primary(1, true));
        assert_eq!(first, ["on_start primary"]);
        assert!(
            TransitionTracker::default()
                .call_for_current(Kind::OnReload)
                .is_none()
        );
    }
}
