//! Random faults of members, sites and the link. Each ends by itself.

use super::world::{SECOND, World};

/// Faults are this much more frequent while a site changes its role.
const BIAS: u64 = 4;

impl World {
    pub fn inject_faults(&mut self) {
        let is_changing = self.sites.iter().any(|site| {
            site.state.site.is_changing_role() || site.state.site.confirmation().is_some()
        });
        if !self
            .random
            .chance(self.fault_rate * if is_changing { BIAS } else { 1 })
        {
            return;
        }
        let own = self.random.index(2);
        let longest = if self.random.chance(300) { 25 } else { 6 };
        let mut until = self.now + self.random.between(1, longest) * SECOND;
        let fault = match self.random.below(12) {
            0..=3 => {
                let index = self.random.index(self.sites[own].members.len());
                self.sites[own].members[index].crash(until);
                "a member crashes"
            }
            4 => {
                until += self.random.below(60) * SECOND;
                for member in &mut self.sites[own].members {
                    member.crash(until);
                }
                "the site is lost"
            }
            5 | 6 => {
                let gap = self.random.below(3) * SECOND;
                self.change_leader(own, gap);
                "the leader changes"
            }
            7 | 8 => {
                self.sites[own].stalled_until = until;
                "replication stalls"
            }
            9 => {
                self.sites[own].cut_until = until;
                "the link to this site is cut"
            }
            _ => {
                until += self.random.below(20) * SECOND;
                self.sites
                    .iter_mut()
                    .for_each(|site| site.cut_until = until);
                "the link is cut"
            }
        };
        self.note(own, || format!("{fault} until {until}"));
    }
}
