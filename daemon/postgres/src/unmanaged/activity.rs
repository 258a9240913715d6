//! Samples an unmanaged server's activity for one second, to estimate the downtime of a takeover.

use std::time::Duration;

use cluster_host::clock::millis;
use tokio::time::{Instant, sleep};

use super::server::QUERY_LIMIT;
use crate::Error;
use crate::session::Session;
use crate::version::Major;

/// The load that determines how long a shutdown takes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerActivity {
    /// The number of client sessions.
    pub sessions: u32,
    /// The mean sync time of a checkpoint since the statistics were reset.
    pub mean_sync: Duration,
    /// The current WAL write rate, in bytes per second.
    pub wal_bytes_per_second: u64,
}

/// The time between the two samples of the WAL position.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

const SESSIONS: &str = "SELECT count(*) FROM pg_stat_activity \
  WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";

const POSITION: &str = "SELECT (pg_current_wal_insert_lsn() - '0/0')::int8";

const SYNC_TIME_FROM_CHECKPOINTER: &str = "SELECT (sync_time / greatest(num_timed + num_requested, 1))::float8 \
  FROM pg_stat_checkpointer";

const SYNC_TIME_FROM_BGWRITER: &str = "SELECT (checkpoint_sync_time / \
  greatest(checkpoints_timed + checkpoints_req, 1))::float8 FROM pg_stat_bgwriter";

/// Samples a primary of this major version.
pub(crate) async fn read(session: &Session, major: Major) -> Result<ServerActivity, Error> {
    let sync = if major.has_checkpointer_statistics() {
        SYNC_TIME_FROM_CHECKPOINTER
    } else {
        SYNC_TIME_FROM_BGWRITER
    };
    let mean_ms: f64 = session.query_one(QUERY_LIMIT, sync, &[]).await?.get(0);
    let sessions: i64 = session.query_one(QUERY_LIMIT, SESSIONS, &[]).await?.get(0);
    let began = Instant::now();
    let before: i64 = session.query_one(QUERY_LIMIT, POSITION, &[]).await?.get(0);
    sleep(SAMPLE_INTERVAL).await;
    let after: i64 = session.query_one(QUERY_LIMIT, POSITION, &[]).await?.get(0);
    let bytes = u64::try_from(after - before).unwrap_or(0);
    let millis = millis(began.elapsed());
    Ok(ServerActivity {
        sessions: u32::try_from(sessions).unwrap_or(u32::MAX),
        mean_sync: Duration::try_from_secs_f64(mean_ms / 1000.0).unwrap_or_default(),
        wal_bytes_per_second: bytes.saturating_mul(1000) / millis.max(1),
    })
}
