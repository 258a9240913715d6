//! `clusterd-backup rebuild`: a data directory for a member of the cluster, from a backup and the archive, that ends
//! exactly at the target. Whatever starts it later ends there, too, and takes no write before it is promoted.
//!
//! The server never leaves recovery, and shuts down at the target. An interrupted recovery is resumed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use cluster_backup::folders::{bytes_below, clear};
use cluster_backup::rebuilt::{Planned, Rebuilt, Said};
use cluster_backup::restore::{self, Plan, Target, Wanted};
use cluster_backup::tablespaces::{self, Homes};
use cluster_backup::{Error, Repository, holds, settle};
use cluster_core::model::Lsn;
use cluster_core::model::restore::READY;
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use crate::member_flags::MemberFlags;
use crate::recovery::{self, AtTarget, Prepared, config};
use crate::verify_command::orphaned;
use crate::{Place, TargetFlags, Unlock, who};

/// How often progress is reported, and the archive is checked for a target that it does not have yet.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// In a data directory whose backup is unpacked and whose recovery is not over.
const BEGUN: &str = "clusterd-rebuild.json";

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    pub repository: Place,
    #[command(flatten)]
    pub unlock: Unlock,
    /// System identifier of the database; without it the only one there is.
    #[arg(long)]
    database: Option<u64>,
    #[command(flatten)]
    pub target: TargetFlags,
    /// From this backup; without it the newest that was complete before the target.
    #[arg(long)]
    backup: Option<String>,
    /// Where to, absolute. What lies there is removed, unless it is of the same purpose.
    #[arg(long)]
    pub into: PathBuf,
    /// Where PostgreSQL's programs are.
    #[arg(long)]
    pub bin_dir: PathBuf,
    /// What it is for: one that was killed goes on with what it had.
    #[arg(long, default_value = "")]
    purpose: String,
    /// The life of the data directory.
    #[arg(long, default_value_t = 0)]
    life: u32,
    /// How long more WAL is waited for at the end of the archive.
    #[arg(long, default_value = "0s", value_parser = who::duration)]
    patience: Duration,
    #[command(flatten)]
    pub member: MemberFlags,
    /// If WAL is missing before the target, stop there.
    #[arg(long)]
    stop_at_gap: bool,
    /// Only say what would be done.
    #[arg(long)]
    dry_run: bool,
    /// Does not end with its standard input.
    #[arg(long)]
    unattended: bool,
}

/// What is kept while recovery runs.
#[derive(Serialize, Deserialize)]
pub struct Begun {
    purpose: String,
    pub backup: String,
    pub prepared: Prepared,
    lease: Option<String>,
}

/// Runs it. Ends when standard input does, or when it is told to.
pub async fn rebuild(flags: &Flags) -> Result<()> {
    ensure!(flags.into.is_absolute(), "--into is not absolute");
    let repository = flags.repository.open(&flags.unlock).await?;
    let target = crate::target(&flags.target)?;
    if flags.dry_run {
        // The place itself may hold what an earlier one has left.
        let into = flags.into.with_extension("planned");
        let plan = plan(flags, &repository, &target, &into).await?;
        let mut planned = planned(&plan);
        match plan.route.limit(&repository, flags.stop_at_gap).await {
            Err(Error::NotArchived(reason)) => planned
                .passed_over
                .push(format!("the restore has to wait: {reason}")),
            other => drop(other?),
        }
        return say(&Said::Plan(planned));
    }
    if let Some(ready) = read::<Rebuilt>(&flags.into.join(READY))
        && ready.purpose == flags.purpose
    {
        return say(&Said::Done(ready));
    }
    // What a killed one has left running.
    recovery::stop(&flags.bin_dir, &flags.into, "immediate").await?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let ended = tokio::select! {
        ended = make(flags, &repository, &target) => ended,
        _ = interrupt.recv() => Err(anyhow::anyhow!("it was interrupted")),
        _ = terminate.recv() => Err(anyhow::anyhow!("it was told to end")),
        () = orphaned(!flags.unattended) => Err(anyhow::anyhow!("whoever started it is gone")),
    };
    if ended.is_err() {
        recovery::stop(&flags.bin_dir, &flags.into, "immediate").await?;
    }
    say(&Said::Done(ended?))
}

async fn plan(
    flags: &Flags,
    repository: &Repository,
    target: &Target,
    into: &Path,
) -> Result<Plan> {
    let own = flags.member.own();
    let asked = Wanted {
        target: target.clone(),
        database: Some(crate::database_of(repository, flags.database).await?),
        backup: flags.backup.as_deref(),
        into,
        timeline: flags.target.timeline,
        bin_dir: Some(&flags.bin_dir),
        homes: own.as_ref().map_or(Homes::Inside, Homes::Own),
    };
    Ok(restore::plan(repository, asked).await?)
}

fn planned(plan: &Plan) -> Planned {
    Planned {
        backup: plan.route.backup.id.clone(),
        complete_unix_ms: plan.route.backup.ended_unix_ms,
        timeline: plan.route.timeline,
        bytes: plan.bytes,
        passed_over: plan.passed_over.clone(),
    }
}

