//! The arguments of the commands for snapshots.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::options::WatchArgs;

/// Subcommands of `snapshot`.
#[derive(Clone, Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Start a snapshot of a standby (or of the primary if there is none) and print its UUID
    Create(CreateSnapshot),
    /// Show a snapshot's status on each member: processing, completed, missing or failed
    Status(SnapshotStatus),
    /// List all recorded snapshots, newest first
    List,
    /// Write a completed snapshot to stdout and verify its checksum
    Download {
        /// Download the snapshot with this UUID
        #[arg(value_name = "UUID")]
        uuid: String,
    },
    /// Create a new cluster's data directory from a snapshot file; run on its host as the
    /// PostgreSQL user
    Restore(RestoreSnapshot),
}

/// Arguments of `snapshot create`.
#[derive(Clone, Debug, Args)]
pub struct CreateSnapshot {
    /// Take the snapshot from this member
    #[arg(long, value_name = "NAME")]
    pub member: Option<String>,
    /// Encrypt for this public key (see `clusterd-backup key generate`); repeatable. Defaults to
    /// backup.recipients of the member that receives the request
    #[arg(long = "recipient", value_name = "KEY", conflicts_with = "plain")]
    pub recipients: Vec<String>,
    /// Do not encrypt the snapshot
    #[arg(long)]
    pub plain: bool,
    /// Record this reason in the history
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

/// Arguments of `snapshot status`.
#[derive(Clone, Debug, Args)]
pub struct SnapshotStatus {
    /// Show the snapshot with this UUID
    #[arg(value_name = "UUID")]
    pub uuid: String,
    /// Refresh interval.
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// Arguments of `snapshot restore`.
#[derive(Clone, Debug, Args)]
pub struct RestoreSnapshot {
    /// Restore this snapshot file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Restore into this empty or new directory (absolute path): postgres.data_dir of one member of
    /// the new cluster
    #[arg(long, value_name = "DIR")]
    pub into: PathBuf,
    /// Use the PostgreSQL binaries in this directory
    #[arg(long, value_name = "DIR")]
    pub bin_dir: PathBuf,
    /// Decrypt with the private key in this file
    #[arg(long, value_name = "FILE")]
    pub identity: Option<PathBuf>,
    /// Relocate a tablespace (default: its original directory); repeatable
    #[arg(long, value_name = "THEIRS=OURS")]
    pub tablespace_mapping: Vec<String>,
}
