//! Decides when the primary ends the sessions that come from another member's host.
//!
//! The transactions of a frozen or cut-off pooler keep their locks. TCP notices a cut late, and a
//! frozen host never, because its kernel still answers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::base::MemberName;
use crate::base::lease::{BootTime, LeaseTimes};

/// The interval between two observations.
pub const INTERVAL: Duration = Duration::from_secs(1);

/// For how long the primary has seen no sign of life from each member's host.
#[derive(Debug, Default)]
pub struct Silences {
    members: BTreeMap<MemberName, Duration>,
    observed_at: Option<BootTime>,
}

impl Silences {
    /// Records which hosts are `silent` now, and returns those that are lost. One that stays silent is
    /// returned again after the same time. A member that is not a primary with a lease accuses nobody.
    ///
    /// The limit is the time after which a member that is cut off stops its own pooler, so no session
    /// ends here that would have survived the outage.
    pub fn observe(
        &mut self,
        silent: Vec<MemberName>,
        now: BootTime,
        times: &LeaseTimes,
    ) -> Vec<MemberName> {
        // In a longer gap this process did not run, which is no evidence against another.
        let gap = self.observed_at.replace(now).map(|at| now.since(at));
        let gap = gap.unwrap_or_default().min(INTERVAL * 2);
        let before = std::mem::take(&mut self.members);
        let mut lost = Vec::new();
        for name in silent {
            let silence = before.get(&name).copied().unwrap_or_default() + gap;
            if silence > times.lost_after() {
                lost.push(name);
            } else {
                self.members.insert(name, silence);
            }
        }
        lost
    }
}

/// The addresses whose sessions can only come from the `lost` members. Members can share a host.
pub fn lost_addresses(all: &[(&MemberName, IpAddr)], lost: &[MemberName]) -> BTreeSet<IpAddr> {
    let is_lost = |ip: &IpAddr| {
        let mut owners = all.iter().filter(|(_, other)| other == ip);
        !ip.is_loopback() && owners.all(|(name, _)| lost.contains(name))
    };
    all.iter().map(|(_, ip)| *ip).filter(is_lost).collect()
}
