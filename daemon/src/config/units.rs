//! Parsers for the sizes and durations in the configuration file.

pub use cluster_core::model::units::{bytes, duration};
