//! What failing logins mean for a member. Its open sessions may still work, so a server is stopped
//! only if that is likely to help new clients.

use std::time::Duration;

use crate::base::PostgresStatus;
use crate::base::durability::Mode;
use crate::cluster::action::{Action, MemberVerdict, act};
use crate::cluster::reason::Reason;
use crate::cluster::report::{Health, MemberReport};
use crate::cluster::view::MemberView;
use crate::features::failover::state::health::LoginFailure;
use crate::features::failover::successor::storage_fault;

/// A single failure can come from a terminated session.
const CONFIRMED_AFTER_MS: u64 = 900;

/// Why this server lets no new client in, if it does not.
pub fn failure<'a>(postgres: &PostgresStatus, health: &'a Health) -> Option<&'a LoginFailure> {
    let failure = health.failover.login_failure.as_ref()?;
    let is_current = postgres.is_running() && failure.is_of(postgres.started_unix_ms());
    (is_current && failure.for_ms >= CONFIRMED_AFTER_MS).then_some(failure)
}

/// The failure of this member's logins, once it has lasted for `probe_limit`.
pub(super) fn lasting<'a>(view: &MemberView<'a>) -> Option<&'a LoginFailure> {
    failure(view.postgres, view.health)
        .filter(|it| Duration::from_millis(it.for_ms) >= view.probe_limit())
}

/// Restarts a standby once, which recreates its shared memory. It might not start again, so the
/// standbys take turns.
pub(crate) fn restart_standby(view: &MemberView) -> Option<MemberVerdict> {
    // A restart repairs no volume.
    lasting(view).filter(|it| !it.survived_restart && storage_fault(view.health).is_none())?;
    let goes_first = |other: &MemberReport| {
        let failure = failure(&other.postgres, &other.health);
        other.member < *view.me && failure.is_some_and(|it| !it.survived_restart)
    };
    let mut standbys = 0;
    for other in view.others() {
        match other.postgres {
            PostgresStatus::Standby(_) if !goes_first(other) => standbys += 1,
            PostgresStatus::Primary(_) => {}
            _ => return None,
        }
    }
    let settings = &view.state.settings;
    let blocks_commits = settings.mode == Mode::Strict && standbys < settings.wanted_k();
    (view.state.pause.is_none() && !blocks_commits).then(|| {
        let restart = Action::RestartStandby { request: None };
        act(restart, Reason::LoginsFail)
    })
}
