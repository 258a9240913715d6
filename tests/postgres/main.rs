//! Tests `cluster-postgres` against real servers under the real guard, for each major version.
//!
//! The versions come from `MATRIARCH_PG_BINS` (colon-separated `bin` directories). The default is the
//! distribution's version. When run as root, servers run as user `postgres`.

mod access;
mod analyze;
mod archiver;
mod basebackup;
mod config_files;
mod confirmations;
mod held_replay;
mod interrupted;
mod layout;
mod lowering;
mod manual_start;
mod place;
mod prewarm;
mod promotion;
mod replication;
mod rewind;
mod scrub;
mod server;
mod slots;
mod status;
mod stopping;
mod timelines;
