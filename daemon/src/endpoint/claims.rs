//! Decides which virtual IP addresses this host should have, and with what priority.

use std::collections::BTreeSet;

use cluster_core::model::cluster::lease::BootTime;
use cluster_core::model::settings::endpoint::AddressKind;
use cluster_core::model::{Epoch, PostgresStatus};
use cluster_pooler::services::NO_CLAIM;

use super::is_isolated;
use crate::status::endpoint::working_others;
use crate::status::health::Health;
use crate::status::model::{LeaseView, LocalStatus};
use crate::status::topology::is_streaming;

/// VRRP has 254 priorities.
const EPOCH_PRIORITIES: u64 = 250;
/// Lowers every configured priority to the minimum, but is not yet [`NO_CLAIM`].
const LOWEST_PRIORITY: i64 = -250;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    Release,
    /// Keep the address, unless another host has taken it while this one was cut off.
    Keep,
    /// Have the address unless another host does.
    Hold,
    /// Take it even from the primary of an earlier epoch, whose daemon may hang.
    Preempt(Epoch),
}

impl Claim {
    /// What keepalived adds to this host's priority.
    pub fn priority(self) -> i64 {
        match self {
            Claim::Release => NO_CLAIM.into(),
            Claim::Keep => LOWEST_PRIORITY,
            Claim::Hold => 0,
            Claim::Preempt(epoch) => (1 + epoch.0 % EPOCH_PRIORITIES).cast_signed(),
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
                if has_lease && (is_primary || granted.fork.is_some()) {
                    self.primary_at = Some(now);
                    return Claim::Preempt(granted.epoch);
                }
            }
            Some(granted) if granted.is_activated => return Claim::Release,
            _ => {}
        }
        let keeps = facts.held.contains(&AddressKind::Primary)
            && now.since(*self.primary_at.get_or_insert(now)) <= status.times.lost_after()
            && !is_streaming(&status.own);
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
        if !may_be_standby || health.noloadbalance || facts.is_leaving || is_isolated(status, now) {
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
}

/// Every member chooses the same standby, preferably the holder. Without one, the primary serves reads.
/// The chosen member makes `claim`.
pub(super) fn read(facts: &Facts, serves_reads: bool, claim: Claim) -> Claim {
    let (status, now) = (facts.status, facts.lease.now());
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
            let others = others.filter(|it| {
                it.health
                    .addresses
                    .as_ref()
                    .is_some_and(|it| it.serves_reads)
            });
            // Of two holders, the later one stays.
            let rank = |holds, claim| match (holds, claim) {
                (true, Some(Claim::Hold)) => 0,
                (true, None) => 1,
                (true, Some(_)) => 2,
                (false, _) => 3,
            };
            let others =
                others.map(|it| (rank(it.health.holds(AddressKind::Read), None), &it.member));
            let own = serves_reads.then_some((rank(holds, Some(claim)), &status.me));
            let first = others.chain(own).min();
            first.map_or(is_primary, |(_, name)| *name == status.me)
        }
    };
    if is_chosen { claim } else { Claim::Release }
}
