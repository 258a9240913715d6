//! Random faults of members, sites and the link. Each ends by itself.

use cluster_core::RequestKind;

use super::deployment::{Deployment, Profile};
use super::outcomes::Outcome;
use crate::faults::{Fault, FaultKind};
use crate::world::network::{MS, Micros, SECOND};

/// Faults are this much more frequent while a site changes its role.
const BIAS: u64 = 4;

impl Deployment {
    pub fn inject_faults(&mut self) {
        let mut sites = self.sites.iter();
        let is_changing =
            self.is_changing_role() || sites.any(|site| site.state().site.confirmation().is_some());
        let bias = if is_changing { BIAS } else { 1 };
        if !self.random.chance(self.fault_rate * bias) {
            return;
        }
        let own = self.random.index(self.sites.len());
        let longest = [4, 4, 20][self.random.index(3)];
        let lasts = self.random.between(300 * MS, longest * SECOND);
        let until = self.now + lasts;
        let is_paired = self.sites.len() == 2;
        let fault = match self.random.below(if is_paired { 16 } else { 8 }) {
            0..=7 => return self.disturb_member(own, lasts),
            8 | 9 => {
                let longer = self.random.below(30 * SECOND);
                self.lose_site(own, Some(lasts + longer));
                "the site is lost"
            }
            10 => return self.replace_member(own),
            11 | 12 => {
                self.sites[own].inbound.stalled_until = until;
                "replication stalls"
            }
            13 => {
                self.sites[own].inbound.cut_until = until;
                "the link to this site is cut"
            }
            _ => {
                let until = until + self.random.below(15 * SECOND);
                for site in &mut self.sites {
                    site.inbound.cut_until = until;
                }
                "the link is cut"
            }
        };
        self.note(own, || format!("{fault} for at least {} ms", lasts / MS));
    }

    pub fn lose_site(&mut self, own: usize, lasts: Option<Micros>) {
        let world = &mut self.sites[own].world;
        for node in 0..world.nodes.len() {
            let kind = FaultKind::HostLost(node);
            world.inject_fault(&Fault { kind, lasts });
        }
    }

    pub fn disturb_member(&mut self, own: usize, lasts: Micros) {
        let world = &mut self.sites[own].world;
        let any = self.random.index(world.nodes.len());
        let targets = [world.holder, world.ready_leader(), None];
        let node = targets[self.random.index(3)].unwrap_or(any);
        let kind = match self.random.below(14) {
            0..=3 => FaultKind::HostLost(node),
            4 | 5 => FaultKind::DaemonKilled(node),
            6 | 7 => FaultKind::PostgresKilled(node),
            8 => FaultKind::HostFrozen(node),
            9 => FaultKind::DiesAfterSteps(node, self.random.below(6) as u32),
            10 | 11 => FaultKind::CutOff(node),
            12 => FaultKind::LinkCut(node, any),
            _ => FaultKind::Asked(RequestKind::Switchover { to: None }),
        };
        world.trace_world(|| format!("{kind:?} for {} ms", lasts / MS));
        let lasts = Some(lasts);
        world.inject_fault(&Fault { kind, lasts });
    }

    /// A host returns with empty disks, and the operator replaces the member. A site cannot recover
    /// alone from the loss of the only copy of WAL that it has been promised, so an active site
    /// must be healthy, and so must both if operators force nothing.
    fn replace_member(&mut self, own: usize) {
        let is_settled = self.unsettled().is_empty();
        let site = &mut self.sites[own];
        let may_lose_data = match self.profile {
            Profile::Planned | Profile::PairedRecovery | Profile::Recovery => is_settled,
            Profile::Forced => site.is_passive() || site.problems().is_empty(),
        };
        let (state, world) = (site.state().clone(), &mut site.world);
        let databases = site.setup.databases;
        let node = self.random.index(databases);
        let is_whole = state.members.len() == world.nodes.len()
            && state.members.values().all(|one| one.joining.is_none())
            && world.nodes.iter().all(|host| !host.raft.is_wiped)
            && (0..databases).all(|other| world.intact_data(other).is_some());
        if may_lose_data && is_whole && databases > 2 && world.open_primary() != Some(node) {
            let lost = world.intact_data(node).map(|data| (self.now, data.clone()));
            self.checks.lost_disks[own].extend(lost);
            let (kind, lasts) = (FaultKind::Wiped(node), None);
            world.inject_fault(&Fault { kind, lasts });
            self.checks.reach(Outcome::MemberReplaced);
        }
    }

    pub fn end_faults(&mut self) {
        for site in &mut self.sites {
            (site.inbound.cut_until, site.inbound.stalled_until) = (0, 0);
            site.world.end_faults();
        }
    }
}
