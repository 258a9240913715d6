//! Access control, TLS, credentials and the audit log.

pub mod audit;
mod audit_repository;
pub mod certificates;
mod credentials;
pub mod grpc;
mod member_authentication;
pub(crate) mod metrics;
pub mod ops;
mod passwords;
