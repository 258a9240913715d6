//! Background tasks for sites.

mod last_commit;
mod poll;
pub(crate) mod remote;
