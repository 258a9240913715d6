//! Reads the WAL position and the upstream of an unmanaged standby.
//!
//! The status `streaming` alone proves little, because a diverged standby also shows it briefly.
//! The proof is that replay advances while the standby streams.

use std::path::Path;

use cluster_core::base::address::Address;
use cluster_core::{Lsn, TimelineId};

use super::server::QUERY_LIMIT;
use crate::Error;
use crate::datadir::state::STANDBY_SIGNAL;
use crate::session::Session;

/// The replication state of an unmanaged standby.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnmanagedStandby {
    /// The newest timeline its WAL is known to be on.
    pub timeline: TimelineId,
    /// `pg_last_wal_replay_lsn()`.
    pub replayed: Lsn,
    /// Whether it is streaming WAL.
    pub is_streaming: bool,
    /// Its upstream as `host:port`, while it is connected.
    pub upstream: Option<String>,
    /// Whether its data directory contains `standby.signal`.
    pub has_signal: bool,
}

const STANDBY: &str = "SELECT coalesce((SELECT status = 'streaming' FROM pg_stat_wal_receiver), \
    false) AS streaming, \
  (SELECT sender_host FROM pg_stat_wal_receiver), (SELECT sender_port FROM pg_stat_wal_receiver), \
  greatest((SELECT received_tli FROM pg_stat_wal_receiver), \
    (SELECT timeline_id FROM pg_control_checkpoint()), \
    (SELECT min_recovery_end_timeline FROM pg_control_recovery()))::int8 AS timeline, \
  pg_last_wal_replay_lsn()::text AS replayed";

/// Queries a server in recovery.
pub(crate) async fn read(session: &Session, data_dir: &Path) -> Result<UnmanagedStandby, Error> {
    let row = session.query_one(QUERY_LIMIT, STANDBY, &[]).await?;
    let timeline = u32::try_from(row.get::<_, i64>("timeline")).unwrap_or(0);
    let replayed: Option<String> = row.get("replayed");
    let host: Option<String> = row.get("sender_host");
    let port = row
        .get::<_, Option<i32>>("sender_port")
        .and_then(|port| u16::try_from(port).ok());
    Ok(UnmanagedStandby {
        timeline: TimelineId(timeline),
        replayed: replayed
            .and_then(|text| text.parse().ok())
            .unwrap_or(Lsn::ZERO),
        is_streaming: row.get("streaming"),
        upstream: host.zip(port).map(|(host, port)| {
            // The host may also be a socket directory.
            Address::new(&host, port).map_or(host, |address| address.to_string())
        }),
        has_signal: data_dir.join(STANDBY_SIGNAL).is_file(),
    })
}
