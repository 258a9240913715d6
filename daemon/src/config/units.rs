//! Values as the config file writes them: with units as everywhere.

pub use cluster_core::model::units::{bytes, duration};
