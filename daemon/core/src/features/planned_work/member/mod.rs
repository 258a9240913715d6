//! A member's decisions about planned work.

pub mod pause;
pub(crate) mod requests;
pub mod restart;
pub(crate) mod shutdown;
