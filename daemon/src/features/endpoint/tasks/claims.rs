//! Decides which virtual IP addresses this host should have, and with what priority.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_core::PostgresStatus;
use cluster_core::base::lease::BootTime;
use cluster_core::features::endpoint::priority::primary_priority;
use cluster_core::features::endpoint::state::setting::AddressKind;
use cluster_core::features::status::reads::Unfit;
use cluster_core::features::status::server_state::ServerState;
use cluster_pooler::services::NO_CLAIM;

use super::is_isolated;
use crate::features::endpoint::status::working_others;
use crate::features::status::health::Health;
use crate::fencing::lease::LeaseView;
use crate::reconcile::local_status::LocalStatus;

/// Lowers every configured priority to the minimum, but is not yet [`NO_CLAIM`].
const LOWEST_PRIORITY: i64 = -250;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    Release,
    /// Keep the address, unless another host has taken it while this one was cut off.
    Keep,
    /// Have the address unless another host does.
    Hold,
    /// Take it with this priority, even from the primary of an earlier epoch, whose daemon may hang.
    Preempt(u64),
}

impl Claim {
    /// What keepalived adds to this host's priority.
    pub fn priority(self) -> i64 {
        match self {
            Claim::Release => NO_CLAIM.into(),
            Claim::Keep => LOWEST_PRIORITY,
            Claim::Hold => 0,
            Claim::Preempt(priority) => priority.cast_signed(),
        }
    }
}

/// What the claims are derived from.
pub(super) struct Facts<'a> {
    pub status: &'a LocalStatus,
    pub lease: &'a dyn LeaseView,
    pub held: &'a BTreeSet<AddressKind>,
    pub is_leaving: bool,
}

/// When this host was last fit for each address. A holder keeps it through a blip.
#[derive(Default)]
pub(super) struct Claims {
    primary_at: Option<BootTime>,
    replicating_at: Option<BootTime>,
    /// The addresses that an earlier holder may still have.
    contested: BTreeSet<AddressKind>,
    /// Since when this host and another both have the read address.
    rival_since: Option<BootTime>,
}

impl Claims {
    /// The claim to an address that any fit host may have. When two holders meet, the later one must
    /// win, because the clients have moved to it. It therefore outranks a host that returns, until every
    /// other host is known not to have the address.
    pub fn shared(&mut self, kind: AddressKind, facts: &Facts) -> Claim {
        let (status, now) = (facts.status, facts.lease.now());
        let working = Vec::from_iter(working_others(status, now).into_iter().flatten());
        let is_only_holder = status.state.databases().all(|(name, _)| {
            *name == status.me
                || working
                    .iter()
                    .any(|it| it.member == *name && !it.health.holds(kind))
        });
        if !facts.held.contains(&kind) {
            self.contested.insert(kind);
        } else if is_only_holder {
            self.contested.remove(&kind);
        }
        match self.contested.contains(&kind) {
            true => Claim::Hold,
            false => Claim::Keep,
        }
    }

    /// A former primary keeps the address until its successor takes it. Its sessions then survive a
    /// suspension, and after a stop its clients are refused at once instead of waiting.
    pub fn primary(&mut self, facts: &Facts) -> Claim {
        let (status, now) = (facts.status, facts.lease.now());
        let is_primary = matches!(status.own.postgres, PostgresStatus::Primary(_));
        if facts.is_leaving && !is_primary || status.state.settings.standby_cluster.is_some() {
            return Claim::Release;
        }
        match status.state.granted() {
            Some(granted) if granted.holder == status.me => {
                let has_lease = facts
                    .lease
                    .holder()
                    .may_serve(granted.epoch, now, &status.times);
                // keepalived takes 0.2 s, about as long as the promotion, which holds new clients.
                let has_begun = status.own.used >= granted.epoch;
                if has_lease && (is_primary || has_begun) {
                    self.primary_at = Some(now);
                    let priority =
                        primary_priority(&status.state, &status.reports, &status.me, granted.epoch);
                    return Claim::Preempt(priority);
                }
            }
            Some(granted) if granted.is_activated => return Claim::Release,
            _ => {}
        }
        let keeps = facts.held.contains(&AddressKind::Primary)
            && now.since(*self.primary_at.get_or_insert(now)) <= status.times.lost_after()
            && ServerState::of_replication(&status.own) != Some(ServerState::Streaming);
        if keeps { Claim::Hold } else { Claim::Release }
    }

