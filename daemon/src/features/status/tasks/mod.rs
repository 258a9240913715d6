//! Background tasks for the status.

mod layout;
pub mod links;
pub mod readiness;
mod sql_access;
