//! The severity of an event, and the request body for each webhook format.

use cluster_core::model::EventKind;
use cluster_core::model::cluster::history::{Outcome, is_requested, message};
use cluster_proto::v1;
use serde_json::{Value, json};

pub use crate::config::Severity;
use crate::config::WebhookFormat;
use crate::status::events::{json as event_json, time as event_time};

/// Returns the severity of an event.
pub fn severity(event: &v1::Event) -> Severity {
    match event.what.parse::<EventKind>() {
        Ok(EventKind::Revoked) if !is_requested(&event.reason) => Severity::Critical,
        Ok(EventKind::MembersMissing) => Severity::Critical,
        Ok(
            EventKind::CommitsOverridden
            | EventKind::WaitsCancelled
            | EventKind::StrangersEnded
            | EventKind::SnapshotMissing
            | EventKind::CorruptionFound,
        ) => Severity::Warning,
        // The leader withdraws a proposed sync quorum routinely, when a standby disconnects.
        Ok(EventKind::RuleWithdrawn) => Severity::Info,
        _ if event.outcome.parse::<Outcome>() == Ok(Outcome::Failed) => Severity::Warning,
        _ => Severity::Info,
    }
}

/// Whether the event resolves the outage that a critical event reported.
pub fn resolves_outage(event: &v1::Event) -> bool {
    event.what.parse::<EventKind>() == Ok(EventKind::Activated)
}

/// The cluster that an event belongs to.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// The cluster name.
    pub cluster: &'a str,
    /// The cluster id.
    pub id: &'a str,
}

fn summary(source: Source<'_>, event: &v1::Event) -> String {
    let mut text = format!("{}: {}", source.cluster, event.what);
    if !event.member.is_empty() {
        text.push_str(&format!(" {}", event.member));
    }
    if !event.reason.is_empty() {
        text.push_str(&format!(" ({})", message(&event.what, &event.reason)));
    }
    text
}

/// Returns the deduplication key, which is the same for a resent event and for the start and end of
/// an outage.
fn dedup_key(source: Source<'_>, event: &v1::Event) -> String {
    if severity(event) == Severity::Critical || resolves_outage(event) {
        return format!("{}-no-primary", source.id);
    }
    format!("{}-{}", source.id, event.index)
}

/// Returns the path to append to the webhook's URL, and the request body.
pub fn body(
    format: WebhookFormat,
    routing_key: &str,
    source: Source<'_>,
    event: &v1::Event,
) -> (String, Value) {
    let summary = summary(source, event);
    let severity = severity(event).as_str();
    match format {
        WebhookFormat::Json => {
            let mut body = event_json(event);
            body["id"] = json!(format!("{}-{}", source.id, event.index));
            body["cluster"] = json!(source.cluster);
            body["cluster_id"] = json!(source.id);
            body["severity"] = json!(severity);
            body["summary"] = json!(summary);
            (String::new(), body)
        }
        WebhookFormat::Pagerduty => {
            let action = if resolves_outage(event) {
                "resolve"
            } else {
                "trigger"
            };
            let body = json!({
                "routing_key": routing_key,
                "event_action": action,
                "dedup_key": dedup_key(source, event),
                "payload": {
                    "summary": truncate(&summary, 1024),
                    "source": source.cluster,
                    "severity": severity,
                    "timestamp": event_time(event),
                    "component": event.member,
                    "group": source.cluster,
                    "class": event.what,
                    "custom_details": event_json(event),
                },
            });
            (String::new(), body)
        }
        WebhookFormat::Opsgenie if resolves_outage(event) => {
            let path = format!("/{}/close?identifierType=alias", dedup_key(source, event));
            (path, json!({ "source": source.cluster, "note": summary }))
        }
        WebhookFormat::Opsgenie => {
            let priority = match severity {
                "critical" => "P1",
                "warning" => "P3",
                _ => "P5",
            };
            let body = json!({
                "message": truncate(&summary, 130),
                "alias": dedup_key(source, event),
                "description": summary,
                "priority": priority,
                "source": source.cluster,
                "entity": event.member,
                "details": {
                    "what": event.what, "reason": event.reason, "who": event.who,
                    "epoch": event.epoch.to_string(), "index": event.index.to_string(),
                },
            });
            (String::new(), body)
        }
    }
}

