//! Failover: the detection of a lost primary, sealing, the choice of a successor and its promotion.

pub mod actions;
pub mod flush_marks;
pub mod forecast;
pub(crate) mod outage;
mod renewals;
pub(crate) mod start_delay;
pub mod tasks;
mod wal_copy;
