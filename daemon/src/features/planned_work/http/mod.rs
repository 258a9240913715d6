//! The HTTP handlers for planned work.

pub(crate) mod schedule;
pub mod writes;
