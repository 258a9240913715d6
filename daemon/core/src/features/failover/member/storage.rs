//! What a member's write probes mean for its role.
//!
//! Storage that completes writes is slow, not failed. Failed storage costs a member its role only if
//! another member is better off (`docs/internals/design.md`, section 12).

use std::time::Duration;

use super::logins;
use super::stall::{idle_part, own_part};
use crate::base::PostgresStatus;
use crate::base::member::Probe;
use crate::cluster::action::UNRESPONSIVE_LIMIT;
use crate::cluster::report::MemberReport;
use crate::cluster::view::MemberView;
use crate::features::failover::successor::{self, Fault, impairment, unwritable_volume};

/// Other writes excuse a probe for at most this many times `probe_limit`, because a device or a server
/// can also hang in part.
const PROGRESS_FACTOR: u32 = 12;

/// The part of a delay that counts against the server.
type Part = fn(&MemberView, u64) -> Duration;

/// A write probe that has not succeeded within `probe_limit`.
#[derive(Clone, Copy, Debug)]
pub struct WriteFailure {
    probe_name: &'static str,
    for_ms: u64,
}

impl WriteFailure {
    /// The recorded cause for ending the epoch. It contains no duration, because metrics count
    /// epochs by this text.
    pub fn cause(self) -> String {
        format!("{} does not work", self.probe_name)
    }

    /// The failure and its duration.
    pub fn details(self) -> String {
        format!(
            "{} has been failing for {} ms",
            self.probe_name, self.for_ms
        )
    }
}

/// The failure for which this primary steps down, if any.
pub(crate) fn cannot_write(view: &MemberView) -> Option<WriteFailure> {
    if !matches!(
        view.postgres,
        PostgresStatus::Primary(_) | PostgresStatus::Unresponsive { .. }
    ) {
        return None;
    }
    let health = &view.health.failover;
    let probes = [
        ("the data volume", health.data_volume, own_part as Part),
        ("the WAL volume", health.wal_volume, own_part),
        ("a local commit", health.commit, idle_part),
    ];
    let failure = probes.into_iter().find_map(|(probe_name, probe, part)| {
        let probe = probe?;
        let for_ms = probe.last_ok_age_ms;
        // Load explains a delay, but not an error.
        let part = if probe.has_failed { own_part } else { part };
        let is_late = part(view, for_ms) > view.probe_limit();
        (is_late && is_failing(&probe) && !is_only_slow(view, &probe))
            .then_some(WriteFailure { probe_name, for_ms })
    });
    let login = || {
        let (probe_name, for_ms) = ("a new login", logins::lasting(view)?.for_ms);
        has_successor(view).then_some(WriteFailure { probe_name, for_ms })
    };
    failure
        .filter(|failure| new_epoch_helps(view, failure.for_ms))
        .or_else(login)
}

/// Whether a primary that has not answered the daemon for `for_ms` steps down. It does not while it
/// commits or computes, or while its storage is the cause.
pub(super) fn hangs(view: &MemberView, for_ms: u64) -> bool {
    let lasted = idle_part(view, for_ms);
    let is_slow = |probe: Probe| {
        is_only_slow(view, &probe) || !is_failing(&probe) && lasted < longest_wait(view)
    };
    lasted >= UNRESPONSIVE_LIMIT
        && !view.health.failover.commit.is_some_and(is_slow)
        && new_epoch_helps(view, for_ms)
}

fn longest_wait(view: &MemberView) -> Duration {
    view.probe_limit().saturating_mul(PROGRESS_FACTOR)
}

/// Why this member's storage or logins rule out its promotion. It does not if the cluster needs a primary and has
/// no better one: the administrator must be able to drop what fills the volumes.
pub fn promotion_obstacle(view: &MemberView) -> Option<&'static str> {
    let obstacle = impairment(view.health)?;
    let has_primary =
        view.state.activated_quorum().is_some() || view.state.settings.standby_cluster.is_some();
    let has_data = |report: &MemberReport| report.postgres.is_running() || report.seal.is_some();
    (has_primary || better_off(view).any(has_data)).then_some(obstacle)
}

fn is_failing(probe: &Probe) -> bool {
    probe.is_stuck || probe.has_failed
}

fn is_only_slow(view: &MemberView, probe: &Probe) -> bool {
    let limit = view.state.settings.probe_limit_ms;
    !probe.has_failed
        && probe.progress_age_ms.is_some_and(|age| age <= limit)
        && probe.last_ok_age_ms <= limit.saturating_mul(PROGRESS_FACTOR.into())
}

/// The reports of the other members that may be promoted and whose storage works.
pub(super) fn better_off<'a>(view: &'a MemberView) -> impl Iterator<Item = &'a MemberReport> {
    view.others()
        .filter(|it| successor::may_be_promoted(view.state, it) && impairment(&it.health).is_none())
}

fn has_successor(view: &MemberView) -> bool {
    successor::is_better_off(view.state, view.others(), Fault::Server(view.postgres))
}

/// Without a successor, a restart is the last resort against a hang. It cannot repair a volume.
fn new_epoch_helps(view: &MemberView, for_ms: u64) -> bool {
    let may_restart = view.state.pause.is_none() && unwritable_volume(view.health).is_none();
    has_successor(view) || may_restart && own_part(view, for_ms) >= longest_wait(view)
}