    /// Whether this is a standby that replicates, or did so for as long as there was a primary.
    pub fn serves_reads(&mut self, facts: &Facts) -> bool {
        let (status, now) = (facts.status, facts.lease.now());
        let health = Health::of(status, facts.lease);
        let may_be_standby = matches!(
            status.own.postgres,
            PostgresStatus::Standby(_)
                | PostgresStatus::Unresponsive { .. }
                | PostgresStatus::Unknown { .. }
        );
        // A standby that is only late keeps the address for a while.
        let is_unfit = !matches!(health.read_obstacle, None | Some(Unfit::NoStandby));
        if !may_be_standby || is_unfit || facts.is_leaving {
            self.replicating_at = None;
            return false;
        }
        if facts.held.contains(&AddressKind::Read) {
            self.replicating_at.get_or_insert(now);
        }
        let was_fit = self
            .replicating_at
            .is_some_and(|at| now.since(at) <= status.times.lost_after());
        let is_fit = health.is_running_replica
            && (health.replication_state.is_some() || was_fit && !status.has_open_primary(now));
        if is_fit {
            self.replicating_at = Some(now);
        }
        is_fit || was_fit
    }

    /// Every member chooses the same standby, preferably the holder. Without one, the primary serves reads.
    pub fn read(&mut self, facts: &Facts, serves_reads: bool) -> Claim {
        let (status, now) = (facts.status, facts.lease.now());
        let claim = self.shared(AddressKind::Read, facts);
        let holds = facts.held.contains(&AddressKind::Read);
        let is_primary = status
            .state
            .granted()
            .is_some_and(|it| it.holder == status.me && (it.is_activated || holds))
            && !facts.is_leaving
            && !is_isolated(status, now);
        let is_chosen = match working_others(status, now) {
            None => holds && (serves_reads || is_primary),
            Some(others) => {
                let others = others.filter_map(|it| {
                    let is_fit = it.health.endpoint.addresses.as_ref()?.serves_reads;
                    is_fit.then(|| (Rank::of(it.health.holds(AddressKind::Read)), &it.member))
                });
                let other = others.min();
                let has_rival = other.is_some_and(|(rank, _)| rank == Rank::Holder);
                let rank = self.own_rank(holds, has_rival, claim, now, status.times.lease);
                let own = serves_reads.then_some((rank, &status.me));
                let first = other.into_iter().chain(own).min();
                first.map_or(is_primary, |(_, name)| *name == status.me)
            }
        };
        if is_chosen { claim } else { Claim::Release }
    }

    /// Of two holders of the read address, the later one stays. Each may take itself for the later one, and VRRP
    /// may be blocked, so after `limit` the name decides.
    fn own_rank(
        &mut self,
        holds: bool,
        has_rival: bool,
        claim: Claim,
        now: BootTime,
        limit: Duration,
    ) -> Rank {
        self.rival_since = (holds && has_rival).then(|| self.rival_since.unwrap_or(now));
        let is_undecided = self.rival_since.is_some_and(|at| now.since(at) > limit);
        match (holds, claim) {
            (false, _) => Rank::Other,
            (true, Claim::Hold) if is_undecided => Rank::Holder,
            (true, Claim::Hold) => Rank::LaterHolder,
            (true, _) => Rank::EarlierHolder,
        }
    }
}

/// The order of preference for the read address. A member knows only of itself whether it is the later holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    LaterHolder,
    Holder,
    EarlierHolder,
    Other,
}

impl Rank {
    fn of(holds: bool) -> Rank {
        if holds { Rank::Holder } else { Rank::Other }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_later_holders_of_the_read_address_do_not_both_keep_it() {
        let mut claims = Claims::default();
        let mut rank = |has_rival, claim, second| {
            let now = BootTime(Duration::from_secs(second));
            claims.own_rank(true, has_rival, claim, now, Duration::from_secs(3))
        };
        assert_eq!(rank(false, Claim::Hold, 0), Rank::LaterHolder);
        assert_eq!(rank(true, Claim::Hold, 60), Rank::LaterHolder);
        assert_eq!(rank(true, Claim::Hold, 63), Rank::LaterHolder);
        assert_eq!(rank(true, Claim::Hold, 64), Rank::of(true));
        assert_eq!(rank(true, Claim::Keep, 65), Rank::EarlierHolder);
        // The next meeting starts afresh.
        assert_eq!(rank(false, Claim::Hold, 66), Rank::LaterHolder);
        assert_eq!(rank(true, Claim::Hold, 120), Rank::LaterHolder);
    }
}
