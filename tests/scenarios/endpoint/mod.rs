//! The addresses and poolers through which applications connect.

mod drivers;
pub mod lost_members;
pub mod pooler;
pub mod proxy;
