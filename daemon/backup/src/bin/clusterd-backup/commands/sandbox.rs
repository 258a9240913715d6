//! `clusterd-backup sandbox`: runs a temporary standalone restore, reports its location, and
//! removes it afterwards.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_backup::format::restore_messages::{RestoreMessage, RunningSandbox};
use cluster_host::pid_file::PID_FILE;
use tokio::time::Instant;

use crate::commands::rebuild;
use crate::commands::rebuild::emit;
use crate::recovery::{self, AtTarget};

/// How often to check whether the server has been stopped.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the directory outlives a stopped server. `pg_ctl stop` polls it every 100 ms, and fails
/// if it is gone.
const REMOVAL_DELAY: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub struct Flags {
    #[command(flatten)]
    copy: rebuild::Flags,
    /// Remove the server this long after it starts accepting connections ("30m", "2h").
    #[arg(long, default_value = "2h", value_parser = cluster_core::base::units::duration)]
    keep_for: Duration,
}

/// Runs until the time limit expires, the server is stopped, or standard input is closed.
pub async fn run(flags: &Flags) -> Result<()> {
    with_copy(&flags.copy, Box::pin(restore_and_serve(flags))).await
}

/// Runs `work`, which creates the copy, until it ends or is aborted. Then removes the copy.
pub async fn with_copy(
    copy: &rebuild::Flags,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    let into = &copy.into;
    ensure!(
        copy.member.replaces.is_none(),
        "--replaces cannot be used for a standalone restore"
    );
    // The directory is removed at the end, so it must be new.
    ensure!(!into.exists(), "{} already exists", into.display());
    let result = tokio::select! {
        result = work => result,
        error = crate::space::runs_out(into) => Err(error),
        _ = crate::abort::requested(true)? => Ok(()),
    };
    let stopped = recovery::stop(&copy.bin_dir, into, "immediate").await;
    let removed = std::fs::remove_dir_all(into);
    crate::operator::release().await;
    result.and(stopped)?;
    removed.with_context(|| format!("could not remove {}", into.display()))
}

async fn restore_and_serve(flags: &Flags) -> Result<()> {
    let copy = &flags.copy;
    let repository = copy.repository.open(&copy.unlock).await?;
    let target = crate::target(&copy.target)?;
    let state = rebuild::unpack(copy, &repository, &target, &copy.into).await?;
    let mut recovery =
        state
            .prepared
            .recovery(&copy.into, &copy.repository, &copy.unlock, AtTarget::Pause)?;
    // It takes effect if PostgreSQL promotes because hot standby cannot start at the target.
    recovery
        .parameters
        .push(("default_transaction_read_only".to_owned(), "on".to_owned()));
    recovery.run(&copy.bin_dir, &mut |_| {}).await?;
    crate::operator::release().await;
    recovery.disconnect(&copy.bin_dir).await?;
    recovery.run(&copy.bin_dir, &mut |_| {}).await?;
    if recovery.holds_locks().await != Some(false) {
        recovery.release_locks(&copy.bin_dir).await?;
    }
    emit(&RestoreMessage::Stands(RunningSandbox {
        folder: flags.copy.into.display().to_string(),
        backup: state.backup,
        at: recovery.stop.end,
        newest_commit_unix_ms: recovery.stop.newest_commit_unix_ms,
    }))?;
    let until = Instant::now() + flags.keep_for;
    while Instant::now() < until {
        if !copy.into.join(PID_FILE).exists() {
            tokio::time::sleep(REMOVAL_DELAY).await;
            break;
        }
        tokio::time::sleep(POLL_INTERVAL.min(until - Instant::now())).await;
    }
    Ok(())
}
