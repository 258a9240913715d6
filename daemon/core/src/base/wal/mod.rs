//! WAL positions, timelines and the timeline ledger.

pub mod end;
pub mod ledger;
#[cfg(test)]
mod ledger_tests;
pub mod lsn;
pub mod tail;
pub mod timeline;
