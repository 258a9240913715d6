//! TLS, credentials, the audit log, limits, privileges and alert delivery.

pub mod audit;
mod builtin_tls;
mod limits;
mod listeners;
mod members;
mod operator;
mod privileges;
pub mod roles;
mod secrets;
