//! Reads what earlier releases stored in a form that is no longer written.

pub(crate) mod access_rules;
pub(crate) mod schedules;
pub mod stored_text;
