//! The addresses and poolers through which applications connect.

pub mod dsn;
pub(crate) mod findings;
pub mod lost_members;
pub mod pooler_hba;
pub mod priority;
pub mod state;
