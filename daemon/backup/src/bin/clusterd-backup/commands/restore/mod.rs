//! `clusterd-backup restore`: restores a standalone server, without a daemon.

mod destination;
mod flags;
mod libraries;
mod replay;
mod unarchived;

use std::io::IsTerminal as _;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use cluster_backup::local::layout::{Layout, nested_path};
use cluster_backup::progress::Meter;
use cluster_backup::restore::{self, Plan, Target, Transferred};
use cluster_backup::storage::{damage, identity};
use cluster_backup::verify::files::verify_files;
use cluster_backup::{Error, Repository};
use cluster_core::Lsn;

use crate::operator;
use crate::recovery::{self, Prepared};
use destination::{Content, Destination, is_recovering};
pub use flags::Flags;
use replay::recover;

pub async fn run(flags: &Flags) -> Result<()> {
    ensure!(
        flags.into.is_absolute(),
        "--into {} must be an absolute path",
        flags.into.display()
    );
    let repository = flags.repository.open_unchecked(&flags.unlock)?;
    let content = flags.content()?;
    let (mut target, mut damaged) = (crate::target(&flags.target)?, Vec::new());
    if let Content::Unfinished(state) = &content {
        println!(
            "Continuing the unfinished restore in {}.",
            flags.into.display()
        );
        if state.request == flags.request() {
            damaged.extend(
                state
                    .replay
                    .iter()
                    .flat_map(|replay| replay.damaged.clone()),
            );
            if let Some(time) = &state.time {
                target = Target::Time(time.parse()?);
            }
        }
    }
    let (present, planned) = tokio::join!(
        Box::pin(identity::require_present(&repository)),
        Box::pin(flags.plan(&repository, target, damaged)),
    );
    present?;
    let mut plan = planned?;
    let backup = &plan.route.backup;
    if let Some(found) = content.system().filter(|found| *found != backup.database) {
        bail!(
            "{}: it holds another database system ({found}; the backup is of {})",
            flags.failure(),
            backup.database
        );
    }
    let mut limit = end_of_replay(flags, &repository, &plan).await?;
    if let Some(bin_dir) = flags
        .bin_dir
        .as_deref()
        .filter(|_| flags.start && !flags.dry_run)
    {
        recovery::require_startable(bin_dir, backup.major, &flags.into).await?;
    }
    if let Content::Data(_) = content {
        loop {
            let meter = Meter::default();
            let scanning = Box::pin(plan.route.scan(&repository, limit, None, &meter));
            let (backup, wal) = tokio::join!(
                Box::pin(check_backup(&repository, &plan)),
                crate::with_progress("Checking WAL", &meter, scanning),
            );
            let Err(error) = backup else {
                wal?;
                break;
            };
            let next = fall_back(flags, &repository, &plan, error).await;
            plan = next.with_context(|| format!("{} is unchanged", flags.into.display()))?;
            limit = end_of_replay(flags, &repository, &plan).await?;
        }
        confirm_replacement(flags, &plan)?;
    }
    if flags.dry_run {
        println!("Dry run: nothing was changed.");
        return Ok(());
    }
    let unarchived = match content {
        Content::Data(database) => unarchived::find(&repository, database, &flags.into).await?,
        Content::Nothing | Content::Unfinished(_) => Vec::new(),
    };
    let mut destination = claim(flags, &plan, &content).await?;
    unarchived::save(&destination.data, &unarchived)
        .context("could not save the unarchived WAL")?;
    let outcome = Box::pin(complete(flags, &repository, plan, limit, &mut destination)).await;
    // A copy that is started by hand needs the archive until the lease expires.
    if !flags.start && outcome.is_ok() {
        operator::extend_by_a_day().await;
    }
    operator::release().await;
    if outcome.is_err() && !flags.unpack_only {
        println!(
            "The copy in {} is unfinished. Once the cause is removed, repeating the command continues it.",
            flags.into.display()
        );
    }
    outcome
}

