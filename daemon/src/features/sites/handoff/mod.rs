//! The handoff of the database to this site after a disaster.
//!
//! The steps are part of the replicated state. Operators start them through `steps`; the leader ends
//! most of them, and `runner` on the primary ends the rest.

pub(crate) mod report;
pub(crate) mod runner;
pub(crate) mod status;
pub(crate) mod steps;
