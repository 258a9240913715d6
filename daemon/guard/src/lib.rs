//! The guard: the postmaster's parent process, which kills PostgreSQL before its lease expires.
//!
//! The binary is a single-threaded process with one poll loop. The daemon uses part of this
//! library: the messages (`protocol`), the lease clock (`clock`), the PostgreSQL account
//! (`privileges`), root's path resolution (`links`), log priorities (`journal`) and the only module
//! with `unsafe` code (`sys`). The other modules are public only for the binary and its tests.
//!
//! Between the deadline and the kill, the guard must not open a file on disk, write a log line or
//! allocate more than a list of pids.

pub mod arguments;
pub mod cgroup;
pub mod clock;
pub mod connection;
pub mod guard;
pub mod journal;
pub mod kill;
pub mod links;
pub mod listeners;
pub mod locks;
pub mod log;
pub mod mutants;
pub mod priority;
pub mod privileges;
pub mod process_scan;
pub mod process_set;
pub mod processes;
pub mod protocol;
pub mod requests;
pub mod server;
pub mod startup;
pub mod sys;
pub mod tools;
pub mod unmanaged;
pub mod waiting_room;
pub mod watchdog;

#[cfg(test)]
#[path = "../../../tests/fuzz/mutation.rs"]
mod mutation;
