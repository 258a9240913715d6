//! Lease arithmetic: until when a primary may accept writes, and when another may be promoted.
//!
//! [`Holder`] is the primary's side and [`Granter`] the Raft leader's (`docs/internals/design.md`,
//! section 6). No timestamp crosses the network: the holder counts from just before its request and
//! the granter from its reply, each on its own `CLOCK_BOOTTIME`. Callers pass in the time.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::epoch::Epoch;
use super::keyword::InvalidKeyword;

/// A reading of one host's `CLOCK_BOOTTIME`. Comparable only with readings of the same boot.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct BootTime(pub Duration);

impl BootTime {
    /// `self + by`.
    pub fn after(self, by: Duration) -> BootTime {
        BootTime(self.0.saturating_add(by))
    }

    /// `self - by`, saturating at boot.
    pub fn before(self, by: Duration) -> BootTime {
        BootTime(self.0.saturating_sub(by))
    }

    /// The time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: BootTime) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// ρ: the maximum rate difference between two hosts' clocks, in thousandths (0.5 %). NTP slews by
/// at most 500 ppm, and calibration errors are about 100 ppm.
pub const DRIFT_PER_MILLE: u32 = 5;

/// Added to every wait to cover the granularity of clock readings.
pub const GRANULARITY: Duration = Duration::from_millis(5);

/// The lower bound of the cap on the time credited for one tick.
pub const MIN_CREDIT_CAP: Duration = Duration::from_millis(100);

/// After this many election timeouts with a quorum but no leader, members back off at random.
///
/// When timeouts differ after a preset change, a member with a short log can repeatedly start
/// elections that it cannot win, deposing each new leader.
pub const BACKOFF_AFTER_TIMEOUTS: u32 = 8;

/// The maximum length of one backoff period, in election timeouts.
pub const MAX_BACKOFF_TIMEOUTS: u32 = 5;

/// W(D): how long a leader waits after the last confirmed renewal before it may grant the lease to
/// another member: `D·(1+ρ)/(1−ρ) + 5 ms`, for lease length D and clock drift ρ.
pub fn wait_for(lease: Duration) -> Duration {
    lease * (1000 + DRIFT_PER_MILLE) / (1000 - DRIFT_PER_MILLE) + GRANULARITY
}

/// The lease and Raft timing of one preset. [`LeaseTimes::problems`] checks the constraints between
/// the values (`docs/internals/design.md`, section 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTimes {
    /// D: how long a confirmed renewal lasts, counted from just before it was sent.
    pub lease: Duration,
    /// R: the renewal interval.
    pub renew: Duration,
    /// Raft heartbeat interval.
    pub heartbeat: Duration,
    /// Minimum Raft election timeout.
    pub election_min: Duration,
    /// Maximum Raft election timeout.
    pub election_max: Duration,
    /// K_soft: how long before lease expiry the daemon stops answering as primary, and
    /// PostgreSQL is suspended or stopped.
    pub stop_soft: Duration,
    /// K_hard: how long before lease expiry the guard kills a PostgreSQL that is not suspended.
    pub stop_hard: Duration,
    /// S: how long before `D − K_soft` the leader suspects the holder and starts sealing standbys.
    pub suspect_early: Duration,
}

/// A named set of lease and Raft timings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::EnumString, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
#[strum(parse_err_ty = InvalidKeyword, parse_err_fn = invalid_preset)]
pub enum Preset {
    /// For a low-latency network, such as one rack: a 1.25 s lease.
    Fast,
    /// The default: a 3 s lease.
    Lan,
    /// For clusters that span sites: a 12 s lease.
    Wan,
}

impl Preset {
    /// The timing of this preset.
    pub fn times(self) -> LeaseTimes {
        let ms = Duration::from_millis;
        match self {
            Preset::Fast => LeaseTimes {
                lease: ms(1250),
                renew: ms(100),
                heartbeat: ms(30),
                election_min: ms(80),
                election_max: ms(160),
                stop_soft: ms(200),
                stop_hard: ms(100),
                suspect_early: ms(250),
            },
            Preset::Lan => LeaseTimes {
                lease: ms(3000),
                renew: ms(250),
                // 1.5 heartbeats are just over half a renewal interval, so an idle leader sends one
                // heartbeat between two renewals.
                heartbeat: ms(87),
                election_min: ms(200),
                election_max: ms(390),
                stop_soft: ms(400),
                stop_hard: ms(150),
                suspect_early: ms(400),
            },
            Preset::Wan => LeaseTimes {
                lease: ms(12000),
                renew: ms(1000),
                heartbeat: ms(200),
                election_min: ms(800),
                election_max: ms(1600),
                stop_soft: ms(1000),
                stop_hard: ms(300),
                suspect_early: ms(400),
            },
        }
    }

