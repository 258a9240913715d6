//! `clusterd-backup snapshot`: checks or restores a snapshot file, without a running cluster.

use std::cell::Cell;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use cluster_backup::Error;
use cluster_backup::format::time::format_time;
use cluster_backup::snapshot::{self, Document, Restore};
use cluster_core::features::restore::state::tablespace::parse_mapping;
use cluster_host::error_chain;

/// The exit code, as in clusterctl, for a refused restore or a damaged file. Nothing was changed.
const REFUSED: u8 = 3;
/// The exit code, as in clusterctl, for a restore that started and failed.
const FAILED: u8 = 7;

/// Subcommands of `snapshot`.
#[derive(Subcommand)]
pub enum SnapshotCommand {
    /// Verify a snapshot file and show its contents.
    Check {
        /// Check this snapshot file.
        file: PathBuf,
        /// Print the full description as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Restore a snapshot into an empty data directory, from which a new cluster forms. Run as the
    /// user that will own it.
    Restore(RestoreFlags),
}

/// Arguments of `snapshot restore`.
#[derive(Args)]
pub struct RestoreFlags {
    /// Restore this snapshot file.
    file: PathBuf,
    /// Restore into this absolute path, an empty or new directory that becomes the data directory
    /// of one member of the new cluster.
    #[arg(long, value_name = "DIR")]
    into: PathBuf,
    /// Use the PostgreSQL binaries in this directory.
    #[arg(long, value_name = "DIR")]
    bin_dir: PathBuf,
    /// Decrypt the snapshot with the private key in this file, which only its owner may access.
    #[arg(long, value_name = "FILE", env = "CLUSTERD_BACKUP_IDENTITY")]
    identity: Option<PathBuf>,
    /// Restore a tablespace to another directory instead of its original location.
    #[arg(long, value_name = "THEIRS=OURS", value_parser = parse_mapping)]
    tablespace_mapping: Vec<(PathBuf, PathBuf)>,
}

/// Runs a `snapshot` subcommand.
pub fn run(command: &SnapshotCommand) -> ExitCode {
    let (done, has_begun) = match command {
        SnapshotCommand::Check { file, json } => {
            let checked = snapshot::check(file);
            (checked.map(|document| show(&document, *json)), false)
        }
        SnapshotCommand::Restore(flags) => {
            let has_begun = Cell::new(false);
            (restore(flags, &has_begun), has_begun.get())
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("clusterd-backup: {}", error_chain(&error));
            ExitCode::from(if has_begun { FAILED } else { REFUSED })
        }
    }
}

fn describe(document: &Document) -> String {
    let origin = &document.origin;
    let mut text = format!(
        "Snapshot {} of cluster {} ({}), taken from {} at {}: PostgreSQL {}, consistent at \
         {} on timeline {}, {} bytes unpacked.",
        origin.snapshot,
        document.name,
        origin.cluster,
        document.backup_member,
        format_time(document.ended_unix_ms),
        document.major,
        origin.end,
        origin.timeline,
        document.bytes(),
    );
    for finding in &document.findings {
        text += &format!("\nwarning: its data may be corrupt: {finding}");
    }
    text
}

fn show(document: &Document, json: bool) {
    if json {
        println!(
            "{}",
            serde_json::to_string_pretty(document).unwrap_or_default()
        );
        return;
    }
    println!("{}", describe(document));
    for (number, location) in &document.tablespaces {
        println!("  tablespace {number}  {}", location.display());
    }
    for (name, member) in &document.members {
        let reason = member.why.as_deref().map(|reason| format!(": {reason}"));
        println!("  {name}  {}{}", member.status, reason.unwrap_or_default());
    }
    match document.recipients.as_slice() {
        [] => println!("Not encrypted. The file is intact."),
        readers => println!("Encrypted for {}. The file is intact.", readers.join(", ")),
    }
}

fn restore(flags: &RestoreFlags, has_begun: &Cell<bool>) -> Result<(), Error> {
    if rustix::process::geteuid().is_root() {
        return Err(Error::Refused(
            "the data directory must belong to the PostgreSQL user: run this command as that \
             user, not as root (runuser -u postgres -- …); nothing was changed"
                .to_owned(),
        ));
    }
    let request = Restore {
        file: &flags.file,
        into: &flags.into,
        bin_dir: &flags.bin_dir,
        identity: flags.identity.as_ref(),
        tablespace_map: &flags.tablespace_mapping,
    };
    let restored = snapshot::restore(&request, |document| {
        has_begun.set(true);
        println!("{}", describe(document));
    })?;
    if restored.is_verified {
        println!("pg_verifybackup: all files match the backup manifest.")
    } else {
        println!("pg_verifybackup is not installed, so its check was skipped.")
    }
    println!("Restored into {}.", flags.into.display());
    println!(
        "Now start clusterd on every host of the new cluster, with this directory on one \
         host and empty ones on the others. They form a new cluster with the snapshot's \
         settings, and the others clone from this member:\n  clusterctl status"
    );
    if !restored.document.origin.repositories.is_empty() {
        let repositories: Vec<&str> = restored
            .document
            .origin
            .repositories
            .iter()
            .map(String::as_str)
            .collect();
        println!(
            "The new cluster must not archive to the old cluster's repository ({}): set \
             another one in [backup].",
            repositories.join(", ")
        );
    }
    Ok(())
}
