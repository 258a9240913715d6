//! Third-party services that run next to the cluster: HAProxy, keepalived, Patroni and an object store.

pub mod haproxy;
pub mod keepalived;
pub mod object_store;
pub mod patroni;
pub(crate) mod transfer_gate;
