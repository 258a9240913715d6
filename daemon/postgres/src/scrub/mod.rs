//! Checks a running server's data for corruption: first its pages on disk, then its relations.

mod evidence;
mod pages;
mod relations;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_core::model::operations::integrity::Coverage;
use tokio::time::{Instant, sleep_until};
use tokio_postgres::error::SqlState;

use crate::{Error, Major, PostgresOptions, Sessions};

/// The limit for connecting and for catalog queries.
const QUERY_LIMIT: Duration = Duration::from_secs(60);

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
    major: Major,
    sessions: Sessions,
    /// Why a backup could not read the data, until the next scrub takes it.
    backup_read_error: Arc<Mutex<Option<String>>>,
}

impl Scrubber {
    pub(crate) fn new(options: &Arc<PostgresOptions>, major: Major, sessions: &Sessions) -> Self {
        Self {
            options: Arc::clone(options),
            major,
            sessions: sessions.clone(),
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
        run.check_pages().await?;
        run.check_relations().await
    }
}
