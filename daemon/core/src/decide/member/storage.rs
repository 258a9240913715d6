//! What a member's write probes mean for its role.
//!
//! Storage that completes writes is slow, not failed. Failed storage costs a member its role only if
//! another member is better off (`docs/internals/design.md`, section 12).

use crate::model::cluster::member::{Health, Probe};
use crate::model::cluster::view::MemberView;
use crate::model::{MemberReport, PostgresStatus};

/// A volume with fewer free bytes is too full for a new primary: a few WAL segments.
const MIN_FREE_BYTES: u64 = 64 << 20;

/// Other writes excuse a probe for at most this many times `probe_limit`, because a device or a server
/// can also hang in part.
const PROGRESS_FACTOR: u64 = 12;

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
pub(super) fn cannot_write(view: &MemberView) -> Option<WriteFailure> {
    if !matches!(
        view.postgres,
        PostgresStatus::Primary(_) | PostgresStatus::Unresponsive { .. }
    ) {
        return None;
    }
    let probes = [
        ("the data volume", view.health.data_volume),
        ("the WAL volume", view.health.wal_volume),
        ("a local commit", view.health.commit),
    ];
    let failure = probes.into_iter().find_map(|(probe_name, probe)| {
        let probe = probe?;
        let for_ms = probe.last_ok_age_ms;
        let is_late = for_ms > view.state.settings.probe_limit_ms;
        (is_late && is_failing(&probe) && !is_only_slow(view, &probe))
            .then_some(WriteFailure { probe_name, for_ms })
    });
    failure.filter(|_| new_epoch_helps(view))
}

/// Whether a primary that does not respond is left running, because its storage is the cause.
pub(super) fn excuses_silence(view: &MemberView) -> bool {
    view.health
        .commit
        .is_some_and(|probe| is_only_slow(view, &probe))
        || !new_epoch_helps(view)
}

/// Why this member's storage rules out its promotion. It does not if the cluster needs a primary and has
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
        && probe.last_ok_age_ms <= limit.saturating_mul(PROGRESS_FACTOR)
}

fn unwritable_volume(health: &Health) -> Option<&'static str> {
    let volumes = [
        (health.data_volume, "its data volume is not writable"),
        (health.wal_volume, "its WAL volume is not writable"),
    ];
    volumes
        .into_iter()
        .find_map(|(probe, text)| probe.filter(is_failing).map(|_| text))
}

fn impairment(health: &Health) -> Option<&'static str> {
    let is_full = health.free_bytes.is_some_and(|free| free < MIN_FREE_BYTES);
    unwritable_volume(health).or(is_full.then_some("its data volume is full"))
}

/// The reports of the other members that may be promoted and whose storage works.
pub(super) fn better_off<'a>(view: &'a MemberView) -> impl Iterator<Item = &'a MemberReport> {
    view.state
        .databases()
        .filter(|(name, _)| view.state.never_promoted(name).is_none())
        .filter_map(|(name, _)| view.recent(name))
        .filter(|report| report.not_promotable.is_empty() && impairment(&report.health).is_none())
}

/// A restart ends a hang of PostgreSQL, but only another member helps against a failed volume.
fn new_epoch_helps(view: &MemberView) -> bool {
    let is_successor = |report: &MemberReport| {
        let PostgresStatus::Standby(standby) = &report.postgres else {
            return false;
        };
        // What has filled this volume is in the WAL that the standby has yet to replay.
        let backlog = match view.postgres {
            PostgresStatus::Primary(primary) => standby.replayed.bytes_behind(primary.flushed),
            _ => 0,
        };
        report
            .health
            .free_bytes
            .is_none_or(|free| free.saturating_sub(backlog) >= MIN_FREE_BYTES)
    };
    unwritable_volume(view.health).is_none()
        || view.state.pause.is_none() && better_off(view).any(is_successor)
}
