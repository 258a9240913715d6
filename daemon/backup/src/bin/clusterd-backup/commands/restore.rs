//! `clusterd-backup restore`: restores a standalone server, without a daemon.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Args;
use cluster_backup::format::time::format_time;
use cluster_backup::restore::{self, Plan, RestoreRequest, Target};
use cluster_backup::storage::holds;
use cluster_backup::unpack::tablespaces::TablespaceLayout;
use cluster_backup::{Error, Repository};
use cluster_host::installation;

use crate::recovery::{self, AtTarget, Prepared, Recovery};
use crate::{IdentityArgs, RepositoryArgs, TargetFlags, operator};

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    repository: RepositoryArgs,
    #[command(flatten)]
    unlock: IdentityArgs,
    /// Restore into this absolute path, an empty or new directory that becomes the data directory.
    #[arg(long)]
    into: PathBuf,
    #[command(flatten)]
    target: TargetFlags,
    /// Restore from this backup. Defaults to the newest that ended before the target.
    #[arg(long)]
    backup: Option<String>,
    /// If WAL is missing before the target, stop there and discard the commits after the gap.
    #[arg(long)]
    stop_at_gap: bool,
    /// Set a server parameter in the copy, such as shared_preload_libraries. Repeatable.
    #[arg(long, value_name = "NAME=VALUE", value_parser = recovery::config::parameter)]
    parameter: Vec<(String, String)>,
    /// Only unpack the backup; the caller configures recovery.
    #[arg(long, hide = true)]
    unpack_only: bool,
    /// Print the plan and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not take a lease; the caller holds one.
    #[arg(long, hide = true)]
    no_lease: bool,
    /// Start the server, wait until it reaches the target, and print how to connect. Not allowed as
    /// root.
    #[arg(long, requires = "bin_dir")]
    start: bool,
    /// Use the PostgreSQL binaries in this directory.
    #[arg(long)]
    bin_dir: Option<PathBuf>,
}

pub async fn run(flags: &Flags) -> Result<()> {
    ensure!(
        flags.into.is_absolute(),
        "--into {} must be an absolute path",
        flags.into.display()
    );
    let repository = flags.repository.open(&flags.unlock).await?;
    let request = RestoreRequest {
        target: crate::target(&flags.target)?,
        database: None,
        backup: flags.backup.as_deref(),
        into: &flags.into,
        timeline: flags.target.timeline,
        bin_dir: flags.bin_dir.as_deref(),
        tablespace_layout: TablespaceLayout::Standalone,
    };
    let plan = restore::plan(&repository, request).await?;
    if flags.unpack_only {
        restore::perform_pinned(&repository, &plan).await?;
        return Ok(());
    }
    print_plan(&plan);
    let limit = plan.route.limit(&repository, flags.stop_at_gap).await;
    if flags.dry_run {
        match limit {
            Err(Error::NotArchived(reason)) => println!("Not possible yet: {reason}."),
            other => drop(other?),
        }
        println!("Dry run: nothing was changed.");
        return Ok(());
    }
    let (limit, backup) = (limit?, &plan.route.backup);
    if let Some(bin_dir) = flags.bin_dir.as_deref().filter(|_| flags.start) {
        recovery::require_startable(bin_dir, backup.major, &flags.into).await?;
    }
    let lease = if flags.no_lease {
        None
    } else {
        operator::lease_of_restore(&repository, backup).await?
    };
    let outcome = async {
        let pinned = restore::perform_pinned(&repository, &plan).await?;
        let data = pinned.as_ref().map_or(plan.into.as_path(), |to| to.path());
        let limit = plan
            .route
            .refresh(&repository, limit, flags.stop_at_gap)
            .await?;
        let stop = plan.route.stop(&repository, limit, data).await?;
        let prepared = Prepared::new(data, &plan.route, stop)?;
        recover(flags, &repository, &plan, data, prepared).await
    }
    .await;
    // A copy that is started by hand needs the archive until the lease expires.
    if let Some(lease) = lease.filter(|_| flags.start || outcome.is_err()) {
        holds::release(&repository, backup.database, &lease.id).await;
    }
    outcome
}

async fn recover(
    flags: &Flags,
    repository: &Repository,
    plan: &Plan,
    data: &Path,
    prepared: Prepared,
) -> Result<()> {
    let at_target = match plan.route.target {
        Target::Latest if flags.start || flags.stop_at_gap => AtTarget::Promote,
        Target::Latest => AtTarget::Continue,
        _ => AtTarget::Pause,
    };
    let mut recovery = prepared.recovery(data, &flags.repository, &flags.unlock, at_target)?;
    recovery.sockets.clone_from(&plan.into);
    recovery.parameters.clone_from(&flags.parameter);
    let pg_ctl = pg_ctl(flags, plan.route.backup.major);
    let pg_ctl = pg_ctl.display();
    let path = plan.into.display();
    let Some(bin_dir) = flags.bin_dir.as_deref().filter(|_| flags.start) else {
        recovery.limits = plan
            .route
            .highest_limits(repository, recovery.stop, data)
            .await?;
        recovery.configure()?;
        println!(
            "Restored into {path}. The archive reaches {}.",
            position(&recovery)
        );
        println!(
            "Start it as the owner of the directory, confined so that it cannot write into other servers' tablespaces:"
        );
        println!("  clusterd-backup confined --below {path} -- {pg_ctl} -D {path} -w start");
        return Ok(());
    };
    println!("Restored into {path}. Replaying WAL; the log is {path}/restore.log.");
    recovery.run(bin_dir, &mut |_| {}).await?;
    if recovery.log.accepts_writes {
        println!(
            "The copy accepts writes, on a new timeline from {}.",
            position(&recovery)
        );
    } else {
        println!("The copy is read-only, paused at {}.", position(&recovery));
    }
    println!("  psql 'host={path} dbname=postgres'");
    println!("  pg_dump 'host={path} dbname=DATABASE' --table=TABLE > table.sql");
    println!("  {pg_ctl} -D {path} stop && rm -r {path}    # when you are done");
    Ok(())
}

/// Packages do not put `pg_ctl` on the `PATH`.
fn pg_ctl(flags: &Flags, major: u32) -> PathBuf {
    let mut packaged = installation::packaged().into_iter();
    let packaged = packaged.find(|bin_dir| installation::major_in(bin_dir) == Some(major));
    flags
        .bin_dir
        .clone()
        .or(packaged)
        .unwrap_or_default()
        .join("pg_ctl")
}

fn position(recovery: &Recovery) -> String {
    match recovery.stop.newest_commit_unix_ms {
        Some(commit) => format!(
            "{} (last commit {})",
            recovery.stop.end,
            format_time(commit)
        ),
        None => format!("{} (no commit since the backup)", recovery.stop.end),
    }
}

fn print_plan(plan: &Plan) {
    for reason in &plan.skipped {
        println!("Skipped: {reason}.");
    }
    let backup = &plan.route.backup;
    println!(
        "From backup {} of {} (complete {}, consistent at {} on timeline {}, {} bytes{}), then WAL until {}, along timeline {}.",
        backup.id,
        backup.member,
        format_time(backup.ended_unix_ms),
        backup.end,
        backup.timeline,
        plan.bytes,
        match plan.builds_on.len() {
            0 => String::new(),
            before => format!(", including the {before} backup(s) it depends on"),
        },
        plan.route.target,
        plan.route.timeline,
    );
}
