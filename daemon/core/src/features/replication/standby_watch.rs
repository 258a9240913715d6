//! Tracks the standbys across polls of the primary: which are late, and which are verified to be
//! streaming.
//!
//! A standby counts as streaming only once it has replayed an LSN generated after it connected,
//! because a diverged standby briefly shows `state = 'streaming'` too (`docs/internals/design.md`,
//! section 8).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::leader::selection::{PROBATION, STALLED_AFTER};
use super::state::sync_standbys::{ObservedStandby, SyncName};
use crate::base::lease::BootTime;
use crate::base::postgres::{Primary, Sender};
use crate::base::{Epoch, Lsn, MemberName, SyncQuorum};

/// Shorter flush delays are not reported: every standby trails by one poll and one round trip.
const MIN_REPORTED_DELAY: Duration = Duration::from_millis(100);

/// The state of one application name, connected or not.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Track {
    /// The walsender's start time, which identifies the connection.
    started_unix_ms: u64,
    is_connected: bool,
    /// The LSN that the standby must flush to count as on time.
    target: Lsn,
    late_since: Option<BootTime>,
    disconnected_at: Option<BootTime>,
    /// What it has flushed while it catches up after an absence.
    catching_up: Option<Lsn>,
    /// Its flush position, and when that last advanced on this connection.
    flushed: (Lsn, Option<BootTime>),
    /// An LSN generated after the standby connected.
    verify_lsn: Lsn,
    verified_since: Option<BootTime>,
    /// The standby was stalled or disconnected and has not completed its probation since.
    has_failed: bool,
}

/// The observed state of all standbys, for one epoch and one postmaster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbyWatch {
    epoch: Epoch,
    started_unix_ms: u64,
    since: BootTime,
    tracks: BTreeMap<SyncName, Track>,
}

impl StandbyWatch {
    /// Starts tracking the standbys of this server.
    pub fn new(epoch: Epoch, primary: &Primary, now: BootTime) -> StandbyWatch {
        StandbyWatch {
            epoch,
            started_unix_ms: primary.started_unix_ms,
            since: now,
            tracks: BTreeMap::new(),
        }
    }

    /// Whether the tracked state belongs to this epoch and postmaster.
    pub fn belongs_to(&self, epoch: Epoch, primary: &Primary) -> bool {
        self.epoch == epoch && self.started_unix_ms == primary.started_unix_ms
    }

    /// Records one poll. The walsenders must have been read before the server's own flush LSN.
    pub fn observe(&mut self, primary: &Primary, now: BootTime) {
        let mut connected = BTreeSet::new();
        for sender in &primary.senders {
            let Ok(name) = sender.application_name.parse::<SyncName>() else {
                continue;
            };
            // A walsender that rejects the requested position never gets a reply.
            let has_reply = sender.flushed > Lsn::ZERO;
            if name.epoch == self.epoch && sender.holds_slot_of(&name.member) && has_reply {
                self.connected(&name, sender, primary.flushed, now);
                connected.insert(name);
            }
        }
        for (name, track) in &mut self.tracks {
            if !connected.contains(name) {
                track.is_connected = false;
                track.disconnected_at.get_or_insert(now);
                track.has_failed = true;
                track.verified_since = None;
                track.late_since.get_or_insert(now);
            }
        }
    }

    fn connected(&mut self, name: &SyncName, sender: &Sender, flushed: Lsn, now: BootTime) {
        let fresh = Track {
            started_unix_ms: sender.started_unix_ms,
            is_connected: true,
            target: flushed,
            late_since: None,
            disconnected_at: None,
            catching_up: None,
            flushed: (sender.flushed, None),
            verify_lsn: Lsn(flushed.0 + 1),
            verified_since: None,
            has_failed: false,
        };
        let track = self.tracks.entry(name.clone()).or_insert(fresh.clone());
        if !track.is_connected || track.started_unix_ms != sender.started_unix_ms {
            // After a short break it stays late until it has flushed the LSN current at the
            // reconnect. A long absence must not count against the primary's network.
            let was_absent = track
                .disconnected_at
                .is_some_and(|at| now.since(at) >= STALLED_AFTER);
            *track = Track {
                late_since: track.late_since.filter(|_| !was_absent),
                catching_up: was_absent.then_some(sender.flushed),
                has_failed: true,
                ..fresh
            };
        }
        if sender.flushed > track.flushed.0 {
            track.flushed = (sender.flushed, Some(now));
        }
        if sender.flushed >= track.target {
            track.late_since = None;
            track.catching_up = None;
            track.target = flushed;
        } else if track
            .catching_up
            .is_some_and(|before| sender.flushed > before)
        {
            track.catching_up = Some(sender.flushed);
            track.late_since = Some(now);
        } else {
            track.late_since.get_or_insert(now);
        }
        if sender.replayed >= track.verify_lsn {
            track.verified_since.get_or_insert(now);
        }
        let lasts =
            |since: Option<BootTime>, long| since.is_some_and(|start| now.since(start) >= long);
        if lasts(track.late_since, STALLED_AFTER) {
            track.has_failed = true;
            // Streaming must be verified again.
            track.verified_since = None;
            track.verify_lsn = Lsn(flushed.0 + 1);
        } else if lasts(track.verified_since, PROBATION) {
            track.has_failed = false;
        }
    }