async fn end_of_replay(flags: &Flags, repository: &Repository, plan: &Plan) -> Result<Lsn> {
    if flags.unpack_only {
        return Ok(plan.route.backup.end);
    }
    match plan.route.limit(repository, flags.stop_at_gap).await {
        Err(Error::NotArchived(reason)) if flags.dry_run => {
            println!("Not possible yet: {reason}.");
            Ok(plan.route.backup.end)
        }
        limit => Ok(limit?),
    }
}

async fn check_backup(repository: &Repository, plan: &Plan) -> Result<(), Error> {
    let meter = Meter::default();
    let checking = Box::pin(restore::rehearse(repository, plan, &meter));
    if crate::with_progress("Checking the backup", &meter, checking).await? {
        return Ok(());
    }
    let verified = Box::pin(verify_files(repository, &plan.route.backup)).await;
    match verified.findings.problems.as_slice() {
        [] => Ok(()),
        problems => Err(Error::Refused(problems.join("; "))),
    }
}

fn confirm_replacement(flags: &Flags, plan: &Plan) -> Result<()> {
    ensure!(
        plan.condition.is_usable(),
        "{}: {}",
        flags.failure(),
        plan.condition.describe(&plan.route.backup.id)
    );
    let arguments = crate::repository_arguments(&flags.repository, &flags.unlock)?;
    for path in arguments
        .iter()
        .filter(|argument| argument.starts_with('/'))
    {
        ensure!(
            nested_path(Path::new(path), &flags.into).is_none(),
            "{}: that would delete {path}",
            flags.failure()
        );
    }
    println!(
        "Everything in {} will be replaced, including its configuration. Only unarchived WAL is saved. This cannot be undone.",
        flags.into.display()
    );
    for location in Layout::read(&flags.into)?.locations() {
        if nested_path(&location.path, &flags.into).is_none() {
            println!(
                "The link to {} will be removed. Its files are neither changed nor reused.",
                location.path.display()
            );
        }
    }
    if flags.yes || flags.dry_run {
        return Ok(());
    }
    let (stdin, mut answer) = (std::io::stdin(), String::new());
    if stdin.is_terminal() {
        eprint!("Continue? [y/N] ");
        stdin.read_line(&mut answer)?;
    }
    ensure!(
        matches!(answer.trim(), "y" | "Y" | "yes"),
        "nothing was changed (confirm with --yes)"
    );
    Ok(())
}

async fn claim(flags: &Flags, plan: &Plan, planned: &Content) -> Result<Destination> {
    // Planning and the question may have taken long.
    let content = flags.content()?;
    let summary = |content: &Content| (std::mem::discriminant(content), content.system());
    ensure!(
        summary(&content) == summary(planned),
        "{}: its content has just changed",
        flags.failure()
    );
    let claimed = Destination::claim(&flags.into, content).await;
    let mut destination = claimed.with_context(|| flags.failure())?;
    let state = &mut destination.state;
    if state.request != flags.request() && !is_recovering(&destination.data)? {
        state.replay = None;
    }
    state.system = plan.route.backup.database;
    state.request = flags.request();
    state.time = match plan.route.target {
        Target::Time(at) => Some(at.to_string()),
        _ => None,
    };
    Ok(destination)
}

async fn lease(flags: &Flags, repository: &Repository, plan: &Plan) -> Result<()> {
    if !flags.no_lease {
        let backup = (plan.route.backup.database, &*plan.route.backup.id);
        operator::lease(repository, backup, "restore", &flags.into).await?;
    }
    Ok(())
}

