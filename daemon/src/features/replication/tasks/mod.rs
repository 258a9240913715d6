//! Background tasks for replication.

mod commit_watch;
mod replaced_data;
mod replay_backlog;
mod subscriptions;
pub mod sync_quorum;
