//! Replication: synchronous quorums, special kinds of standby, and rejoining by rewind or clone.

pub mod archive_only;
mod canceled_commit;
pub mod cascade;
mod database_copies;
mod durability_disk;
pub mod durability_failover;
pub mod durability_faults;
pub mod durability_held;
mod durability_mixture;
mod durability_put_back;
pub mod durability_standbys;
mod durability_steps;
pub mod durability_strict;
mod lost_wal;
pub mod rejoin;
