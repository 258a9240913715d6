//! Replication: synchronous quorums, special kinds of standby, and rejoining by rewind or clone.

mod bypass;
mod cascade;
pub mod clone;
mod configured_upstream;
mod quorum_setter;
mod rewound;
mod standby_shutdown;
mod sync_status;
mod wal_gap;
