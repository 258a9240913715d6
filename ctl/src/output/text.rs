//! Phrases that several commands print.

use cluster_proto::json::non_empty;
use cluster_proto::v1;

use crate::units::{format_bytes, format_duration, format_timestamp};

/// The name of the checked member, or `(cluster)`.
pub fn check_subject(check: &v1::Check) -> &str {
    non_empty(&check.member).unwrap_or("(cluster)")
}

/// The name of the check, followed by its message if there is one.
pub fn check_summary(check: &v1::Check) -> String {
    match non_empty(&check.message) {
        Some(message) => format!("{}: {message}", check.name),
        None => check.name.clone(),
    }
}

/// The changes that need a restart: `shared_buffers 128MB -> 1GB, …`.
pub fn pending_changes(member: &v1::MemberStatus) -> String {
    let describe = |it: &v1::PendingRestart| format!("{} {} -> {}", it.name, it.from, it.to);
    let changes: Vec<String> = member.pending.iter().map(describe).collect();
    changes.join(", ")
}

/// Tags on one line: `nofailover, zone=a`.
pub fn tags(member: &v1::MemberStatus) -> String {
    let tags = member.non_default_tags().into_iter();
    let entries = tags.map(|(name, value)| match value.as_str() {
        "true" => name,
        value => format!("{name}={value}"),
    });
    entries.collect::<Vec<_>>().join(", ")
}

/// The lag in bytes and time, or since when and why it is unknown.
pub fn site_lag(lag: &v1::SiteLag) -> String {
    if let Some((bytes, ms)) = lag.bytes.zip(lag.ms) {
        return format!("{}, {}", format_bytes(bytes), format_duration(ms));
    }
    if let Some(age) = lag.at_most_ms.map(format_duration) {
        return format!("at most {age}, bytes unknown (this warm site replays the archive)");
    }
    let since = lag.unknown_since_unix_ms.map(format_timestamp);
    let since = since.map_or_else(String::new, |time| format!(" since {time}"));
    let cause = lag.unknown_cause.as_deref().unwrap_or("no cause reported");
    format!("unknown{since} ({cause})")
}

/// Puts into words the released names of stages that do not speak for themselves.
pub fn stage(name: &str) -> &str {
    match name {
        "accepted" => "requested",
        "prepare" => "running a checkpoint",
        "drain" => "pausing writes",
        "moving" => "starting the new primary",
        "rolling" => "restarting one member at a time",
        "turning" => "switching to the restored data",
        "open" => "finished, awaiting confirmation",
        other => other,
    }
}
