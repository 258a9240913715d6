//! Streaming replication: the sync quorum, detaching standbys, and the members' roles.

pub(super) mod blocked_replay;
pub(super) mod detach;
pub(super) mod drill;
pub(super) mod links;
pub(super) mod logins;
pub(super) mod roles;
pub(super) mod sync_quorum;
