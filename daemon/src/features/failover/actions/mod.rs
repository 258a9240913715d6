//! The member loop's actions for failovers.

mod archived_wal;
mod promote;
mod seal;
