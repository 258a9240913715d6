//! Background tasks for settings.

mod access;
pub mod parameters;
