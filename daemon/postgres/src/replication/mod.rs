//! Streaming replication: the sync quorum, detaching standbys, and the members' roles.

pub(crate) mod blocked_replay;
pub(crate) mod detach;
pub(crate) mod drill;
pub(crate) mod links;
pub(crate) mod logins;
pub(crate) mod roles;
pub(crate) mod subscriptions;
pub(crate) mod sync_quorum;
