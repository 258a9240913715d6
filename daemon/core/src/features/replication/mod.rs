//! Replication: synchronous quorums, special kinds of standby, and rejoining by rewind or clone.

pub mod apply;
pub mod archive_only;
pub mod bypass;
pub mod cascade;
pub mod cloning;
pub mod confirmation;
pub mod delayed;
pub mod leader;
pub mod member;
pub mod overwrite;
pub mod replay_backlog;
pub mod standby_names;
pub mod standby_watch;
pub mod state;
pub mod sync_status;
pub mod upstream;
