//! Applies the commands for membership.

pub(crate) mod bootstrap;
pub(crate) mod dissolve;
pub(crate) mod members;
