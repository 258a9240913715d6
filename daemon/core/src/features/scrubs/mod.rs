//! Scrubs, which find and repair corrupt data.

pub(crate) mod apply;
pub mod health;
pub mod leader;
pub mod page;
pub mod state;
