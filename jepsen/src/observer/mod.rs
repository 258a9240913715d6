//! Observes the cluster from outside during the rounds, for the checkers of availability, harm and the verdict.

mod copies;
mod incident;
mod probes;
mod quorums;
mod writes;

pub use copies::Copies;
pub use incident::Incidents;
pub use probes::Probes;
pub use quorums::Quorums;
pub use writes::WriteWatch;
