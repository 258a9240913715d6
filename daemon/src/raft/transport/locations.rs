//! Where this process dials each node, if not at its address in the Raft membership, and what it
//! has heard about other addresses. [`super::locator`] maintains it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_core::base::address::Address;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::raft::membership::ListedMember;
use crate::raft::types::PeerNode;
use crate::sys::hardware;

/// More hints than the nodes of any group have about each other.
const MAX_HINTS: usize = 256;
/// After a move, a WAL receiver needs 5 s to give up its connection, and its upstream 2 s to admit it.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// The addresses known to this process.
pub struct Locations {
    /// The members in the config file.
    listed: Vec<ListedMember>,
    own_address: String,
    /// Whether this process may run on another host than the one that the group knows.
    may_be_copy: bool,
    /// When this process started, if that was with a new address.
    moved_at: Option<Instant>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    found: BTreeMap<u64, String>,
    /// By the node that it is about, and the node that gave it.
    hints: BTreeMap<(u64, u64), String>,
    /// Nodes with a hint that has not been tried.
    hinted: BTreeSet<u64>,
    /// Nodes that have found no other process with this one's node id.
    cleared_by: BTreeSet<u64>,
    /// Whether another node has dialed this member and reached this process.
    is_reached: bool,
    problems: Vec<String>,
}

impl Locations {
    /// `own_address` is this member's entry in `listed`, and `stored` its node in the membership.
    pub fn new(
        listed: Vec<ListedMember>,
        own_address: String,
        stored: Option<&PeerNode>,
    ) -> Locations {
        let has_moved = stored.is_some_and(|stored| stored.address != own_address);
        // A name, or an address behind NAT, may lead to another host.
        let ip = own_address.parse::<Address>().ok().and_then(|it| it.ip());
        let is_here = ip.is_some_and(hardware::has_address);
        Locations {
            listed,
            may_be_copy: has_moved || stored.is_some() && !is_here,
            moved_at: has_moved.then(Instant::now),
            own_address,
            known: Mutex::default(),
        }
    }

    /// Whether this process has a new address, to which connections may still be changing.
    pub fn has_just_moved(&self) -> bool {
        self.moved_at.is_some_and(|at| at.elapsed() < SETTLING_TIME)
    }

    /// Whether this process has a new address, at which no other node has called it.
    pub fn is_unfound(&self) -> bool {
        self.moved_at.is_some() && !self.known.lock().is_reached
    }

    /// This member's address in its config file.
    pub fn own_address(&self) -> &str {
        &self.own_address
    }

    /// The address of member `name` in the config file.
    pub fn listed(&self, name: &str) -> Option<&str> {
        let listed = self.listed.iter().find(|it| it.name.as_str() == name);
        listed.map(|it| it.address.as_str())
    }

    /// The address at which to dial node `id`.
    pub fn address(&self, id: u64, node: &PeerNode) -> String {
        self.known
            .lock()
            .found
            .get(&id)
            .unwrap_or(&node.address)
            .clone()
    }

    /// Records that node `id` has answered at `address`.
    pub fn set_found(&self, id: u64, address: &str) {
        self.known.lock().found.insert(id, address.to_owned());
    }

    /// Records where node `source` believes node `id` to be.
    pub fn add_hint(&self, id: u64, source: u64, address: &str) {
        let mut known = self.known.lock();
        if known.hints.len() >= MAX_HINTS {
            known.hints.clear();
        }
        let before = known.hints.insert((id, source), address.to_owned());
        let is_dialed = known.found.get(&id).is_some_and(|found| found == address);
        if before.as_deref() != Some(address) && !is_dialed {
            known.hinted.insert(id);
        }
    }

    /// The addresses that other nodes have given for node `id`.
    pub fn hints(&self, id: u64) -> Vec<String> {
        let known = self.known.lock();
        let hints = known.hints.range((id, 0)..=(id, u64::MAX));
        hints.map(|(_, address)| address.clone()).collect()
    }

    /// Whether a hint about node `id` has arrived since the last call.
    pub fn take_hinted(&self, id: u64) -> bool {
        self.known.lock().hinted.remove(&id)
    }

    /// Records that another node has dialed this member and reached this process.
    pub fn set_reached(&self) {
        self.known.lock().is_reached = true;
    }

    /// Records that node `id` reaches no other process with this one's node id. That also holds for
    /// a copy whose original is off, so it clears a possible copy only once the member's address is
    /// known to lead to it. A node that does not know the member yet cannot dial it.
    pub fn set_unopposed(&self, id: u64, knows_member: bool) {
        let mut known = self.known.lock();
        if !self.may_be_copy || known.is_reached || !knows_member {
            known.cleared_by.insert(id);
        }
    }

    /// Whether [`Locations::set_unopposed`] has cleared this process for node `id`.
    pub fn is_cleared_by(&self, id: u64) -> bool {
        self.known.lock().cleared_by.contains(&id)
    }

    /// Whether this process may act as its member towards node `id`. One message of a copy would
    /// make the original's store look rolled back.
    pub fn may_call(&self, id: u64) -> bool {
        !self.may_be_copy || self.is_cleared_by(id)
    }

    /// The outdated addresses that are still in use.
    pub fn problems(&self) -> Vec<String> {
        self.known.lock().problems.clone()
    }

    /// Replaces [`Locations::problems`].
    pub fn set_problems(&self, problems: Vec<String>) {
        self.known.lock().problems = problems;
    }
}
