//! The addresses and poolers through which applications connect.

mod drivers;
pub mod pooler;
pub mod proxy;
