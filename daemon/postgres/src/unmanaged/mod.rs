//! Inspects and controls a server that clusterd did not start, for a takeover.

pub(super) mod activity;
pub(super) mod facts;
pub(super) mod server;
pub(super) mod standby;
