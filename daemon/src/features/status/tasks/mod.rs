//! Background tasks for the status.

mod database_logins;
mod layout;
pub mod links;
mod logins;
pub mod readiness;
mod sql_access;
