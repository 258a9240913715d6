//! Standby clusters and paired sites: switchover, promotion and handoff.

mod actions;
pub(crate) mod diverged;
pub mod grpc;
pub mod handoff;
pub mod http;
pub mod link;
pub(crate) mod metrics;
pub mod other_site;
pub mod pairing;
pub(crate) mod protection;
pub(crate) mod roles;
pub mod status;
pub mod tasks;
