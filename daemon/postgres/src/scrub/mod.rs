//! Checks a running server's data for corruption: its pages on disk, its relations, and lost blocks.

mod compare;
mod evidence;
mod files;
mod pages;
mod relations;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_core::features::scrubs::state::Coverage;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_postgres::error::SqlState;

use crate::{Binaries, Error, PostgresOptions, Sessions};
use compare::Comparison;
pub use compare::OtherMembers;
use files::Files;
use relations::Catalog;

/// The limit for connecting and for catalog queries.
const QUERY_LIMIT: Duration = Duration::from_secs(60);
/// How long a scrub, and the check before a backup, wait for a locked relation.
const SCRUB_BUSY_LIMIT: Duration = Duration::from_secs(600);
const BACKUP_BUSY_LIMIT: Duration = Duration::from_secs(30);
/// How long a scrub waits for a member to compare with, as during a restart.
const REFERENCE_WAIT: Duration = Duration::from_secs(10);

/// What a scrub needs from its caller.
pub trait ScrubControl: Sync {
    /// The current rate limit in bytes per second.
    fn rate(&self) -> u64;
    /// Asks for a checkpoint on the primary, without which a standby cannot make a restartpoint.
    fn request_checkpoint(&self);
}

/// Why a scrub did not pass.
#[derive(Debug, thiserror::Error)]
pub enum ScrubError {
    /// The first damage that was found.
    #[error("{0}")]
    Corrupt(String),
    /// The scrub could not finish, so the data is neither verified nor known to be corrupt.
    #[error("{0}")]
    Incomplete(String),
}

impl From<Error> for ScrubError {
    fn from(error: Error) -> Self {
        match error {
            Error::File { ref source, .. } => Self::Incomplete(format!("{error}: {source}")),
            _ if is_corruption(&error) => Self::Corrupt(error.server_message()),
            _ => Self::Incomplete(error.server_message()),
        }
    }
}

impl From<serde_json::Error> for ScrubError {
    fn from(error: serde_json::Error) -> Self {
        Self::Incomplete(format!("invalid message: {error}"))
    }
}

fn is_corruption(error: &Error) -> bool {
    let states = [SqlState::DATA_CORRUPTED, SqlState::INDEX_CORRUPTED];
    error
        .sql_state()
        .is_some_and(|state| states.contains(state))
}

/// One scrub in progress.
struct ScrubRun<'a> {
    scrubber: &'a Scrubber,
    control: &'a dyn ScrubControl,
    coverage: &'a mut Coverage,
    /// When the rate limit allows the next read.
    next_read: Instant,
}

impl ScrubRun<'_> {
    /// Waits until the rate limit allows the next read, and accounts `bytes` for it.
    async fn throttle(&mut self, bytes: u64) {
        if self.next_read > Instant::now() {
            sleep_until(self.next_read).await;
        }
        let micros = bytes.saturating_mul(1_000_000) / self.control.rate().max(1);
        self.next_read = Instant::now() + Duration::from_micros(micros);
    }
}

/// Looks for corruption in the data of a running server.
#[derive(Clone)]
pub struct Scrubber {
    options: Arc<PostgresOptions>,
    binaries: Binaries,
    sessions: Sessions,
    others: Arc<OnceLock<Arc<dyn OtherMembers>>>,
    /// Why a backup could not read the data, until the next scrub takes it.
    backup_read_error: Arc<Mutex<Option<String>>>,
}

impl Scrubber {
    pub(crate) fn new(
        options: &Arc<PostgresOptions>,
        binaries: &Binaries,
        sessions: &Sessions,
    ) -> Self {
        Self {
            options: Arc::clone(options),
            binaries: binaries.clone(),
            sessions: sessions.clone(),
            others: Arc::default(),
            backup_read_error: Arc::default(),
        }
    }

    /// Runs a scrub up to the first damage, and adds what it examined to `coverage`.
    ///
    /// # Errors
    /// The data is corrupt, or part of it could not be checked.
    pub async fn scrub(
        &self,
        control: &dyn ScrubControl,
        coverage: &mut Coverage,
    ) -> Result<(), ScrubError> {
        let mut run = ScrubRun {
            scrubber: self,
            control,
            coverage,
            next_read: Instant::now(),
        };
        let files = Files::of(self).await?;
        let catalog = Catalog {
            scrubber: self,
            busy_limit: SCRUB_BUSY_LIMIT,
        };
        let zeroed = run.check_pages(&files).await?;
        // A lost block can be why the relations cannot be checked.
        let relations = match run.check_relations(catalog).await {
            corrupt @ Err(ScrubError::Corrupt(_)) => return corrupt,
            other => other,
        };
        let deadline = Instant::now() + REFERENCE_WAIT;
        let mut others = self.references();
        while !others.is_empty()
            && others.iter().all(|it| it.obstacle.is_some())
            && Instant::now() < deadline
        {
            sleep(Duration::from_secs(1)).await;
            others = self.references();
        }
        Comparison::new(catalog, &files)
            .run(&others, &zeroed)
            .await
            .and(relations)
    }

    /// Looks for missing and truncated files before a backup, without reading all pages. A finding
    /// starts a scrub.
    ///
    /// # Errors
    /// The data is corrupt, or could not be compared.
    pub async fn check_files(&self) -> Result<(), ScrubError> {
        let files = Files::of(self).await?;
        let catalog = Catalog {
            scrubber: self,
            busy_limit: BACKUP_BUSY_LIMIT,
        };
        let mut others = self.references();
        let is_alone = others.is_empty();
        // A primary's backups matter most while its standbys are down, so that does not mark them.
        let is_standby = !self.position().await?.is_primary;
        others.retain(|it| !it.is_delayed && (is_standby || it.obstacle.is_none()));
        if others.is_empty() && !is_alone {
            tracing::warn!(
                "could not compare relation files, because no other member is available"
            );
        }
        let mut comparison = Comparison::new(catalog, &files);
        let mut result = comparison.run(&others, &[]).await;
        if result.is_ok() && (others.is_empty() || comparison.lacks_file) {
            result = Box::pin(catalog.check_files()).await;
        }
        if let Err(ScrubError::Corrupt(detail)) = &result {
            *self.backup_read_error.lock() = Some(detail.clone());
        }
        result
    }
}
