//! Replication of the cluster state with Raft. Only this module depends on openraft.
//!
//! [`ClusterStore`] is the interface for the rest of the daemon, and [`Inbox`] receives messages
//! from other members.
//!
//! An openraft leader never steps down by itself, forgets its leader lease on restart, and resumes
//! leadership in the same term. No authority is therefore derived from the role that openraft
//! reports.

mod addresses;
mod async_runtime;
mod channels;
pub mod failure;
pub mod leadership;
pub mod membership;
pub mod results;
mod size;
pub mod start;
pub mod storage;
pub mod store;
pub mod transport;
pub mod types;

use cluster_core::base::lease::BootTime;

pub use addresses::AddressChange;
pub use failure::{Failure, OnFailure};
pub use membership::{DataDir, GroupError, GroupStatus, Joiner, ListedMember};
pub use results::{LeaseRenewal, MembershipError, ProposeError, RenewRefused, Role, Written};
pub use start::{RaftOptions, StartError, start};
pub use storage::open::StoreError;
pub use storage::reserve::Reserve;
pub use storage::state_machine::AppliedState;
pub use store::ClusterStore;
pub use transport::inbox::Inbox;
pub use transport::network::LinkFaults;
pub use types::{Identity, PeerNode};

/// The current time on `CLOCK_BOOTTIME`.
fn boottime() -> BootTime {
    BootTime(clusterd_guard::clock::boottime())
}

/// The kernel's boot id; empty if it is unavailable.
fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .map(|text| text.trim().to_owned())
        .unwrap_or_default()
}
