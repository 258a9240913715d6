//! Background tasks for the status.

mod layout;
pub mod links;
mod logins;
pub mod readiness;
mod sql_access;
