//! `clusterd-backup fetch`: PostgreSQL's `restore_command`, with optional prefetching.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use cluster_backup::format::names::WalName;
use cluster_backup::local::pinned::Pinned;
use cluster_backup::storage::identity;
use cluster_backup::wal::{partial, standby};
use cluster_backup::{Options, Repository};
use cluster_core::TimelineId;
use cluster_host::wal::SegmentName;
use cluster_host::{executable, shell};

use crate::commands::ahead::PrefetchDir;
use crate::{IdentityArgs, RepositoryArgs};

/// A standby falls back to streaming if the archive does not respond within this time.
const STANDBY_LIMIT: Duration = Duration::from_secs(30);
/// A lower --max-rate would make every segment miss that limit, and would delay a promotion.
const STANDBY_MIN_RATE: u64 = 4 << 20;

/// Arguments of `fetch`.
#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    archive: ArchiveArgs,
    /// Follow this timeline, ignoring WAL that its ancestors wrote after the fork.
    #[arg(long)]
    timeline: Option<u32>,
    /// Prefetch up to 128 MiB of the following segments into a directory next to PATH.
    #[arg(long)]
    ahead: bool,
    /// Fetch for a standby that can also stream: treat any error, or no response within 30 seconds,
    /// as a missing file.
    #[arg(long, requires = "timeline", conflicts_with = "ahead")]
    standby: bool,
    /// Follow the newest archived timeline that descends from --timeline.
    #[arg(long, requires = "standby")]
    newest: bool,
    /// Supply the streamed start of a segment that is not archived, if the standby has less of it.
    #[arg(long, requires = "standby")]
    streamed: bool,
    /// Name the last segment that recovery replays. A later one that cannot be read counts as
    /// missing.
    #[arg(long, value_name = "SEGMENT")]
    until: Option<String>,
    /// Fetch the WAL file with this name (%f).
    name: String,
    /// Write the file to this path (%p).
    path: PathBuf,
}

/// The WAL archive to fetch from.
#[derive(Args)]
pub struct ArchiveArgs {
    #[command(flatten)]
    pub repository: RepositoryArgs,
    #[command(flatten)]
    pub unlock: IdentityArgs,
    /// Select the database by its system identifier.
    #[arg(long)]
    pub database: u64,
}

impl ArchiveArgs {
    /// Opens the repository for a caller that has a fallback, and so does not wait out an outage.
    pub fn open_promptly(&self, min_rate: u64) -> Result<Repository> {
        let rate = self.repository.max_rate.filter(|rate| *rate > 0);
        let options = Options {
            identity: self.unlock.identity.clone(),
            max_rate: rate.map(|rate| rate.max(min_rate)),
            retry_for: Duration::ZERO,
            ..self.repository.options()
        };
        Ok(Repository::open_with(&self.repository.repository, options)?)
    }
}

/// Returns false if the archive does not have the file.
pub async fn fetch(flags: &Flags) -> Result<bool> {
    let context = || format!("could not write {}", flags.path.display());
    let path = Path::new(".").join(&flags.path);
    let parent = path.parent().unwrap_or(&path);
    let Some(directory) = Pinned::open(parent, false).with_context(context)? else {
        return Box::pin(fetch_to(flags, &flags.path, flags.ahead)).await;
    };
    // Root downloads where the directory's owner cannot put a link.
    let private = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .context("could not create a temporary directory")?;
    let staged = private.path().join("fetched");
    let is_found = Box::pin(fetch_to(flags, &staged, false)).await?;
    if is_found {
        let name = Path::new(path.file_name().with_context(context)?);
        directory.copy_in(&staged, name).with_context(context)?;
    }
    Ok(is_found)
}

async fn fetch_to(flags: &Flags, path: &Path, prefetches: bool) -> Result<bool> {
    let name = WalName::parse(&flags.name)?;
    if let Some(timeline) = flags.timeline.filter(|_| flags.standby) {
        return Ok(fetch_for_standby(flags, &name, TimelineId(timeline), path).await);
    }
    let ahead = (prefetches && name.is_segment()).then(|| PrefetchDir::next_to(path));
    let was_prefetched = ahead
        .as_ref()
        .is_some_and(|prefetched| prefetched.take(&name, path));
    if !was_prefetched {
        if let Some(ahead) = &ahead {
            warn_on_failure(ahead.begin(&flags.archive, &name));
        }
        // PostgreSQL reads ahead of its target.
        let position = |name: &str| Some(SegmentName::parse(name)?.position);
        let last = flags.until.as_deref().and_then(position);
        match fetch_now(flags, &name, path).await {
            Ok(true) => {}
            Err(error) if last.is_some() && position(&flags.name) > last => {
                eprintln!(
                    "clusterd-backup: ignoring {}, which is after the target: {error:#}",
                    flags.name
                );
                return Ok(false);
            }
            other => return other,
        }
    }
    if let Some(ahead) = ahead {
        warn_on_failure(ahead.advance(&flags.archive, &name, path));
    }
    Ok(true)
}

/// Without prefetching, recovery is slower but still correct.
fn warn_on_failure(prefetching: Result<()>) {
    if let Err(error) = prefetching {
        eprintln!("clusterd-backup: could not prefetch WAL: {error:#}");
    }
}

/// Never fails, because an error would stop the standby.
async fn fetch_for_standby(
    flags: &Flags,
    name: &WalName,
    timeline: TimelineId,
    path: &Path,
) -> bool {
    let fetched = async {
        let archive = &flags.archive;
        let repository = archive.open_promptly(STANDBY_MIN_RATE)?;
        let timeline = if flags.newest {
            standby::newest(&repository, archive.database, timeline).await?
        } else {
            timeline
        };
        let database = archive.database;
        let whole = standby::fetch_for_standby(&repository, database, name, timeline, path);
        let streamed = standby::extend_from_streamed(&repository, database, name, timeline, path);
        anyhow::Ok(
            Box::pin(whole).await?
                || flags.streamed && name.is_segment() && Box::pin(streamed).await?,
        )
    };
    let reason = match tokio::time::timeout(STANDBY_LIMIT, fetched).await {
        Ok(Ok(is_found)) => return is_found,
        Ok(Err(error)) => format!("{error:#}"),
        Err(_) => format!("timed out after {STANDBY_LIMIT:?}"),
    };
    eprintln!(
        "clusterd-backup: could not fetch {}: {reason}",
        name.as_str()
    );
    false
}

async fn fetch_now(flags: &Flags, name: &WalName, path: &Path) -> Result<bool> {
    let archive = &flags.archive;
    let repository = archive.repository.open_unchecked(&archive.unlock)?;
    let timeline = flags.timeline.map(TimelineId);
    let is_found = partial::fetch(&repository, archive.database, name, timeline, path).await?;
    if !is_found {
        // Recovery would take an absent repository for the end of the archive.
        identity::require_present(&repository).await?;
    }
    Ok(is_found)
}

/// Builds `restore_command` without `%f` and `%p`. PostgreSQL runs it in the data directory.
pub fn command_line(
    repository: &RepositoryArgs,
    unlock: &IdentityArgs,
    database: u64,
    timeline: TimelineId,
) -> Result<String> {
    let binary = executable::path()?;
    let mut arguments = vec![
        shell::quote_for_postgres(&binary.display().to_string()),
        "fetch".to_owned(),
    ];
    for argument in crate::repository_arguments(repository, unlock)? {
        arguments.push(shell::quote_for_postgres(&argument));
    }
    arguments.push(format!(
        "--database {database} --timeline {} --ahead",
        timeline.0
    ));
    Ok(arguments.join(" "))
}
