//! Inspects and controls a server that clusterd did not start, for a takeover.

pub(crate) mod activity;
pub(crate) mod facts;
pub(crate) mod server;
pub(crate) mod standby;
