//! Observes the cluster from outside during the rounds, for the availability and no-harm checkers.

mod copies;
mod incident;
mod quorums;
mod writes;

pub use copies::Copies;
pub use incident::Incidents;
pub use quorums::Quorums;
pub use writes::WriteWatch;
