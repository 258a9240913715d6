//! Client sessions and the classification of their results.

mod outcome;
mod session;

pub use outcome::{Observed, Outcome, Stage, outcome};
pub use session::{Servers, Session, array};
