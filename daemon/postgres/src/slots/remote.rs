//! Reads the slots and files of a primary as the rewind role, which may read any of its files.

use cluster_core::base::slot::SlotReport;
use cluster_core::{Lsn, TimelineId};
use cluster_host::wal::SegmentName;
use serde::Deserialize;

use super::state_file::decode;
use crate::conf::conninfo;
use crate::options::Upstream;
use crate::{Error, Remote, durable_file, tool};

/// The most that one query reads of a WAL segment, which is one of the default size.
const CHUNK: u64 = 16 << 20;
/// The most that PostgreSQL can return in Base64.
const WHOLE_FILE: u64 = 512 << 20;

/// The path of the snapshot at a slot's restart point.
const SNAPSHOT: &str = "'pg_logical/snapshots/' || replace(restart_lsn::text, '/', '-') || '.snap'";

/// A slot's files. `state` and `snapshot` are in Base64; a new slot has no snapshot.
#[derive(Deserialize)]
pub(super) struct SlotFiles {
    pub restart: u64,
    pub snapshot: Option<String>,
    pub state: Option<String>,
}

#[derive(Deserialize)]
struct ListedSlot {
    name: String,
    database: Option<String>,
    plugin: Option<String>,
    restart: Option<u64>,
    confirmed: Option<u64>,
    two_phase: Option<bool>,
    failover: Option<bool>,
    has_snapshot: bool,
    is_lost: bool,
}

/// An SQL expression for the content of a file, which is null if it does not exist.
fn file_content(path: &str, offset: u64, length: u64) -> String {
    let content = format!("pg_read_binary_file({path}, {offset}, {length}, true)");
    format!("replace(encode({content}, 'base64'), chr(10), '')")
}

impl Remote {
    async fn ask(&self, source: &Upstream, query: &str) -> Result<String, Error> {
        let conninfo = conninfo::rewind(&self.options, source, self.databases.maintenance());
        let output = self.tools.psql(&conninfo, query).await?;
        if output.success {
            Ok(output.stdout)
        } else {
            Err(Error::source_unreachable(tool::tail(&output.stderr)))
        }
    }

    /// The rows of a query, which fails on a standby.
    async fn rows<T: serde::de::DeserializeOwned>(
        &self,
        source: &Upstream,
        query: &str,
    ) -> Result<Vec<T>, Error> {
        let query = format!(
            "SELECT coalesce((SELECT json_agg(found) FROM ({query}) found), '[]') \
             WHERE pg_current_wal_lsn() IS NOT NULL"
        );
        let reply = self.ask(source, &query).await?;
        serde_json::from_str(&reply).map_err(|error| Error::source_unreachable(error.to_string()))
    }

    /// The slots of a primary that sends no reports, because it belongs to another cluster.
    ///
    /// # Errors
    /// The server does not respond, or is not a primary.
    pub async fn slots(&self, source: &Upstream) -> Result<Vec<SlotReport>, Error> {
        let query = format!(
            "SELECT slot_name AS name, database, plugin, (restart_lsn - '0/0')::int8 AS restart, \
             (confirmed_flush_lsn - '0/0')::int8 AS confirmed, to_jsonb(s)->'two_phase' AS two_phase, \
             to_jsonb(s)->'failover' AS failover, \
             (pg_stat_file({SNAPSHOT}, true)).size IS NOT NULL AS has_snapshot, \
             wal_status IS NOT DISTINCT FROM 'lost' OR to_jsonb(s)->>'invalidation_reason' IS NOT NULL AS is_lost \
             FROM pg_replication_slots s \
             WHERE NOT temporary AND (plugin IS NULL OR confirmed_flush_lsn IS NOT NULL)"
        );
        let report = |slot: ListedSlot| SlotReport {
            name: slot.name,
            needs_no_snapshot: slot.plugin.is_some() && !slot.has_snapshot,
            logical: slot.database.zip(slot.plugin),
            restart: slot.restart.map(Lsn),
            confirmed: slot.confirmed.map(Lsn),
            is_two_phase: slot.two_phase.unwrap_or(false),
            has_failover: slot.failover.unwrap_or(false),
            is_lost: slot.is_lost,
            ..SlotReport::default()
        };
        let listed = self.rows(source, &query).await?;
        Ok(listed.into_iter().map(report).collect())
    }

    /// The state is read last. If its restart point is unchanged, a missing snapshot was not removed
    /// meanwhile. `name` must be a valid slot name.
    pub(super) async fn slot_files(
        &self,
        source: &Upstream,
        name: &str,
    ) -> Result<Option<SlotFiles>, Error> {
        let query = format!(
            "SELECT (restart_lsn - '0/0')::int8 AS restart, {} AS snapshot, {} AS state \
             FROM pg_replication_slots WHERE slot_name = '{name}' \
             AND restart_lsn IS NOT NULL AND confirmed_flush_lsn IS NOT NULL AND NOT temporary",
            file_content(SNAPSHOT, 0, WHOLE_FILE),
            file_content("'pg_replslot/' || slot_name || '/state'", 0, WHOLE_FILE),
        );
        Ok(self.rows(source, &query).await?.pop())
    }

    /// The server's WAL segments, in order.
    pub(super) async fn segments(&self, source: &Upstream) -> Result<Vec<SegmentName>, Error> {
        let query = "SELECT pg_ls_dir('pg_wal', true, false)";
        let listed = self.ask(source, query).await?;
        let mut names: Vec<SegmentName> = listed.lines().filter_map(SegmentName::parse).collect();
        names.sort();
        Ok(names)
    }

    /// `None` if the source has no such file.
    pub(super) async fn read_history(
        &self,
        source: &Upstream,
        timeline: TimelineId,
    ) -> Result<Option<Vec<u8>>, Error> {
        let file = file_content(&format!("'pg_wal/{}'", timeline.history_file()), 0, CHUNK);
        let reply = self.ask(source, &format!("SELECT {file}")).await?;
        Ok(decode(reply.trim()).filter(|content| !content.is_empty()))
    }

    /// `None` if the segment has been removed.
    pub(super) async fn read_segment(
        &self,
        source: &Upstream,
        name: SegmentName,
        segment_bytes: u64,
    ) -> Result<Option<Vec<u8>>, Error> {
        let mut content = Vec::new();
        while (content.len() as u64) < segment_bytes {
            let part = file_content(&format!("'pg_wal/{name}'"), content.len() as u64, CHUNK);
            let reply = self.ask(source, &format!("SELECT {part}")).await?;
            match durable_file::blocking(move || decode(reply.trim())).await? {
                Some(part) if !part.is_empty() => content.extend(part),
                Some(_) | None => return Ok(None),
            }
        }
        Ok(Some(content))
    }
}
