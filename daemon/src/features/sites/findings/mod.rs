//! Findings about sites.

pub(crate) mod promotion;
pub(crate) mod sites;
