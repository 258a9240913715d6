//! Replication of the cluster state with Raft. Only this module depends on openraft.
//!
//! [`ClusterStore`] is the interface for the rest of the daemon, and [`Inbox`] receives messages
//! from other members.
//!
//! An openraft leader never steps down by itself, forgets its leader lease on restart, and resumes
//! leadership in the same term. No authority is therefore derived from the role that openraft
//! reports.

pub mod answers;
mod beat;
mod clock;
pub mod codec;
mod durable;
pub mod failure;
mod forming;
pub mod group;
pub mod handshake;
pub mod inbox;
pub mod log_store;
pub mod machine;
pub mod mark;
pub mod network;
mod pulse;
mod reach;
pub mod records;
mod reserve;
mod round;
pub mod silence;
pub mod start;
pub mod store;
pub mod store_open;
pub mod stream;
pub mod types;

use cluster_core::model::lease::BootTime;

pub use answers::{MembershipError, ProposeError, LeaseRenewal, RenewRefused, Role, Written};
pub use failure::{Failure, OnFailure};
pub use group::{DataDir, GroupError, GroupStatus, Joiner, ListedMember};
pub use handshake::ClusterSecret;
pub use inbox::Inbox;
pub use machine::AppliedState;
pub use network::LinkFaults;
pub use reserve::Reserve;
pub use start::{RaftOptions, StartError, start, start_with_timers};
pub use store::ClusterStore;
pub use store_open::StoreError;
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
