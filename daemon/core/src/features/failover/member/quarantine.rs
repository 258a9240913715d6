//! Detects data directories that must not be started, sealed or counted: a foreign database, or WAL
//! written without a grant.
//!
//! A timeline id alone proves nothing. A manually promoted server takes the next free id, and so
//! does the next grant, so the ledger cannot tell them apart.

use crate::base::{Epoch, EpochState, Ledger, LedgerEntry, Lsn, Phase, PostgresStatus, TimelineId};
use crate::cluster::view::{DurableState, MemberView};

/// Why the data directory is foreign, if it is: it has another system identifier, or is a copy that
/// was never adopted and may have been run read-write.
pub fn foreign_database(view: &MemberView) -> Option<String> {
    let (own, cluster) = (view.system_identifier?, view.state.system_identifier?);
    if own != cluster {
        return Some(format!(
            "the data directory has system identifier {own}, but the cluster has {cluster}: \
             move it away, or replace it with `clusterctl reinit {}`",
            view.me
        ));
    }
    let is_stopped = matches!(view.postgres, PostgresStatus::Stopped(_));
    (is_stopped && view.durable.incarnation.is_none()).then(|| {
        format!(
            "the data directory is a copy of the cluster's database that clusterd has never \
             managed: adopt it while it is streaming (clusterd --take-over), move it away, \
             or replace it with `clusterctl reinit {}`",
            view.me
        )
    })
}

/// Evidence that the server left recovery without a grant. The next start overwrites the control
/// file, so the caller must persist the finding immediately.
pub fn unauthorized_promotion(view: &MemberView) -> Option<&'static str> {
    view.state.latest_epoch.as_ref()?;
    match view.postgres {
        PostgresStatus::Primary(primary) if !was_granted(view, primary.timeline) => {
            Some("out of recovery without a grant")
        }
        PostgresStatus::Stopped(stopped) => {
            let is_known = view.durable.line.is_some();
            if is_known && !stopped.was_in_recovery && view.durable.promoted == Epoch::NONE {
                return Some("it was run read-write outside clusterd");
            }
            unexplained_timeline(view)
        }
        PostgresStatus::Standby(_) => unexplained_timeline(view),
        PostgresStatus::Primary(_)
        | PostgresStatus::Unknown { .. }
        | PostgresStatus::Empty
        | PostgresStatus::Unusable { .. }
        | PostgresStatus::Starting { .. }
        | PostgresStatus::Unresponsive { .. }
        | PostgresStatus::Stopping => None,
    }
}

/// Detects a data directory that was rolled back and lacks WAL that it may have acknowledged. It
/// must become a new incarnation, which voids those acknowledgements.
///
/// Returns the current end of WAL and the LSN that it had reached.
pub fn rolled_back(view: &MemberView) -> Option<(Lsn, Lsn)> {
    let PostgresStatus::Standby(standby) = view.postgres else {
        return None;
    };
    let is_sealed = standby.follows.is_none() && standby.receiver.is_none();
    let (end, reached) = (standby.verified_end(), view.high_water?);
    (is_sealed && standby.at_end_of_wal && end < reached).then_some((end, reached))
}

/// The epoch that this member holds and has not released yet.
pub fn unreleased<'a>(view: &MemberView<'a>) -> Option<&'a EpochState> {
    view.state.latest_epoch.as_ref().filter(|epoch_state| {
        epoch_state.holder == *view.me && epoch_state.phase != Phase::Released
    })
}

/// Whether this incarnation was promoted onto `timeline` under a grant, which may since have ended.
fn was_granted(view: &MemberView, timeline: TimelineId) -> bool {
    let promoted = view.durable.promoted;
    if promoted == Epoch::NONE {
        return false;
    }
    // A missing entry has not been re-applied on this member yet.
    view.state.ledger.of_epoch(promoted).is_none_or(|entry| {
        entry.member == *view.me
            && Some(entry.incarnation) == view.durable.incarnation
            && entry.timeline == timeline
    })
}

/// The ledger entry of the server's timeline, if its epoch is later than any that this member followed,
/// held or was cloned from.
pub fn unexpected_timeline<'a>(
    ledger: &'a Ledger,
    durable: &DurableState,
    postgres: &PostgresStatus,
) -> Option<&'a LedgerEntry> {
    let timeline = match postgres {
        PostgresStatus::Standby(standby) => standby.timeline,
        PostgresStatus::Stopped(stopped) => stopped
            .min_recovery_timeline
            .max(Some(stopped.checkpoint_timeline))?,
        _ => return None,
    };
    let line = durable.line?;
    ledger.entry(timeline).filter(|entry| entry.epoch > line)
}

