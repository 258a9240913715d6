//! Standby clusters and paired sites: switchover, promotion and handoff.

mod actions;
pub(crate) mod diverged;
pub mod findings;
pub mod grpc;
pub mod handoff;
pub mod http;
pub mod link;
pub(crate) mod metrics;
pub mod other_site;
mod pair_status;
pub mod pairing;
pub(crate) mod protection;
pub(crate) mod roles;
pub mod status;
pub mod tasks;
