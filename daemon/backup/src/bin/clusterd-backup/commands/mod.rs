//! The subcommands of `clusterd-backup`.

pub(super) mod ahead;
pub(super) mod audit;
pub(super) mod check;
pub(super) mod confined;
pub(super) mod copy;
pub(super) mod external;
pub(super) mod fetch;
pub(super) mod init;
pub(super) mod key;
pub(super) mod list;
pub(super) mod pin;
pub(super) mod prune;
pub(super) mod push;
pub(super) mod rebuild;
pub(super) mod replayable;
pub(super) mod restore;
pub(super) mod sandbox;
pub(super) mod snapshot;
pub(super) mod tables;
pub(super) mod take;
pub(super) mod verifications;
pub(super) mod verify;
