//! Point-in-time recovery, of the whole cluster or beside it.

pub(crate) mod apply;
pub mod configuration;
pub mod leader;
pub mod member;
pub mod operations;
pub mod queries;
pub mod state;
