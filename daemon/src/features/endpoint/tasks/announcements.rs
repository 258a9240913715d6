//! Decides when this host repeats the announcement of its virtual IP addresses.
//!
//! A former holder that is cut off keeps an address for a while, and may still answer ARP requests.
//! Its successor therefore announces the address again once that time has passed. keepalived's timers
//! cannot do this, because they would also run on the former holder and draw the clients back to it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_core::base::lease::{BootTime, LeaseTimes};
use cluster_core::features::endpoint::state::setting::AddressKind;

/// For neighbors that have missed every earlier announcement.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// When each address is announced next.
#[derive(Default)]
pub(super) struct Announcements(BTreeMap<AddressKind, BootTime>);

impl Announcements {
    /// The addresses to announce now. A host that was out of contact waits like a new holder, because it
    /// may have a successor.
    pub fn due(
        &mut self,
        held: &BTreeSet<AddressKind>,
        is_in_contact: bool,
        times: &LeaseTimes,
        now: BootTime,
    ) -> Vec<AddressKind> {
        self.0
            .retain(|kind, _| is_in_contact && held.contains(kind));
        let first = BootTime(now.0 + times.lost_after() + times.lease);
        let mut due = Vec::new();
        for &kind in held {
            let next = self.0.entry(kind).or_insert(first);
            if *next <= now {
                *next = BootTime(now.0 + REFRESH_INTERVAL);
                due.push(kind);
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use cluster_core::ClusterState;

    use super::*;

    /// The seconds at which the address is announced, if this host has it from the start.
    fn announced(is_in_contact: fn(u64) -> bool) -> Vec<u64> {
        let times = ClusterState::default().settings.times();
        let (held, mut all) = (
            BTreeSet::from([AddressKind::Primary]),
            Announcements::default(),
        );
        let is_due = |second: &u64| {
            let now = BootTime(Duration::from_secs(*second));
            !all.due(&held, is_in_contact(*second), &times, now)
                .is_empty()
        };
        (0..400).filter(is_due).collect()
    }

    #[test]
    fn only_a_holder_that_stays_in_contact_announces_its_address() {
        assert_eq!(announced(|_| true), [16, 316]);
        assert_eq!(announced(|second| second < 10), [0; 0]);
        assert_eq!(
            announced(|second| !(310..=320).contains(&second)),
            [16, 336]
        );
    }
}
