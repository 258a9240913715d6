//! Non-exclusive backup mode, in which the data directory can be read directly.

use std::time::Duration;

use cluster_core::model::{Lsn, TimelineId};
use tokio_postgres::Row;

use crate::session::Session;
use crate::{Error, Sessions};

/// Starting includes a checkpoint.
const LIMIT: Duration = Duration::from_secs(3600);

/// The temporary slot retains the backup's WAL until the session ends.
const PREPARE: &str = "\
SELECT data_page_checksum_version <> 0 AS checksums, database_block_size::int8 AS block_size, \
  blocks_per_segment::oid AS segment_blocks, bytes_per_wal_segment::int8 AS wal_segment \
FROM pg_control_init(), pg_create_physical_replication_slot('incremental_backup_' || pg_backend_pid(), true, true)";

const WAL_END: &str = "\
SELECT (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END \
    - '0/0')::int8 AS lsn, \
  greatest(timeline_id, min_recovery_end_timeline)::oid AS timeline \
FROM pg_control_checkpoint(), pg_control_recovery()";

/// A server in backup mode. Dropping this aborts the backup and releases its WAL.
pub struct BackupMode {
    session: Session,
    stop_call: &'static str,
    /// Where WAL replay will start.
    pub start: Lsn,
    /// `data_checksums`.
    pub has_checksums: bool,
    /// `block_size`, in bytes.
    pub block_size: u64,
    /// `segment_size`, in blocks.
    pub segment_blocks: u32,
    /// `wal_segment_size`, in bytes.
    pub wal_segment_bytes: u64,
}

/// The result of leaving backup mode.
pub struct BackupEnd {
    /// The content of `backup_label`.
    pub label: String,
    /// The content of `tablespace_map`.
    pub tablespace_map: String,
    /// Where the backup becomes consistent.
    pub end: Lsn,
    /// The timeline of `end`, or a later one.
    pub timeline: TimelineId,
    /// How far `pg_wal` is known to be valid.
    pub wal_end: Lsn,
}

impl Sessions {
    /// Starts backup mode on a primary or a standby, with an immediate checkpoint.
    pub async fn start_backup_mode(&self, label: &str) -> Result<BackupMode, Error> {
        self.wait_for_new_tablespaces().await?;
        // Stopping does not wait for the archiver, because the backup includes its WAL.
        let (start_call, stop_call) = if self.major.0 >= 15 {
            ("pg_backup_start($1, true)", "pg_backup_stop(false)")
        } else {
            (
                "pg_start_backup($1, true, false)",
                "pg_stop_backup(false, false)",
            )
        };
        let session = self.connect_with(LIMIT).await?;
        let control = session.query_one(LIMIT, PREPARE, &[]).await?;
        let start = format!("SELECT ({start_call} - '0/0')::int8 AS lsn");
        let started = session.query_one(LIMIT, &start, &[&label]).await?;
        Ok(BackupMode {
            session,
            stop_call,
            start: Lsn(number(&started, "lsn")),
            has_checksums: control.get("checksums"),
            block_size: number(&control, "block_size"),
            segment_blocks: control.get("segment_blocks"),
            wal_segment_bytes: number(&control, "wal_segment"),
        })
    }
}

impl BackupMode {
    /// Leaves backup mode. Fails if the server was restarted or promoted meanwhile.
    pub async fn stop(&self) -> Result<BackupEnd, Error> {
        let stop = format!(
            "SELECT (lsn - '0/0')::int8 AS lsn, labelfile, coalesce(spcmapfile, '') AS map FROM {}",
            self.stop_call
        );
        // Tablespace paths must arrive as the bytes that they are, whatever the database's encoding.
        self.session
            .batch(LIMIT, "SET client_encoding = 'SQL_ASCII'")
            .await?;
        let stopped = self.session.query_one(LIMIT, &stop, &[]).await?;
        let wal = self.session.query_one(LIMIT, WAL_END, &[]).await?;
        let text = |column: &str| {
            stopped.try_get(column).map_err(|source| Error::Sql {
                source: Box::new(source),
            })
        };
        let end = Lsn(number(&stopped, "lsn"));
        Ok(BackupEnd {
            label: text("labelfile")?,
            tablespace_map: text("map")?,
            end,
            timeline: TimelineId(wal.get("timeline")),
            wal_end: end.max(Lsn(number(&wal, "lsn"))),
        })
    }
}

fn number(row: &Row, column: &str) -> u64 {
    row.get::<_, i64>(column).cast_unsigned()
}
