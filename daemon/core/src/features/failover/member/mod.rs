//! A member's decisions about failovers.

pub mod archived_wal;
pub mod fencing;
pub(crate) mod holder;
pub mod logins;
pub mod quarantine;
pub mod seal;
pub(crate) mod stall;
pub mod storage;
pub(crate) mod volumes;
