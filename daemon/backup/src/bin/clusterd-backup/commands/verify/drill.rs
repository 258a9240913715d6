//! `clusterd-backup drill`: promotes an isolated, temporary copy of a running standby.
//!
//! The copy has no repository, `archive_mode` is off, and it can write only to its own directory,
//! so its timeline never leaves that directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::{Args, Subcommand};
use cluster_backup::verify::promotion::PromotedCopy;
use cluster_backup::verify::report::{Findings, Level};
use cluster_core::base::wal::timeline::parse_history;
use cluster_core::{Lsn, TimelineId};
use cluster_host::clock::millis;
use tokio::time::Instant;

use super::inspection::{self, Inspection};
use super::scratch;
use super::standby_copy::Standby;
use crate::recovery::{self, Recovery};
use crate::space;

#[derive(Subcommand)]
pub enum DrillCommand {
    /// Copy a standby, promote and check the copy, and remove it. Aborts when standard input is
    /// closed.
    Promote(PromoteFlags),
    /// Stop and remove the copies of drills that were killed.
    Clear(Location),
}

#[derive(Args)]
pub struct Location {
    /// Keep the copy below this absolute path. No other process may use it.
    #[arg(long)]
    scratch: PathBuf,
    /// Use the PostgreSQL binaries in this directory.
    #[arg(long)]
    bin_dir: PathBuf,
}

#[derive(Args)]
pub struct PromoteFlags {
    #[command(flatten)]
    location: Location,
    #[command(flatten)]
    standby: Standby,
    /// Abort after this time ("90s", "30m", "6h").
    #[arg(long, value_parser = cluster_core::base::units::duration)]
    timeout: Duration,
}

/// Runs the command and prints its JSON reply.
pub async fn run(command: &DrillCommand) -> Result<()> {
    match command {
        DrillCommand::Promote(flags) => {
            let promoted = promote_and_remove(flags).await?;
            println!("{}", serde_json::to_string(&promoted)?);
        }
        DrillCommand::Clear(location) => {
            scratch::clear_leftovers(&location.bin_dir, &location.scratch).await?;
            println!("null");
        }
    }
    Ok(())
}

async fn promote_and_remove(flags: &PromoteFlags) -> Result<PromotedCopy> {
    let (directory, bin_dir) = (&flags.location.scratch, &flags.location.bin_dir);
    scratch::create(directory)?;
    scratch::clear_leftovers(bin_dir, directory).await?;
    space::require(directory, flags.standby.bytes()?)?;
    let copy = scratch::copy_in(directory);
    let result = tokio::select! {
        result = Box::pin(promote(&flags.standby, bin_dir, &copy)) => result,
        error = space::runs_out(directory) => Err(error),
        () = tokio::time::sleep(flags.timeout) => Err(anyhow!("the drill timed out after {:?}", flags.timeout)),
        how = crate::abort::requested(true)? => Err(anyhow!("the drill was {how}")),
    };
    let cleared = scratch::clear(bin_dir, &copy).await;
    result.and_then(|promoted| cleared.map(|()| promoted))
}

async fn promote(standby: &Standby, bin_dir: &Path, copy: &Path) -> Result<PromotedCopy> {
    let major = standby.major()?;
    recovery::require_startable(bin_dir, major, copy).await?;
    let timeline = standby.copy_into(bin_dir, copy).await?;
    let mut recovery = Recovery::of_standby_copy(copy, major, timeline)?;
    recovery.parameters.extend(inspection::parameters());
    recovery.run(bin_dir, &mut |_| {}).await?;
    // The standby has already done the replay up to the consistent point.
    let consistent = recovery.log.consistent_since();
    let promotion = consistent.context("the copy did not log a consistent recovery state")?;
    let promotion = promotion.elapsed();
    let end = switch_point(copy, timeline)?;
    let inspection = Inspection::open(bin_dir, copy, &mut recovery).await?;
    let write = inspection.write().await?;
    let began = Instant::now();
    let mut findings = Findings::new(Level::Start);
    inspection.check_tables(&mut findings).await?;
    Ok(PromotedCopy {
        end,
        promotion_ms: millis(promotion + write),
        findings: findings.end(began.elapsed()),
    })
}

/// Where the promoted copy left `timeline`.
fn switch_point(copy: &Path, timeline: TimelineId) -> Result<Lsn> {
    let path = copy.join("pg_wal").join(timeline.next().history_file());
    let unreadable = || format!("could not read {}", path.display());
    let text = std::fs::read_to_string(&path).with_context(unreadable)?;
    let lines = parse_history(&text).with_context(unreadable)?;
    Ok(lines.last().with_context(unreadable)?.end)
}
