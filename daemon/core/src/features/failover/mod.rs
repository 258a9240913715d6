//! Failover: the detection of a lost primary, sealing, the choice of a successor and its promotion.

pub(crate) mod apply;
pub mod callers;
pub mod candidates;
pub mod commands;
pub mod continuation;
pub mod eligibility;
pub mod fault_tolerance;
pub mod flush_marks;
pub mod forecast;
pub mod leader;
pub mod limitations;
pub mod member;
pub(crate) mod rank;
pub mod seals;
pub mod state;
pub(crate) mod successor;
