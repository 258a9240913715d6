//! Replication: synchronous quorums, special kinds of standby, and rejoining by rewind or clone.

mod archive_only;
mod canceled_commit;
mod cascade;
mod database_copies;
mod durability_disk;
mod durability_failover;
mod durability_faults;
mod durability_held;
mod durability_mixture;
mod durability_put_back;
mod durability_standbys;
mod durability_steps;
mod durability_strict;
mod lost_wal;
mod rejoin;
