//! The member loop's actions for replication.

mod clone;
mod copy;
mod rejoin;