    /// The name used in settings.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

fn invalid_preset(text: &str) -> InvalidKeyword {
    InvalidKeyword::new("preset", text, "fast, lan or wan")
}

impl LeaseTimes {
    /// E: the maximum duration of one Raft election, excluding network delay: `2·max +
    /// 1.5·heartbeat`.
    pub fn election(&self) -> Duration {
        self.election_max * 2 + self.heartbeat * 3 / 2
    }

    /// The time without a renewal after which the leader revokes and starts sealing: `D − K_soft −
    /// S`.
    pub fn suspect_after(&self) -> Duration {
        self.lease
            .saturating_sub(self.stop_soft)
            .saturating_sub(self.suspect_early)
    }

    /// How long the guard keeps a primary suspended before it kills it. Direct clients of an isolated
    /// primary wait that long, because its kernel still answers their keepalives.
    pub fn suspension_limit(&self) -> Duration {
        Duration::from_secs((self.lease * 10 / 3).as_secs())
    }

    /// After this long without a renewal, a primary has been killed, so patience saves nothing.
    pub fn lost_after(&self) -> Duration {
        self.lease + self.suspension_limit()
    }

    /// Returns one message for each violated timing constraint.
    pub fn problems(&self) -> Vec<String> {
        let mut messages = Vec::new();
        let need = self.election() * 2 + self.renew * 3;
        let have = self.lease.saturating_sub(self.stop_soft);
        if have < need {
            messages.push(format!(
                "lease - stop_soft is {have:?} but must cover 2 elections and 3 renewals \
                 ({need:?}), or a healthy primary would stop during a Raft election"
            ));
        }
        if self.stop_hard >= self.stop_soft {
            messages.push("stop_hard must be less than stop_soft".to_owned());
        }
        if self.stop_hard < Duration::from_millis(100) {
            messages.push(
                "stop_hard must be at least 100ms, to give the guard time to kill PostgreSQL"
                    .to_owned(),
            );
        }
        if self.election_min >= self.election_max {
            messages.push("election_min must be less than election_max".to_owned());
        }
        if self.heartbeat >= self.election_min {
            messages.push("heartbeat must be less than election_min".to_owned());
        }
        if self.lease < Duration::from_secs(1) {
            messages.push("lease must be at least 1s".to_owned());
        }
        if self.renew.is_zero() || self.heartbeat.is_zero() {
            messages.push("renew and heartbeat must not be zero".to_owned());
        }
        messages
    }
}

/// The lease as seen by the member that holds it.
///
/// Only the lease thread changes it. `valid_until` applies to one epoch and one boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Holder {
    /// The epoch that `valid_until` applies to.
    pub epoch: Epoch,
    /// The lease expiry on this host's clock.
    pub valid_until: BootTime,
    /// When the latest confirmed renewal was sent.
    pub renewed_at: BootTime,
    /// PostgreSQL was stopped for lack of a renewal in this epoch, even if one has arrived since.
    #[serde(skip)]
    pub has_lapsed: bool,
}

impl Holder {
    /// Records a renewal that was sent at `sent` and confirmed with the lease length `lease`.
    ///
    /// A reply for an older epoch is ignored. A newer epoch resets the lease: remaining time is
    /// never carried over between epochs.
    pub fn confirmed(&mut self, epoch: Epoch, sent: BootTime, lease: Duration) {
        if epoch < self.epoch {
            return;
        }
        if epoch > self.epoch {
            *self = Holder {
                epoch,
                ..Holder::default()
            };
        }
        self.valid_until = self.valid_until.max(sent.after(lease));
        self.renewed_at = self.renewed_at.max(sent);
    }

