//! Configures an unpacked copy and, with `--start`, recovers it to the target.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use cluster_backup::Repository;
use cluster_backup::format::time::format_time;
use cluster_backup::progress::Meter;
use cluster_backup::restore::{Plan, Target};
use cluster_core::Lsn;
use cluster_host::installation;

use super::destination::{Destination, Replay, is_recovering};
use super::flags::Flags;
use super::libraries;
use crate::recovery::{self, AtTarget, Prepared, Recovery};

pub async fn recover(
    flags: &Flags,
    repository: &Repository,
    plan: &Plan,
    destination: &mut Destination,
    prepared: Prepared,
) -> Result<()> {
    let data = &destination.data;
    if !crate::commands::confined::is_enforced() {
        let unpacked = Some((&**data, Lsn::ZERO));
        plan.route
            .reject_tablespaces(repository, prepared.stop.end, unpacked, is_occupied)
            .await?;
    }
    let at_target = match plan.route.target {
        Target::Latest if flags.start || flags.stop_at_gap => AtTarget::Promote,
        Target::Latest => AtTarget::Continue,
        _ => AtTarget::Pause,
    };
    let mut recovery = prepared.recovery(data, &flags.repository, &flags.unlock, at_target)?;
    recovery.sockets.clone_from(&plan.into);
    let backup = &plan.route.backup;
    let programs = programs(flags, backup.major);
    recovery.parameters =
        libraries::parameters(repository, &prepared, backup.ended_unix_ms, &programs).await;
    recovery.parameters.extend_from_slice(&flags.parameter);
    recovery.configure()?;
    destination.state.replay = Some(Replay {
        backup: plan.route.backup.id.clone(),
        databases: flags.database.clone(),
        damaged: plan.scope.excluded.clone(),
        prepared,
    });
    destination.save()?;
    let pg_ctl = programs.join("pg_ctl");
    let pg_ctl = pg_ctl.display();
    let (path, at) = (plan.into.display(), position(&recovery));
    let Some(bin_dir) = flags.bin_dir.as_deref().filter(|_| flags.start) else {
        let meter = Meter::default();
        let reading = Box::pin(
            plan.route
                .scan(repository, recovery.stop.end, Some(data), &meter),
        );
        recovery.limits = crate::with_progress("Reading WAL", &meter, reading).await?;
        recovery.configure()?;
        destination.allow_starts()?;
        destination.finish()?;
        println!("Restored into {path}. The archive reaches {at}.");
        println!(
            "Start it as the owner of the directory, confined so that it cannot write into other servers' tablespaces:"
        );
        println!("  clusterd-backup confined --below {path} -- {pg_ctl} -D {path} -w start");
        return Ok(());
    };
    println!("Restored into {path}. Replaying WAL; the log is {path}/restore.log.");
    destination.allow_starts()?;
    if let Err(error) = replay(&mut recovery, bin_dir, plan).await {
        // A start by hand would serve reads from before the target. A full disk may prevent this.
        let _ = destination.block_starts();
        if !is_recovering(data)? && !plan.selection.losses(data)?.is_empty() {
            // It has left recovery, but holds nothing that the next run has to ask about.
            destination.state.replay = None;
            destination.save()?;
        }
        return Err(error);
    }
    destination.finish()?;
    if recovery.log.accepts_writes {
        println!("The copy accepts writes, on a new timeline from {at}.");
    } else {
        println!("The copy is read-only, paused at {at}.");
    }
    let is_omitted = plan.selection.omitted.values().any(|it| it == "postgres");
    let database = if is_omitted { "DATABASE" } else { "postgres" };
    println!("  psql 'host={path} dbname={database}'");
    println!("  pg_dump 'host={path} dbname=DATABASE' --table=TABLE > table.sql");
    println!("  {pg_ctl} -D {path} stop && rm -r {path}    # when you are done");
    Ok(())
}

async fn replay(recovery: &mut Recovery, bin_dir: &Path, plan: &Plan) -> Result<()> {
    let meter = recovery.meter.clone();
    crate::with_progress("Replaying WAL", &meter, recovery.run(bin_dir, &mut drop)).await?;
    let losses = plan.selection.losses(&plan.into)?;
    if !losses.is_empty() {
        recovery::stop(bin_dir, &plan.into, "fast").await?;
        bail!("{}", losses.join("; "));
    }
    if recovery.log.is_paused && recovery.holds_locks().await == Some(true) {
        recovery.release_locks(bin_dir).await?;
        println!(
            "Transactions held exclusive locks at the target, so all open and prepared ones were rolled back. \
             To make the copy writable, run SELECT pg_promote()."
        );
    }
    Ok(())
}

/// The directory of the server's programs, which packages do not put on the `PATH`. Empty if unknown.
fn programs(flags: &Flags, major: u32) -> PathBuf {
    let mut packaged = installation::packaged().into_iter();
    let packaged = packaged.find(|bin_dir| installation::major_in(bin_dir) == Some(major));
    flags
        .bin_dir
        .as_deref()
        .map(|bin_dir| cluster_backup::local::binaries::of_major(bin_dir, major))
        .or(packaged)
        .unwrap_or_default()
}

fn position(recovery: &Recovery) -> String {
    let end = recovery.stop.end;
    match recovery.stop.newest_commit_unix_ms {
        Some(commit) => format!("{end} (last commit {})", format_time(commit)),
        None => format!("{end} (no commit since the backup)"),
    }
}

/// Whether a server may have a tablespace here. On a new host, replay may create one.
fn is_occupied(location: &Path) -> bool {
    match cluster_host::files::if_exists(cluster_host::files::list(location)) {
        Ok(entries) => entries
            .iter()
            .flatten()
            .any(|entry| !entry.ends_with("lost+found")),
        Err(_) => true,
    }
}
