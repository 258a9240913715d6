//! Views of history entries and events.

use cluster_core::model::cluster::history::message;
use cluster_proto::v1;
use serde::Serialize;

use super::{lsn, non_empty};

/// One history entry.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct HistoryView {
    pub index: u64,
    pub at: String,
    pub at_unix_ms: u64,
    pub epoch: u64,
    pub what: String,
    pub member: Option<String>,
    pub timeline: Option<u32>,
    pub lsn: Option<String>,
    pub reason: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drill: Option<u64>,
}

impl From<&v1::HistoryEntry> for HistoryView {
    fn from(entry: &v1::HistoryEntry) -> Self {
        Self {
            index: entry.index,
            at: crate::units::format_timestamp(entry.at_unix_ms),
            at_unix_ms: entry.at_unix_ms,
            epoch: entry.epoch,
            what: entry.what.clone(),
            member: non_empty(&entry.member),
            timeline: entry.timeline,
            lsn: entry.lsn.map(lsn),
            reason: entry.reason.clone(),
            drill: entry.drill,
        }
    }
}

/// One event of the stream.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct EventView {
    pub index: u64,
    pub at: String,
    pub at_unix_ms: u64,
    pub epoch: u64,
    pub what: String,
    pub member: Option<String>,
    pub timeline: Option<u32>,
    pub lsn: Option<String>,
    pub reason: String,
    pub message: String,
    pub who: String,
    pub outcome: Option<String>,
}

impl From<&v1::Event> for EventView {
    fn from(event: &v1::Event) -> Self {
        Self {
            index: event.index,
            at: crate::units::format_timestamp(event.at_unix_ms),
            at_unix_ms: event.at_unix_ms,
            epoch: event.epoch,
            what: event.what.clone(),
            member: non_empty(&event.member),
            timeline: event.timeline,
            lsn: event.lsn.map(lsn),
            reason: event.reason.clone(),
            message: message(&event.what, &event.reason),
            who: event.who.clone(),
            outcome: non_empty(&event.outcome),
        }
    }
}
