//! Reads what earlier releases stored in a form that is no longer written.

pub(crate) mod blocks;
pub(crate) mod combine;
pub(crate) mod verifications;