/// Detects an unexpected timeline that the server did not receive from another member.
///
/// A standby without its daemon reconnects to the same address and follows the timeline switches by
/// itself, also if that server has become a standby. The history file then identifies the granted
/// promotion. Release 0.1.0 wrote no identifier, so a later grant to the same upstream also counts.
fn unexplained_timeline(view: &MemberView) -> Option<&'static str> {
    let ledger = &view.state.ledger;
    let granted = unexpected_timeline(ledger, view.durable, view.postgres)?;
    let newest = granted.epoch;
    let followed = ledger
        .of_epoch(view.durable.line?)
        .map(|entry| &entry.member);
    let is_explained = view.managed_fork == Some(granted.fork())
        || ledger
            .entries
            .iter()
            .any(|entry| entry.epoch >= newest && Some(&entry.member) == followed);
    (!is_explained).then_some("it is on a timeline that it never received from a primary")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::base::lease::{BootTime, Holder};
    use crate::base::postgres::Stopped;
    use crate::base::{Incarnation, LedgerEntry, Lsn, MemberName};
    use crate::cluster::report::Health;
    use crate::cluster::state::ClusterState;
    use crate::cluster::view::{DurableState, ProcessSet};

    /// The state of a cluster whose epochs were held by these members, on timelines starting at 2.
    fn state_with_primaries(holders: &[&str]) -> ClusterState {
        let mut state = ClusterState {
            system_identifier: Some(7),
            ..ClusterState::default()
        };
        for (epoch, holder) in (1..).zip(holders) {
            let timeline = TimelineId(epoch + 1);
            let entry = LedgerEntry {
                epoch: Epoch(u64::from(epoch)),
                member: holder.parse().expect("name"),
                incarnation: Incarnation(1),
                timeline,
                parent: TimelineId(epoch),
                start: Lsn(100),
                fork: Some(Lsn(100)),
            };
            state.latest_epoch = Some(EpochState {
                epoch: entry.epoch,
                holder: entry.member.clone(),
                incarnation: entry.incarnation,
                timeline,
                start: entry.start,
                phase: Phase::Granted,
                fork: entry.fork,
                is_activated: true,
                reason: crate::base::Cause::FirstPrimary,
                ended_because: None,
            });
            state.ledger.entries.push(entry);
        }
        state
    }

    fn stopped(timeline: u32, was_in_recovery: bool) -> PostgresStatus {
        PostgresStatus::Stopped(Stopped {
            clean: false,
            was_in_recovery,
            checkpoint_timeline: TimelineId(timeline),
            checkpoint: Lsn(90),
            min_recovery_end: Lsn::ZERO,
            min_recovery_timeline: None,
            has_signal: false,
            restartable: None,
        })
    }

    /// The result of `strayed` for member `b`, which last followed, held or was cloned from epoch
    /// `line`.
    fn check(
        state: &ClusterState,
        line: Option<u64>,
        promoted: u64,
        postgres: &PostgresStatus,
    ) -> Option<&'static str> {
        let durable = DurableState {
            incarnation: Some(Incarnation(1)),
            line: line.map(Epoch),
            promoted: Epoch(promoted),
            ..DurableState::default()
        };
        with_view(state, &durable, postgres, unauthorized_promotion)
    }

    fn with_view<T>(
        state: &ClusterState,
        durable: &DurableState,
        postgres: &PostgresStatus,
        check: impl FnOnce(&MemberView) -> T,
    ) -> T {
        let me: MemberName = "b".parse().expect("name");
        check(&MemberView {
            now: BootTime::default(),
            me: &me,
            is_witness: false,
            state,
            state_is_current: true,
            times: state.settings.times(),
            durable,
            postgres,
            system_identifier: Some(7),
            major: 15,
            set: &ProcessSet::default(),
            holder: &Holder::default(),
            health: &Health::default(),
            busy: None,
            seal: None,
            is_prepared: false,
            drained: None,
            done_request: None,
            undisturbed_for: std::time::Duration::MAX,
            cannot_read_wal: false,
            needs_rewind: false,
            rewind_impossible: false,
            source_conflict: None,
            configured_upstream: None,
            high_water: None,
            insufficient_space: None,
            managed_fork: None,
            failed_clone_source: None,
            failed_upstream: None,
            clones_in_place: false,
            reports: &BTreeMap::new(),
            abandoned_epoch: None,
            releasing: None,
        })
    }

    #[test]
    fn unadopted_data_directory_requires_take_over() {
        let state = state_with_primaries(&["a"]);
        let adopted = DurableState {
            incarnation: Some(Incarnation(1)),
            ..DurableState::default()
        };
        let unadopted = DurableState::default();
        let detect = |durable| with_view(&state, durable, &stopped(1, true), foreign_database);
        assert!(detect(&adopted).is_none());
        assert!(detect(&unadopted).is_some_and(|cause| cause.contains("--take-over")));
        let empty = with_view(&state, &unadopted, &PostgresStatus::Empty, foreign_database);
        assert!(empty.is_none(), "an empty directory can be cloned into");
    }

    #[test]
    fn timeline_granted_to_another_member_is_not_trusted() {
        let state = state_with_primaries(&["a", "c"]);
        // Timeline 3 belongs to c; b last followed a, in epoch 1.
        assert!(check(&state, Some(1), 0, &stopped(3, true)).is_some());
        assert!(check(&state, Some(2), 0, &stopped(3, true)).is_none());
        assert!(check(&state, Some(1), 0, &stopped(2, true)).is_none());
        assert!(
            check(&state, None, 0, &stopped(3, true)).is_none(),
            "state written by an older version has no epoch to compare"
        );
    }

    #[test]
    fn timeline_of_regranted_primary_is_not_quarantined() {
        let state = state_with_primaries(&["a", "a", "a"]);
        assert!(check(&state, Some(1), 0, &stopped(4, true)).is_none());
        let state = state_with_primaries(&["a", "c", "a"]);
        assert!(
            check(&state, Some(1), 0, &stopped(4, true)).is_none(),
            "b's daemon was frozen throughout c's epoch"
        );
        assert!(check(&state, Some(1), 0, &stopped(3, true)).is_none());
        let state = state_with_primaries(&["a", "c", "d"]);
        assert!(check(&state, Some(1), 0, &stopped(4, true)).is_some());
    }

    #[test]
    fn leaving_recovery_without_a_grant_is_quarantined() {
        let state = state_with_primaries(&["b", "a"]);
        assert!(
            check(&state, Some(1), 1, &stopped(2, false)).is_none(),
            "a former primary"
        );
        assert!(
            check(&state, Some(2), 0, &stopped(2, false)).is_some(),
            "b has since followed a, so it was started without standby.signal"
        );
        assert!(
            check(&state, None, 0, &stopped(1, false)).is_none(),
            "right after initdb"
        );
    }
}