    /// Drops the lease immediately, after a refusal, a revocation or a host pause that the clock
    /// missed.
    pub fn drop_lease(&mut self) {
        self.valid_until = BootTime::default();
    }

    /// Whether the lease of `epoch` was dropped, as opposed to having expired.
    pub fn is_dropped(&self, epoch: Epoch) -> bool {
        self.epoch == epoch && self.valid_until == BootTime::default()
    }

    /// Whether this member may serve as primary of `epoch`: `now < valid_until − K_soft`.
    pub fn may_serve(&self, epoch: Epoch, now: BootTime, times: &LeaseTimes) -> bool {
        epoch == self.epoch && now < self.valid_until.before(times.stop_soft)
    }

    /// Whether PostgreSQL may be promoted in `epoch`: the member may serve, and its latest renewal
    /// is at most two renewal intervals old. A grant has no expiry of its own, so this check is
    /// what stops a late promotion.
    pub fn may_promote(&self, epoch: Epoch, now: BootTime, times: &LeaseTimes) -> bool {
        self.may_serve(epoch, now, times) && now.since(self.renewed_at) <= times.renew * 2
    }
}

/// A Raft vote. It includes the node as well as the term, because two nodes can lead in the same
/// term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaderVote {
    /// Raft term.
    pub term: u64,
    /// The leader's node id.
    pub node: u64,
}

/// The lease as seen by the Raft leader: determines when it may be granted to another member.
///
/// It is updated in the same critical section that applies log entries. Elapsed time is *credited*
/// tick by tick: a forward clock jump counts for at most two ticks (or 100 ms, if that is more),
/// and a backward step counts as zero.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Granter {
    last_reading: BootTime,
    credited: Duration,
    leading: Option<LeaderVote>,
    is_ready: bool,
    may_grant_at: Duration,
    base: Duration,
    last_grant: Option<Duration>,
}

impl Granter {
    /// The state of a process that started at `now`.
    pub fn started(now: BootTime) -> Granter {
        Granter {
            last_reading: now,
            credited: Duration::ZERO,
            leading: None,
            is_ready: false,
            may_grant_at: Duration::ZERO,
            base: Duration::ZERO,
            last_grant: None,
        }
    }

    /// Credits the time elapsed up to `now`. `tick` is the maximum interval between calls.
    pub fn advance_to(&mut self, now: BootTime, tick: Duration) {
        let cap = (tick * 2).max(MIN_CREDIT_CAP);
        self.credited += now.since(self.last_reading).min(cap);
        self.last_reading = now;
    }

    /// Records that this process became leader under `vote`. `lease` is the longer of the current
    /// and the previous lease length.
    ///
    /// Must be called for every new vote, even if no loss of leadership was observed in between.
    pub fn lead(&mut self, vote: LeaderVote, lease: Duration) {
        if self.leading == Some(vote) {
            return;
        }
        self.leading = Some(vote);
        self.is_ready = false;
        self.base = self.credited;
        self.may_grant_at = self.may_grant_at.max(self.credited + wait_for(lease));
    }

    /// Records that this process is not the leader.
    pub fn follow(&mut self) {
        self.leading = None;
        self.is_ready = false;
    }

    /// Records that an entry proposed by this process under `vote` was committed and applied
    /// locally.
    ///
    /// `lease` is the longer of the current and the previous lease length as applied now. An entry
    /// that lengthens the lease may have been unapplied at the election, although an earlier leader
    /// had already confirmed renewals with it.
    pub fn ready(&mut self, vote: LeaderVote, lease: Duration) {
        if self.leading == Some(vote) && !self.is_ready {
            self.is_ready = true;
            self.may_grant_at = self.may_grant_at.max(self.base + wait_for(lease));
        }
    }

    /// Whether this process leads under `vote` and may confirm renewals and make decisions.
    pub fn is_ready(&self, vote: LeaderVote) -> bool {
        self.is_ready && self.leading == Some(vote)
    }

    /// Records a renewal confirmed with the length `lease`, which restarts the wait.
    pub fn confirm(&mut self, lease: Duration) {
        self.base = self.credited;
        self.may_grant_at = self.may_grant_at.max(self.credited + wait_for(lease));
    }

    /// Records that a grant was committed or applied locally.
    pub fn granted(&mut self) {
        self.last_grant = Some(self.credited);
    }

