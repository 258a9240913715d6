//! Applies the commands for planned work.

pub(crate) mod maintenance;
pub(crate) mod requests;
pub(crate) mod schedule;
pub(crate) mod shutdown;