/// One line.
pub fn say(said: &Said) -> Result<()> {
    println!("{}", serde_json::to_string(said)?);
    Ok(())
}

fn read<T: serde::de::DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

async fn make(flags: &Flags, repository: &Repository, target: &Target) -> Result<Rebuilt> {
    let sockets = tempfile::tempdir().context("create a socket directory")?;
    let begun = match read::<Begun>(&flags.into.join(BEGUN))
        .filter(|begun| begun.purpose == flags.purpose)
    {
        Some(begun) => begun,
        None => unpack(flags, repository, target, sockets.path()).await?,
    };
    write(&flags.into.join(BEGUN), &serde_json::to_string(&begun)?)?;
    let before = tablespaces::linked(&flags.into);
    let outcome = replay(flags, begun.prepared, sockets.path()).await;
    begun.release(repository).await;
    // Neither a failed recovery nor the following steps can be resumed.
    std::fs::remove_file(flags.into.join(BEGUN))?;
    outcome?;
    tablespaces::forget_left(&before, &flags.into)?;
    crate::ahead::discard(&flags.into).context("remove prefetched WAL")?;
    let Prepared { timeline, stop, .. } = begun.prepared;
    let timeline = settle::end_at(&flags.into, timeline, stop.end)?;
    config::hand_over(&flags.into)?;
    let ready = Rebuilt {
        purpose: begun.purpose,
        life: flags.life,
        backup: begun.backup,
        timeline,
        end: stop.end,
        newest_commit_unix_ms: stop.newest_commit_unix_ms,
    };
    write(&flags.into.join(READY), &serde_json::to_string(&ready)?)?;
    Ok(ready)
}

async fn replay(flags: &Flags, prepared: Prepared, sockets: &Path) -> Result<()> {
    let mut recovery = prepared.recovery(
        &flags.into,
        &flags.repository,
        &flags.unlock,
        AtTarget::Shutdown,
    )?;
    recovery.sockets = sockets.to_owned();
    recovery.confinement.is_strict = flags.member.is_beside_tablespaces(&flags.into);
    let mut reported = Instant::now();
    let mut progress = |segment: &str| {
        if reported.elapsed() >= POLL_INTERVAL {
            reported = Instant::now();
            drop(say(&Said::Step(format!(
                "replaying {segment}, up to {}",
                prepared.stop.end
            ))));
        }
    };
    while let Err(error) = recovery.run(&flags.bin_dir, &mut progress).await {
        let allowed = &mut recovery.confinement.below;
        let wanted = recovery
            .log
            .wanted_tablespace()
            .filter(|path| !allowed.contains(path));
        allowed.push(
            wanted
                .and_then(|path| flags.member.may_create(&flags.into, path))
                .ok_or(error)?,
        );
    }
    Ok(())
}

/// Plans the restore, waiting for a target that has not been archived yet.
async fn await_target(
    flags: &Flags,
    repository: &Repository,
    target: &Target,
) -> Result<(Plan, Lsn)> {
    let deadline = Instant::now() + flags.patience;
    loop {
        let plan = plan(flags, repository, target, &flags.into).await?;
        match plan.route.limit(repository, flags.stop_at_gap).await {
            Err(Error::NotArchived(reason)) if Instant::now() < deadline => {
                say(&Said::Step(format!("waiting: {reason}")))?
            }
            limit => return Ok((plan, limit?)),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Unpacks the backup, under a lease that protects its WAL from pruning.
pub async fn unpack(
    flags: &Flags,
    repository: &Repository,
    target: &Target,
    sockets: &Path,
) -> Result<Begun> {
    tablespaces::forget(&flags.into)?;
    clear(&flags.into).with_context(|| format!("clear {}", flags.into.display()))?;
    let (plan, limit) = await_target(flags, repository, target).await?;
    let (route, backup) = (&plan.route, &plan.route.backup);
    say(&Said::Plan(planned(&plan)))?;
    recovery::require_startable(&flags.bin_dir, backup.major, sockets).await?;
    let lease = who::lease_of_restore(repository, backup).await?;
    let work = restore::perform(repository, &plan);
    tokio::pin!(work);
    let mut tick = tokio::time::interval(2 * POLL_INTERVAL);
    loop {
        tokio::select! {
            done = &mut work => break done?,
            _ = tick.tick() => {
                let into = flags.into.clone();
                let done = tokio::task::spawn_blocking(move || bytes_below(&into)).await?;
                say(&Said::Step(format!("unpacking backup {}: {done} of {} bytes", backup.id, plan.bytes)))?;
            }
        }
    }
    let limit = route.refresh(repository, limit, flags.stop_at_gap).await?;
    let stop = route.stop(repository, limit, &flags.into).await?;
    Ok(Begun {
        purpose: flags.purpose.clone(),
        backup: backup.id.clone(),
        prepared: Prepared::new(&flags.into, route, stop)?,
        lease: lease.map(|lease| lease.id),
    })
}

impl Begun {
    /// Releases the lease once recovery has ended.
    pub async fn release(&self, repository: &Repository) {
        if let Some(lease) = &self.lease {
            holds::give_back(repository, self.prepared.database, lease).await;
        }
    }
}
