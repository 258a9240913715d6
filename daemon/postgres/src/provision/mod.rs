//! Creates or replaces a member's data: initdb, bootstrap, clone and rewind.

pub(super) mod basebackup;
pub(super) mod bootstrap;
pub(super) mod clone_in_place;
pub(super) mod initdb;
pub(super) mod rebuild;
pub(super) mod rewind;
pub(super) mod rewind_plan;
pub(super) mod rewind_state;
mod source;