async fn complete(
    flags: &Flags,
    repository: &Repository,
    mut plan: Plan,
    mut limit: Lsn,
    destination: &mut Destination,
) -> Result<()> {
    let data = destination.data.clone();
    if let Some(prepared) = resumable(flags, repository, &plan, limit, destination).await? {
        lease(flags, repository, &plan).await?;
        destination.save()?;
        let outcome = recover(flags, repository, &plan, destination, prepared).await;
        if outcome.is_err()
            && is_recovering(&data)?
            && identity::require_present(repository).await.is_ok()
        {
            // The interruption may be the cause, so the next run compares the files with the backup.
            destination.state.replay = None;
            destination.save()?;
        }
        return outcome;
    }
    destination.state.replay = None;
    let Transferred { fetched, reused } = loop {
        lease(flags, repository, &plan).await?;
        destination.save()?;
        if repository.stanza().is_some() {
            // Our own restore removes them as it goes.
            destination.remove_links()?;
        }
        let meter = Meter::default();
        let unpacking = restore::perform_through(repository, &plan, &data, &meter);
        let unpacked = if flags.unpack_only {
            // The caller takes standard error for the cause of a failure.
            Box::pin(unpacking).await
        } else {
            crate::with_progress("Restoring", &meter, Box::pin(unpacking)).await
        };
        match unpacked {
            Ok(transferred) => break transferred,
            Err(error) => plan = fall_back(flags, repository, &plan, error).await?,
        }
        limit = plan.route.limit(repository, flags.stop_at_gap).await?;
    };
    if repository.stanza().is_none() {
        println!("Fetched {fetched} bytes and reused {reused} bytes.");
    }
    if flags.unpack_only {
        destination.allow_starts()?;
        return destination.finish();
    }
    let limit = plan
        .route
        .refresh(repository, limit, flags.stop_at_gap)
        .await?;
    let stop = plan.route.stop(repository, limit, &data).await?;
    let prepared = Prepared::new(&data, &plan.route, stop)?;
    recover(flags, repository, &plan, destination, prepared).await
}

/// The recovery of an earlier run, if continuing it leads to this target.
async fn resumable(
    flags: &Flags,
    repository: &Repository,
    plan: &Plan,
    limit: Lsn,
    destination: &Destination,
) -> Result<Option<Prepared>> {
    let (route, data) = (&plan.route, &destination.data);
    let Some(replay) = destination
        .state
        .replay
        .as_ref()
        .filter(|_| !flags.unpack_only)
    else {
        return Ok(None);
    };
    let mut prepared = replay.prepared.clone();
    if !is_recovering(data)? {
        return Ok(Some(prepared));
    }
    if replay.backup != route.backup.id
        || replay.databases != flags.database
        || prepared.timeline != route.timeline
    {
        return Ok(None);
    }
    // This fails if replay has removed WAL that only the backup has.
    match route.stop(repository, limit, data).await {
        Ok(stop) if stop.end >= prepared.stop.end => prepared.stop = stop,
        Ok(_) => return Ok(None),
        Err(_) => {
            // An outage of the store must not discard the progress of replay.
            identity::require_present(repository).await?;
            return Ok(None);
        }
    }
    Ok(Some(prepared))
}

/// Plans again without the backup that `error` shows to be damaged.
async fn fall_back(
    flags: &Flags,
    repository: &Repository,
    plan: &Plan,
    error: Error,
) -> Result<Plan> {
    damage::note(repository, &error).await;
    let damaged = plan.damaged_by(&error);
    let error = anyhow::Error::from(error);
    let Some(damaged) = damaged.filter(|_| !flags.unpack_only) else {
        return Err(error);
    };
    ensure!(
        flags.backup.is_none(),
        "{error:#} (repeat the command without --backup to use another one)"
    );
    println!(
        "Backup {} is damaged, so another one is needed: {error:#}.",
        damaged.id
    );
    let mut excluded = plan.scope.excluded.clone();
    excluded.push(damaged.id.clone());
    let planned = flags
        .plan(repository, plan.route.target.clone(), excluded)
        .await;
    planned.with_context(|| format!("{error:#}, and no other backup can be used"))
}
