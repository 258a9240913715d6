//! Reads blocks into a standby's shared buffers, in statements so short that replay does not wait.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use tokio_postgres::error::SqlState;

use super::functions::Function;
use super::hot_blocks::{Files, RelationFile};
use super::{PrewarmError, PrewarmOutcome, RETRY_AFTER};
use crate::options::Upstream;
use crate::session::Session;
use crate::{Prewarmer, limits};

/// The most blocks that one statement reads. It holds a snapshot and a lock meanwhile.
const BATCH_BLOCKS: usize = 32;
/// Enforced by the server, so it also holds if the daemon stalls.
const STATEMENT_LIMIT: Duration = Duration::from_millis(500);
/// The rest of a database is skipped once this many of its files have failed.
const MAX_FAILED_FILES: u32 = 10;

/// The size of a block, and of shared buffers.
const SIZES: &str =
    "SELECT current_setting('block_size')::int8, pg_size_bytes(current_setting('shared_buffers'))";

/// Loads the ranges from `$4` to `$5` of a file. A relation that was dropped, rewritten or not
/// replayed yet is not found, and one that was truncated is read up to its end. The arguments have
/// their exact types, so that no other function matches better.
const LOAD: &str = "\
WITH relation AS MATERIALIZED (SELECT oid::regclass AS id, \
    pg_relation_size(oid::regclass, $3::text) / current_setting('block_size')::int8 AS blocks \
  FROM pg_class WHERE oid = pg_filenode_relation($1::oid, $2::oid)::oid AND relpersistence = 'p') \
SELECT coalesce(sum(clusterd_prewarm.pg_prewarm(id, 'buffer'::text, $3::text, low, \
  least(high, blocks - 1))), 0)::int8 \
FROM relation, unnest($4::int8[], $5::int8[]) AS ranges(low, high) WHERE low < blocks";

impl Prewarmer {
    /// On a standby, loads the most used blocks of `primary`, at `rate` bytes per second.
    ///
    /// # Errors
    /// The blocks could not be listed.
    pub async fn load_from(
        &self,
        primary: &Upstream,
        rate: u64,
    ) -> Result<PrewarmOutcome, PrewarmError> {
        let sizes = self
            .sessions
            .query_one(limits::STATEMENT, SIZES, &[])
            .await?;
        let block_bytes = sizes.get::<usize, i64>(0).unsigned_abs().max(1);
        let buffers = sizes.get::<usize, i64>(1).unsigned_abs() / block_bytes;
        // Without a margin for replay and queries, later blocks would evict earlier ones.
        let databases = self.remote.hot_blocks(primary, buffers / 4 * 3).await?;
        let mut outcome = PrewarmOutcome::default();
        let mut loader = Loader {
            prewarmer: self,
            block_time: Duration::from_nanos(block_bytes * 1_000_000_000 / rate.max(1)),
            next_read: Instant::now(),
            session: None,
            loaded: 0,
        };
        for (database, files) in databases {
            let wanted: usize = files.values().map(Vec::len).sum();
            outcome.wanted += wanted as u64;
            let result = Box::pin(loader.load_database(database, files)).await;
            outcome.errors.extend(result.err());
            loader.session = None;
        }
        outcome.loaded = loader.loaded;
        Ok(outcome)
    }
}

/// What to do after a statement.
enum Next {
    Continue,
    /// Replay holds the relation's lock.
    SkipFile,
    /// The database was dropped or closed.
    SkipDatabase,
}

/// One pass in progress.
struct Loader<'a> {
    prewarmer: &'a Prewarmer,
    /// The time that the rate limit allows for one block.
    block_time: Duration,
    next_read: Instant,
    /// It holds no lock or snapshot between statements. Replay of DROP DATABASE terminates it.
    session: Option<Session>,
    loaded: u64,
}

impl Loader<'_> {
    /// Returns the first error. One unreadable file does not keep the others from being loaded.
    async fn load_database(&mut self, database: u32, files: Files) -> Result<(), PrewarmError> {
        let (mut result, mut failed_files) = (Ok(()), 0);
        for (file, blocks) in files {
            match self.load_file(database, file, &blocks).await {
                Ok(Next::Continue | Next::SkipFile) => {}
                Ok(Next::SkipDatabase) => break,
                Err(error) => {
                    failed_files += 1;
                    let is_missing = matches!(error, PrewarmError::NotInstalled { .. });
                    result = result.and(Err(error));
                    if is_missing || failed_files == MAX_FAILED_FILES {
                        break;
                    }
                }
            }
        }
        result
    }

    async fn load_file(
        &mut self,
        database: u32,
        file: RelationFile,
        blocks: &[u32],
    ) -> Result<Next, PrewarmError> {
        for batch in blocks.chunks(BATCH_BLOCKS) {
            sleep_until(self.next_read).await;
            self.next_read = Instant::now() + self.block_time * batch.len() as u32;
            let mut result = self.load_batch(database, file, batch).await;
            // An error that concurrent DDL or a recovery conflict caused does not occur twice.
            if result.is_err() {
                sleep(RETRY_AFTER).await;
                result = self.load_batch(database, file, batch).await;
            }
            if !matches!(result, Ok(Next::Continue)) {
                return result;
            }
        }
        Ok(Next::Continue)
    }

    /// Closes the session after an error.
    async fn load_batch(
        &mut self,
        database: u32,
        file: RelationFile,
        blocks: &[u32],
    ) -> Result<Next, PrewarmError> {
        if self.session.is_none() {
            self.session = self.connect(database).await?;
        }
        let Some(session) = self.session.take() else {
            return Ok(Next::SkipDatabase);
        };
        let (lows, highs) = ranges(blocks);
        let result = session
            .query_cancelable(
                limits::STATEMENT,
                LOAD,
                &[&file.tablespace, &file.filenode, &file.fork, &lows, &highs],
            )
            .await;
        let next = match result {
            Ok(rows) => {
                let count = rows.first().map_or(0, |row| row.get::<usize, i64>(0));
                self.loaded += count.unsigned_abs();
                Next::Continue
            }
            Err(error) if error.sql_state() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {
                Next::SkipFile
            }
            Err(error) => return Err(PrewarmError::in_database(session.database(), &error)),
        };
        self.session = Some(session);
        Ok(next)
    }

    async fn connect(&self, database: u32) -> Result<Option<Session>, PrewarmError> {
        let prewarmer = self.prewarmer;
        let Some(session) = prewarmer.connect(database, STATEMENT_LIMIT).await? else {
            return Ok(None);
        };
        let function = Function::loader(&prewarmer.options);
        function.verify(&session).await?;
        // A waiting statement holds a snapshot, which replay may have to wait for in turn.
        session
            .batch(limits::STATEMENT, "SET lock_timeout = 1")
            .await?;
        Ok(Some(session))
    }
}

/// The first and the last block of each run of consecutive blocks.
fn ranges(blocks: &[u32]) -> (Vec<i64>, Vec<i64>) {
    blocks
        .chunk_by(|left, right| right.checked_sub(*left) == Some(1))
        .map(|run| (i64::from(run[0]), i64::from(run[run.len() - 1])))
        .unzip()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_blocks_form_one_range() {
        assert_eq!(ranges(&[0, 1, 2, 4, 7, 8]), (vec![0, 4, 7], vec![2, 4, 8]));
    }
}
