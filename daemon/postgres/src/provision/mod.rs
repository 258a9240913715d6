//! Creates or replaces a member's data: initdb, bootstrap, clone and rewind.

pub(crate) mod basebackup;
pub(crate) mod bootstrap;
pub(crate) mod clone_in_place;
pub(crate) mod initdb;
pub(crate) mod rebuild;
pub(crate) mod rewind;
pub(crate) mod rewind_plan;
pub(crate) mod rewind_state;
mod source;
