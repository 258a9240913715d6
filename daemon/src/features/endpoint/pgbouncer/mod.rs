//! How a primary has PgBouncer hold clients during a switchover or restart.
//!
//! Most poolers follow the primary by themselves, and get their instructions from the [`Coordinator`].
//! Those in `pgbouncer.addresses` have no such loop, so [`ListedPoolers`] sends them commands.

mod coordinator;
mod listed;

pub use coordinator::{Coordinator, Poller, Round};
pub use listed::ListedPoolers;
