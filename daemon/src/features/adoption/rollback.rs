//! Tells the operator how to revert a takeover.

/// The subdirectory of `state_dir` with the files needed for a rollback.
pub const ROLLBACK_DIR: &str = "taken-over";

/// The text of `way-back.txt`. It lists no steps, because only the cluster knows whether this host
/// still has the latest data.
pub const WAY_BACK: &str = "\
Run `clusterctl unmanage` on the host that is the current primary; it refuses elsewhere.
Then run `clusterctl unmanage --standby` on the other hosts.";
