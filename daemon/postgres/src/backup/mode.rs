//! Non-exclusive backup mode, in which the data directory can be read directly.

use std::time::Duration;

use cluster_backup::take::messages::{Started, Stopped, WalPosition};
use cluster_core::{Lsn, TimelineId};
use tokio_postgres::Row;

use crate::session::{Session, Text};
use crate::{Error, Sessions};

/// Starting includes a checkpoint.
const LIMIT: Duration = Duration::from_secs(3600);

/// The temporary slot retains the backup's WAL until the session ends.
const PREPARE: &str = "\
SELECT pg_is_in_recovery() AS is_standby, \
  data_page_checksum_version <> 0 AS checksums, database_block_size::int8 AS block_size, \
  blocks_per_segment::oid AS segment_blocks, bytes_per_wal_segment::int8 AS wal_segment \
FROM pg_control_init(), pg_create_physical_replication_slot('base_backup_' || pg_backend_pid(), true, true)";

/// Never called with an older position: an error would drop the slot.
const ADVANCE: &str = "\
SELECT pg_replication_slot_advance(('base_backup_' || pg_backend_pid())::name, '0/0'::pg_lsn + $1::int8::numeric)";

/// SQL does not show the timeline that is being replayed. That of the WAL receiver, read afterwards,
/// is the same or a later one. Without a receiver, the control file has an older, matching pair.
const POSITION: &str = "\
SELECT pg_is_in_recovery() AS is_standby, \
  (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END \
    - '0/0')::int8 AS lsn, \
  (SELECT received_tli::oid FROM pg_stat_wal_receiver WHERE status = 'streaming') AS received, \
  (min_recovery_end_lsn - '0/0')::int8 AS recorded, \
  greatest(timeline_id, min_recovery_end_timeline)::oid AS timeline \
FROM pg_control_checkpoint(), pg_control_recovery()";

/// A server in backup mode. Dropping this aborts the backup and releases its WAL.
pub struct BackupMode {
    session: Session,
    stop_call: &'static str,
    is_standby: bool,
    /// What the scan needs to know.
    pub started: Started,
}

impl Sessions {
    /// Starts backup mode on a primary or a standby, with an immediate checkpoint.
    pub async fn start_backup_mode(&self, label: &str) -> Result<BackupMode, Error> {
        self.wait_for_new_tablespaces().await?;
        // Stopping does not wait for the archiver, because the backup includes its WAL.
        let (start_call, stop_call) = if self.binaries.major().0 >= 15 {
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
            is_standby: control.get("is_standby"),
            started: Started {
                start: Lsn(number(&started, "lsn")),
                has_checksums: control.get("checksums"),
                block_size: number(&control, "block_size"),
                segment_blocks: control.get("segment_blocks"),
                wal_segment_bytes: number(&control, "wal_segment"),
            },
        })
    }
}

impl BackupMode {
    /// How far the WAL is final. `None` after a promotion, which invalidates the backup.
    pub async fn position(&self) -> Result<Option<WalPosition>, Error> {
        let row = self.session.query_one(LIMIT, POSITION, &[]).await?;
        let is_exact = !self.is_standby || row.get::<_, Option<u32>>("received").is_some();
        let position = position_in(&row, if is_exact { "lsn" } else { "recorded" });
        Ok((row.get::<_, bool>("is_standby") == self.is_standby).then_some(position))
    }

    /// Lets the server recycle the WAL before `lsn`.
    pub async fn release_wal(&self, lsn: Lsn) -> Result<(), Error> {
        let lsn = lsn.0.cast_signed();
        self.session.query(LIMIT, ADVANCE, &[&lsn]).await.map(drop)
    }

    /// Leaves backup mode. Fails if the server was restarted or promoted meanwhile.
    pub async fn stop(&self) -> Result<Stopped, Error> {
        let stop = format!(
            "SELECT (lsn - '0/0')::int8 AS lsn, labelfile, coalesce(spcmapfile, '') AS map FROM {}",
            self.stop_call
        );
        // Paths and names must arrive as the bytes that they are, whatever the database's encoding.
        self.session
            .batch(LIMIT, "SET client_encoding = 'SQL_ASCII'")
            .await?;
        let stopped = self.session.query_one(LIMIT, &stop, &[]).await?;
        let wal = self.session.query_one(LIMIT, POSITION, &[]).await?;
        let databases = self
            .session
            .query(LIMIT, "SELECT oid, datname FROM pg_database", &[])
            .await?;
        let named = |row: &Row| (row.get(0), row.get::<_, Text>(1).0);
        let text = |column: &str| {
            stopped.try_get(column).map_err(|source| Error::Sql {
                source: source.into(),
            })
        };
        Ok(Stopped {
            label: text("labelfile")?,
            tablespace_map: text("map")?,
            end: Lsn(number(&stopped, "lsn")),
            wal: position_in(&wal, "lsn"),
            databases: databases.iter().map(named).collect(),
        })
    }
}

fn number(row: &Row, column: &str) -> u64 {
    row.get::<_, i64>(column).cast_unsigned()
}

fn position_in(row: &Row, column: &str) -> WalPosition {
    let received: Option<u32> = row.get("received");
    WalPosition {
        timeline: TimelineId(received.unwrap_or(0).max(row.get("timeline"))),
        lsn: Lsn(number(row, column)),
    }
}