    /// For each late standby whose flush position has advanced, how many milliseconds ago it last did.
    pub fn progress_ms(&self, now: BootTime) -> BTreeMap<MemberName, u64> {
        let late = self
            .tracks
            .iter()
            .filter(|(_, track)| track.is_connected && track.late_since.is_some());
        late.filter_map(|(name, track)| {
            let age = now.since(track.flushed.1?).as_millis();
            Some((name.member.clone(), u64::try_from(age).ok()?))
        })
        .collect()
    }

    /// The connected standbys that are stalled or about to be.
    pub fn stalling(&self, now: BootTime) -> impl Iterator<Item = &MemberName> {
        let is_long = move |since| now.since(since) >= STALLED_AFTER / 2;
        self.tracks
            .iter()
            .filter(move |(_, track)| track.is_connected && track.late_since.is_some_and(is_long))
            .map(|(name, _)| &name.member)
    }

    /// The status of every standby seen, and of those in `newest` that have never connected.
    pub fn standbys(&self, newest: Option<&SyncQuorum>, now: BootTime) -> Vec<ObservedStandby> {
        let milliseconds = |since: BootTime| {
            let age = now.since(since);
            u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
        };
        let late = |track: &Track| {
            let is_reported =
                |since: &BootTime| !track.is_connected || now.since(*since) >= MIN_REPORTED_DELAY;
            track.late_since.filter(is_reported).map(milliseconds)
        };
        let seen = self.tracks.iter().map(|(name, track)| ObservedStandby {
            member: name.member.clone(),
            incarnation: name.incarnation,
            is_connected: track.is_connected,
            proven_for_ms: track.verified_since.map(milliseconds),
            late_for_ms: late(track),
            has_failed: track.has_failed,
        });
        let of_quorum = newest.iter().flat_map(|rule| &rule.set);
        let never = of_quorum.filter(|(member, incarnation)| {
            let is_same =
                |name: &SyncName| name.member == **member && name.incarnation == **incarnation;
            !self.tracks.keys().any(is_same)
        });
        let never = never.map(|(member, incarnation)| ObservedStandby {
            member: member.clone(),
            incarnation: *incarnation,
            is_connected: false,
            proven_for_ms: None,
            late_for_ms: Some(milliseconds(self.since)),
            has_failed: false,
        });
        seen.chain(never).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{Incarnation, SyncQuorumId, TimelineId};

    const NAME: &str = "b~000000ab~3";

    fn at(ms: u64) -> BootTime {
        BootTime(Duration::from_millis(10_000 + ms))
    }

    fn sender(started: u64, flushed: u64, replayed: u64) -> Sender {
        Sender {
            application_name: NAME.to_owned(),
            user: String::new(),
            client: String::new(),
            state: "streaming".to_owned(),
            sync_state: "quorum".to_owned(),
            sync_priority: 1,
            sent: Lsn(flushed),
            flushed: Lsn(flushed),
            replayed: Lsn(replayed),
            started_unix_ms: started,
            slot: Some("clusterd_b".to_owned()),
            pid: 41,
        }
    }

    fn primary(flushed: u64, senders: Vec<Sender>) -> Primary {
        Primary {
            timeline: TimelineId(3),
            flushed: Lsn(flushed),
            fork: None,
            is_open: true,
            has_signal: true,
            sync_names: String::new(),
            senders,
            prepared_transactions: 0,
            oldest_transaction_ms: 0,
            oldest_wal: None,
            started_unix_ms: 77,
        }
    }

    fn watch(polls: &[(u64, Primary)]) -> StandbyWatch {
        let mut watch = StandbyWatch::new(Epoch(3), &polls[0].1, at(0));
        for (ms, primary) in polls {
            watch.observe(primary, at(*ms));
        }
        watch
    }

    fn only(watch: &StandbyWatch, ms: u64) -> ObservedStandby {
        let mut all = watch.standbys(None, at(ms));
        assert_eq!(all.len(), 1);
        all.remove(0)
    }

    #[test]
    fn streaming_is_verified_by_replay_past_the_attach_lsn() {
        let attached = primary(100, vec![sender(1, 100, 100)]);
        let mut tracker = watch(&[(0, attached.clone()), (200, attached)]);
        assert_eq!(
            only(&tracker, 200).proven_for_ms,
            None,
            "streaming is not verified yet"
        );
        tracker.observe(&primary(150, vec![sender(1, 150, 150)]), at(400));
        assert_eq!(only(&tracker, 700).proven_for_ms, Some(300));
    }

    #[test]
    fn new_connection_must_be_verified_again() {
        let mut tracker = watch(&[
            (0, primary(100, vec![sender(1, 100, 100)])),
            (200, primary(150, vec![sender(1, 150, 150)])),
        ]);
        tracker.observe(&primary(150, vec![sender(2, 150, 150)]), at(400));
        assert_eq!(only(&tracker, 400).proven_for_ms, None);
    }

    #[test]
    fn disconnected_standby_is_late_until_it_catches_up() {
        let mut tracker = watch(&[
            (0, primary(100, vec![sender(1, 100, 100)])),
            (200, primary(200, vec![])),
        ]);
        let gone = only(&tracker, 500);
        assert_eq!((gone.is_connected, gone.late_for_ms), (false, Some(300)));
        tracker.observe(&primary(300, vec![sender(2, 100, 100)]), at(600));
        assert_eq!(
            only(&tracker, 700).late_for_ms,
            Some(500),
            "reconnected but still behind"
        );
        tracker.observe(&primary(400, vec![sender(2, 300, 300)]), at(800));
        assert_eq!(only(&tracker, 900).late_for_ms, None);
    }

    #[test]
    fn returning_standby_is_late_only_while_it_makes_no_progress() {
        let mut tracker = watch(&[
            (0, primary(100, vec![sender(1, 100, 100)])),
            (200, primary(900, vec![])),
            (12_000, primary(900, vec![sender(2, 100, 100)])),
        ]);
        assert_eq!(only(&tracker, 12_300).late_for_ms, Some(300));
        tracker.observe(&primary(900, vec![sender(2, 400, 400)]), at(12_900));
        tracker.observe(&primary(900, vec![sender(2, 400, 400)]), at(14_000));
        let stalled = only(&tracker, 14_500);
        assert_eq!(stalled.late_for_ms, Some(1600));
        assert!(stalled.has_failed && stalled.proven_for_ms.is_none());
    }

    #[test]
    fn stalled_standby_is_late_but_steadily_trailing_one_is_not() {
        let frozen = |at_primary| primary(at_primary, vec![sender(1, 100, 100)]);
        let tracker = watch(&[(0, frozen(100)), (200, frozen(200)), (400, frozen(300))]);
        assert_eq!(
            only(&tracker, 450).late_for_ms,
            None,
            "below the reporting threshold"
        );
        assert_eq!(only(&tracker, 1600).late_for_ms, Some(1200));
        let behind = |at_primary| primary(at_primary, vec![sender(1, at_primary - 50, 60)]);
        let tracker = watch(&[(0, behind(100)), (200, behind(200)), (400, behind(300))]);
        assert_eq!(only(&tracker, 2000).late_for_ms, None);
    }

    #[test]
    fn failed_standby_is_trusted_only_after_sustained_streaming() {
        let healthy = |at_primary: u64, started| {
            primary(at_primary, vec![sender(started, at_primary, at_primary)])
        };
        let mut tracker = watch(&[(0, healthy(100, 1)), (200, healthy(150, 1))]);
        assert!(!only(&tracker, 200).has_failed, "new and verified");
        tracker.observe(&healthy(200, 2), at(400));
        assert!(only(&tracker, 400).has_failed, "it reconnected");
        tracker.observe(&healthy(250, 2), at(600));
        tracker.observe(&healthy(300, 2), at(20_000));
        assert!(only(&tracker, 20_000).has_failed);
        tracker.observe(&healthy(350, 2), at(30_700));
        assert!(!only(&tracker, 30_700).has_failed);
        let frozen = |at_primary| primary(at_primary, vec![sender(2, 350, 350)]);
        for ms in [31_000, 31_200, 32_300] {
            tracker.observe(&frozen(300 + ms), at(ms));
        }
        let stalled = only(&tracker, 32_300);
        assert!(stalled.has_failed && stalled.proven_for_ms.is_none());
    }

    #[test]
    fn ignores_foreign_and_other_epoch_application_names() {
        let mut other = sender(1, 100, 100);
        other.application_name = "b~000000ab~2".to_owned();
        let mut foreign = sender(1, 100, 100);
        foreign.application_name = "walreceiver".to_owned();
        let tracker = watch(&[(0, primary(100, vec![other, foreign]))]);
        assert!(tracker.standbys(None, at(10)).is_empty());
    }

    #[test]
    fn unseen_sync_quorum_member_is_late_since_server_start() {
        let tracker = watch(&[(0, primary(100, vec![]))]);
        let rule = SyncQuorum {
            id: SyncQuorumId(1),
            epoch: Epoch(3),
            k: 1,
            set: BTreeMap::from([("b".parse().expect("name"), Incarnation(0xab))]),
        };
        let reported = tracker.standbys(Some(&rule), at(250));
        assert_eq!(reported.len(), 1);
        assert_eq!(reported[0].late_for_ms, Some(250));
        assert!(!reported[0].is_connected);
    }
}