/// Truncates `text` to the receiver's limit, in characters.
fn truncate(text: &str, max_chars: usize) -> String {
    text.chars().take(max_chars).collect()
}

#[cfg(test)]
mod tests {
    use cluster_core::model::Epoch;
    use cluster_core::model::cluster::history::HistoryEntry;

    use super::*;

    const SOURCE: Source<'static> = Source {
        cluster: "main",
        id: "c1",
    };

    fn event(what: &str, reason: &str) -> v1::Event {
        let entry = HistoryEntry {
            index: 17,
            at_unix_ms: 0,
            epoch: Epoch(4),
            what: what.to_owned(),
            member: None,
            timeline: None,
            lsn: None,
            reason: reason.to_owned(),
            by: None,
            outage_ms: None,
        };
        v1::Event {
            outcome: entry.outcome().map_or("", <&str>::from).to_owned(),
            index: 17,
            at_unix_ms: 1_795_000_000_000,
            epoch: 4,
            what: what.to_owned(),
            member: "m1".to_owned(),
            reason: reason.to_owned(),
            who: "cluster".to_owned(),
            ..Default::default()
        }
    }

    #[test]
    fn an_outage_is_critical_a_planned_move_is_not() {
        for (what, reason, expected) in [
            ("revoked", "primary-silent", Severity::Critical),
            ("revoked", "switchover", Severity::Info),
            ("activated", "", Severity::Info),
            (
                "request-ended",
                "switchover failed: m2 is unreachable",
                Severity::Warning,
            ),
            (
                "request-ended",
                "failover: Successfully failed over to \"m2\"",
                Severity::Info,
            ),
            ("schedule-dropped", "too late", Severity::Warning),
            ("waits-cancelled", "2 commits", Severity::Warning),
            ("backup-failed", "no space", Severity::Warning),
            ("members-missing", "of n1", Severity::Critical),
        ] {
            assert_eq!(severity(&event(what, reason)), expected, "{what} {reason}");
        }
    }

    #[test]
    fn pagerduty_trigger_and_resolve_share_one_key() {
        let payload = |sent: &v1::Event| body(WebhookFormat::Pagerduty, "R1", SOURCE, sent).1;
        let begin = payload(&event("revoked", "primary-silent"));
        let end = payload(&event("activated", ""));
        assert_eq!(begin["event_action"], "trigger");
        assert_eq!(begin["routing_key"], "R1");
        assert_eq!(begin["payload"]["severity"], "critical");
        assert_eq!(
            begin["payload"]["summary"],
            "main: revoked m1 (automatic failover started: primary-silent)"
        );
        assert_eq!(end["event_action"], "resolve");
        assert_eq!(begin["dedup_key"], end["dedup_key"]);
        let other = payload(&event("schedule-dropped", "too late"));
        assert_eq!(other["dedup_key"], "c1-17");
    }

    #[test]
    fn opsgenie_gets_an_alert_it_can_close() {
        let payload = |sent: &v1::Event| body(WebhookFormat::Opsgenie, "", SOURCE, sent);
        let (path, begin) = payload(&event("revoked", &"x".repeat(200)));
        assert_eq!(
            (path.as_str(), begin["priority"].as_str()),
            ("", Some("P1"))
        );
        assert_eq!(begin["message"].as_str().map(str::len), Some(130));
        let (path, _) = payload(&event("activated", ""));
        assert_eq!(path, "/c1-no-primary/close?identifierType=alias");
    }

    #[test]
    fn plain_json_payload_has_event_and_cluster() {
        let (_, body) = body(
            WebhookFormat::Json,
            "",
            SOURCE,
            &event("paused", "root@db1"),
        );
        assert_eq!(body["id"], "c1-17");
        assert_eq!(body["severity"], "info");
        assert_eq!(body["what"], "paused");
        assert_eq!(body["time"], "2026-11-18T11:06:40.000000+00:00");
    }
}
