//! One module for each feature, with the same names in every crate.

pub mod adoption;
pub mod backups;
pub mod drills;
pub mod endpoint;
pub mod failover;
pub mod history;
pub mod membership;
pub mod notifications;
pub mod planned_work;
pub mod quorum_recovery;
pub mod replication;
pub mod restore;
pub mod scrubs;
pub mod security;
pub mod settings;
pub mod sites;
pub mod slots;
pub mod snapshots;
pub mod status;
pub mod upgrade;