    /// The time since the latest of: process start, becoming leader, and the last confirmed
    /// renewal.
    pub fn base_age(&self) -> Duration {
        self.credited.saturating_sub(self.base)
    }

    /// The time since the latest grant was committed or applied locally, if any.
    pub fn grant_age(&self) -> Option<Duration> {
        self.last_grant.map(|at| self.credited.saturating_sub(at))
    }

    /// Whether every lease that may be outstanding has expired.
    pub fn lease_waited_out(&self) -> bool {
        self.credited >= self.may_grant_at
    }

    /// The time remaining until [`Granter::lease_waited_out`].
    pub fn wait_left(&self) -> Duration {
        self.may_grant_at.saturating_sub(self.credited)
    }

    /// Whether to revoke the lease: [`Granter::base_age`] exceeds [`LeaseTimes::suspect_after`],
    /// and at least four renewal intervals have passed since the latest grant.
    pub fn suspects(&self, times: &LeaseTimes) -> bool {
        self.base_age() > times.suspect_after()
            && self.grant_age().is_none_or(|age| age >= times.renew * 4)
    }

    /// Whether [`wait_for`]`(lease)` has elapsed since the stamp `since`. Used to clear the
    /// previous lease length.
    pub fn has_led_for(&self, since: Duration, lease: Duration) -> bool {
        self.credited.saturating_sub(since) >= wait_for(lease)
    }

    /// The time credited since process start, for use with [`Granter::has_led_for`].
    pub fn stamp(&self) -> Duration {
        self.credited
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_preset_satisfies_lease_timing_constraints() {
        for preset in [Preset::Fast, Preset::Lan, Preset::Wan] {
            assert_eq!(
                preset.times().problems(),
                Vec::<String>::new(),
                "{preset:?}"
            );
        }
    }

    #[test]
    fn times_that_would_fence_a_healthy_primary_are_refused() {
        let mut times = Preset::Lan.times();
        times.election_max = Duration::from_millis(600);
        assert!(times.problems()[0].contains("Raft election"));
    }

    #[test]
    fn a_renewal_counts_from_the_moment_before_it_was_sent() {
        let times = Preset::Lan.times();
        let mut holder = Holder::default();
        let sent = BootTime(Duration::from_secs(100));
        holder.confirmed(Epoch(1), sent, times.lease);
        assert_eq!(holder.valid_until, BootTime(Duration::from_secs(103)));
        holder.confirmed(Epoch(1), sent.before(Duration::from_secs(1)), times.lease);
        assert_eq!(
            holder.valid_until,
            BootTime(Duration::from_secs(103)),
            "the expiry never moves backwards"
        );
        assert!(holder.may_serve(Epoch(1), BootTime(Duration::from_millis(102_599)), &times));
        assert!(!holder.may_serve(Epoch(1), BootTime(Duration::from_millis(102_600)), &times));
        assert!(!holder.may_serve(Epoch(2), sent, &times));
    }

    #[test]
    fn a_longer_lease_applied_after_the_election_is_waited_out_too() {
        let vote = LeaderVote { term: 2, node: 1 };
        let (short, long) = (Duration::from_millis(1250), Duration::from_secs(3));
        let mut granter = Granter::started(BootTime::default());
        granter.lead(vote, short);
        for tick in 1..=100 {
            granter.advance_to(
                BootTime(Duration::from_millis(20 * tick)),
                Duration::from_millis(20),
            );
        }
        granter.ready(vote, long);
        assert!(!granter.lease_waited_out());
        assert_eq!(granter.wait_left(), wait_for(long) - Duration::from_secs(2));
    }

    #[test]
    fn a_clock_jump_earns_no_waiting_credit() {
        let mut granter = Granter::started(BootTime(Duration::from_secs(10)));
        granter.lead(LeaderVote { term: 1, node: 1 }, Duration::from_secs(3));
        granter.advance_to(
            BootTime(Duration::from_secs(3600)),
            Duration::from_millis(20),
        );
        assert!(!granter.lease_waited_out());
        granter.advance_to(BootTime(Duration::from_secs(1)), Duration::from_millis(20));
        assert_eq!(granter.stamp(), MIN_CREDIT_CAP);
    }
}
