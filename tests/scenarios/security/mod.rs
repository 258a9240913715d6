//! TLS, credentials, the audit log, limits, privileges and alert delivery.

mod alerts;
mod audit;
mod builtin_tls;
mod limits;
mod listeners;
mod members;
mod operator;
mod privileges;
mod roles;
