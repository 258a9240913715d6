//! Replaces the old server process with one under the guard, or restarts the old server if that
//! fails.
//!
//! The new server starts in recovery, with no upstream and no clients, before the member records
//! the data as its own. Until then it has written no WAL, so a rollback is always safe. A primary
//! with unlogged tables only rehearses that start, and stays stopped until its grant.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_host::files::if_exists;
use cluster_host::{atomic_file, error_chain};
use cluster_postgres::{Error, Postgres};
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::Inspection;
use super::context::TakeoverContext;
use super::rollback::{ROLLBACK_DIR, WAY_BACK};
use crate::config::Config;
use crate::features::settings::tasks::parameters::start_inputs;

/// The timeout of the shutdown, which has little to write after a checkpoint but waits for
/// streaming standbys.
pub(super) const STOP_LIMIT: Duration = Duration::from_secs(600);
/// A warning is logged if the server is not serving after this time.
pub(super) const OPEN_LIMIT: Duration = Duration::from_secs(120);
/// A server that is still in recovery after this time has accepted its configuration.
const START_LIMIT: Duration = Duration::from_secs(10);

/// Starts the guard, or waits for it. It must not start while the old server runs.
pub type StartGuard = for<'a> fn(&'a Config) -> BoxFuture<'a, anyhow::Result<()>>;

/// Marks the error of a takeover after which the old server runs as a child of this process.
#[derive(Debug, thiserror::Error)]
#[error("the takeover failed, and the old server was restarted with its own configuration")]
pub struct RolledBack;

/// Saves what a rollback and the first start need, outside the data directory.
pub(super) fn save_rollback_files(
    config: &Config,
    postgres: &Postgres,
    inspection: &Inspection,
) -> anyhow::Result<()> {
    let backup_dir = config.state_dir.join(ROLLBACK_DIR);
    std::fs::create_dir_all(&backup_dir)
        .with_context(|| format!("could not create {}", backup_dir.display()))?;
    let copy = |name: &str| {
        let from = postgres.options().data_dir.join(name);
        copy_if_exists(&from, &backup_dir.join(name))
            .with_context(|| format!("could not copy {}", from.display()))
    };
    copy("postgresql.auto.conf")?;
    copy("postmaster.opts")?;
    copy("standby.signal")?;
    std::fs::write(backup_dir.join("way-back.txt"), format!("{WAY_BACK}\n"))
        .context("could not write way-back.txt")?;
    std::fs::write(backup_dir.join("report.txt"), inspection.report(config))
        .context("could not write report.txt")?;
    postgres
        .state_dir()
        .stage_import(&inspection.findings.imported)
        .map_err(|error| anyhow::anyhow!("{}", error_chain(&error)))
}

fn rollback_note(config: &Config) -> std::path::PathBuf {
    config.state_dir.join(ROLLBACK_DIR).join("rolled-back.txt")
}

/// Saves the error for `clusterctl init`, which cannot tell an idle daemon from a slow one.
fn note_rollback(config: &Config, error: anyhow::Error) -> anyhow::Error {
    let text = format!("{error:#}\n");
    let options = atomic_file::Options::default();
    if let Err(cause) = atomic_file::replace(&rollback_note(config), text.as_bytes(), options) {
        tracing::warn!(error = %cause, "could not write rolled-back.txt");
    }
    error
}

/// Removes the note about a rollback by an earlier daemon process.
pub fn remove_rollback_note(config: &Config) {
    if let Err(error) = if_exists(std::fs::remove_file(rollback_note(config))) {
        tracing::warn!(%error, "could not remove rolled-back.txt");
    }
}

fn copy_if_exists(from: &Path, to: &Path) -> std::io::Result<()> {
    if_exists(std::fs::copy(from, to)).map(drop)
}

/// Returns how long the old server took to stop.
pub(super) async fn replace_server(
    inspection: &Inspection,
    context: &TakeoverContext<'_>,
    start_guard: StartGuard,
) -> anyhow::Result<Duration> {
    let began = Instant::now();
    if let Err(error) = inspection.old.stop(STOP_LIMIT).await {
        context.postgres.state_dir().discard_staged_import()?;
        return Err(error).context("the old server did not stop; its directory is unchanged");
    }
    let stop = began.elapsed();
    let Err(error) = start(inspection, context, start_guard).await else {
        return Ok(stop);
    };
    Err(match roll_back(inspection, context).await {
        Ok(()) => note_rollback(context.config, error.context(RolledBack)),
        Err(rollback_error) => error.context(format!(
            "the takeover failed, and the old server could not be restarted ({rollback_error:#}); follow {}",
            context.config.state_dir.join(ROLLBACK_DIR).join("way-back.txt").display()
        )),
    })
}

async fn start(
    inspection: &Inspection,
    context: &TakeoverContext<'_>,
    start_guard: StartGuard,
) -> anyhow::Result<()> {
    let TakeoverContext {
        config,
        postgres,
        store,
        ..
    } = *context;
    let found = postgres.control().read().await?.state;
    let clean = if inspection.is_standby() {
        "shut down in recovery"
    } else {
        "shut down"
    };
    ensure!(
        found == clean,
        "the old server did not stop cleanly: its state is `{found}`"
    );
    start_guard(config).await?;
    let inputs = start_inputs(&config.name, &store.state().state);
    if !inspection.is_standby() && postgres.has_unlogged().await? {
        return Ok(postgres.start_until_recovery(&inputs, STOP_LIMIT).await?);
    }
    postgres.start_standby(&inputs).await?;
    match postgres.wait_until_responding(START_LIMIT).await {
        Ok(()) | Err(Error::TimedOut { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

async fn roll_back(inspection: &Inspection, context: &TakeoverContext<'_>) -> anyhow::Result<()> {
    let backup_dir = context.config.state_dir.join(ROLLBACK_DIR);
    context
        .postgres
        .undo_takeover(&backup_dir, inspection.is_standby())
        .await?;
    let log = backup_dir.join("restarted.log");
    let restarted = inspection.old.restart(
        &context.postgres.options().os_user,
        &inspection.facts.config_file,
        &log,
        STOP_LIMIT,
    );
    Ok(restarted.await?)
}
