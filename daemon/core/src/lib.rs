//! Matriarch's cluster logic, without I/O.
//!
//! The crate has three layers: [`model`] defines the replicated state and the observations,
//! [`change`] applies commands to that state, and [`decide`] chooses the next action. Nothing here
//! reads a clock, a file, a socket, a random source or the environment, so the same input always
//! gives the same output, byte for byte. The crate has no dependency that performs I/O.

pub mod change;
pub mod decide;
pub mod model;

#[cfg(test)]
#[path = "../../../tests/fuzz/mutation.rs"]
mod mutation;
