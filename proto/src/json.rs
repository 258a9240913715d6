//! The JSON form of messages, shared by the HTTP API and `clusterctl`.
//!
//! It is a stable interface, and differs from the canonical JSON mapping of Protocol Buffers.
//! `build.rs` derives it from the fields, and this module adds the keys that are computed.

use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::ser::Error as _;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

pub use crate::accessors::non_empty;
use crate::v1;

/// Formats a timestamp: `2026-11-21 23:40:11 UTC`.
pub fn format_timestamp(unix_ms: u64) -> String {
    let ms = i64::try_from(unix_ms).unwrap_or(i64::MAX);
    match Timestamp::from_millisecond(ms) {
        Ok(time) => time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string(),
        Err(_) => format!("{unix_ms} ms after 1970"),
    }
}

/// Formats an LSN in PostgreSQL's notation: `16/B374D848`.
pub fn format_lsn(lsn: u64) -> String {
    format!("{:X}/{:X}", lsn >> 32, lsn & 0xFFFF_FFFF)
}

/// Returns the JSON of `message` with the keys of the object `extra` added or replaced.
pub fn extend(message: impl Serialize, extra: Value) -> Value {
    let mut document = json!(message);
    if let (Value::Object(keys), Value::Object(extra)) = (&mut document, extra) {
        keys.extend(extra);
    }
    document
}

/// Decodes a field that holds JSON, unless it is empty. A value of a later release is the default.
pub fn embedded<T: DeserializeOwned + Default>(field: &str) -> Option<T> {
    non_empty(field).map(|json| serde_json::from_str(json).unwrap_or_default())
}

/// The keys of a member that have a value for a caller without a role.
const OPEN_MEMBER_KEYS: &str = "name node_id role state peer http postgres tags timeline epoch \
    receive_lsn replay_lsn receive_lag_bytes replay_lag_bytes replay_delay_ms report_age_ms \
    pending_restart version server_version is_raft_leader is_voter is_joining";

/// Returns the members, each with its epoch, which only the whole status determines. What the caller
/// may not see is left out, because an empty list or a zero would be taken for a fact.
pub fn members(status: &v1::Status) -> Value {
    let document = |member| {
        let mut document = extend(member, json!({ "epoch": status.epoch_of(member) }));
        if let (Value::Object(keys), Some(_)) = (&mut document, &status.restriction) {
            keys.retain(|key, _| OPEN_MEMBER_KEYS.split(' ').any(|open| open == key));
        }
        document
    };
    status.members.iter().map(document).collect()
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub(crate) fn null_if_default<S: Serializer>(
    value: &(impl Default + PartialEq + Serialize),
    serializer: S,
) -> Result<S::Ok, S::Error> {
    (!is_default(value)).then_some(value).serialize(serializer)
}

pub(crate) fn lsn<S: Serializer>(
    lsn: &(impl Copy + Into<Option<u64>>),
    serializer: S,
) -> Result<S::Ok, S::Error> {
    (*lsn).into().map(format_lsn).serialize(serializer)
}

/// Implements `Serialize` for a message in `EXTENDED` of `build.rs`: its fields, and these keys.
macro_rules! computed_keys {
    ($name:ident: $message:ty => $keys:tt) => {
        impl Serialize for $message {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let $name = self;
                // The derived inherent function takes precedence over this one.
                let fields = Self::serialize(self, serde_json::value::Serializer);
                extend(fields.map_err(S::Error::custom)?, json!($keys)).serialize(serializer)
            }
        }
    };
}

computed_keys!(run: v1::BackupRun => { "bytes": run.stored_bytes() });

computed_keys!(check: v1::Check => { "result": check.result().name() });

computed_keys!(report: v1::HandoffReport => {
    "surviving": report.surviving.clone().unwrap_or_default(),
    "archive": {
        "state": report.archive_state,
        "wal": report.archive_wal,
        "error": report.archive_error,
    },
});

computed_keys!(entry: v1::HistoryEntry => { "at": format_timestamp(entry.at_unix_ms) });

computed_keys!(window: v1::Maintenance => {
    "since": format_timestamp(window.since_unix_ms),
    "until": format_timestamp(window.until_unix_ms),
});

computed_keys!(scrub: v1::MemberScrub => {
    "last_scrub": scrub.ended_unix_ms.map(|ended| json!({
        "ended_unix_ms": ended,
        "bytes": scrub.bytes,
        "has_checksums": scrub.has_checksums,
        "databases": scrub.databases,
        "amcheck_databases": scrub.amcheck_databases,
    })),
});

computed_keys!(member: v1::MemberStatus => {
    "role": member.role().name(),
    "peer": member.addresses().peer,
    "http": member.addresses().http,
    "postgres": member.addresses().postgres,
    "tags": member.non_default_tags(),
});

computed_keys!(pause: v1::PauseStatus => { "at": format_timestamp(pause.at_unix_ms) });

computed_keys!(plan: v1::RecoverQuorumReply => { "loss": plan.loss() });

computed_keys!(request: v1::Request => {
    "verb": request.verb(),
    "member": request.member(),
    "at": format_timestamp(request.at_unix_ms),
    "step": request.step().name(),
    "is_open": request.is_open(),
});

computed_keys!(schedule: v1::Schedule => {
    "member": schedule.restart().and_then(|restart| non_empty(&restart.member)),
    "older_than": schedule.restart().and_then(|restart| non_empty(&restart.older_than)),
    "from": schedule.switchover().and_then(|switchover| non_empty(&switchover.from)),
    "to": schedule.switchover().and_then(|switchover| non_empty(&switchover.to)),
});

computed_keys!(revision: v1::SettingsRevision => {
    "at": revision.changed_unix_ms().map(format_timestamp),
});

computed_keys!(status: v1::Status => {
    "members": members(status),
    "confirming": status.confirming(),
    "is_stale": status.is_stale(),
});
