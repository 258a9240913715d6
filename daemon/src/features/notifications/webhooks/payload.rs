//! The severity of an event, and the request body for each webhook format.

use cluster_core::base::finding::Code;
use cluster_core::features::history::entry::Outcome;
use cluster_core::{ChangeKind, Detail, EventKind, PrimaryChange};
use cluster_proto::v1;
use serde_json::{Value, json};

use crate::config::Service;
pub use crate::config::Severity;
use crate::features::history::events::{content, json as event_json, time as event_time};

// Field limits. The services count characters; counting bytes is safe for any definition of one.
// Sources: PagerDuty's "Events API v2 Overview" and Opsgenie's "Alerts and Alert Fields".
const PAGERDUTY_SUMMARY: usize = 1024;
const OPSGENIE_MESSAGE: usize = 130;
const OPSGENIE_SOURCE: usize = 100;
/// Also used for the note of a closed alert, which may be longer.
const OPSGENIE_DESCRIPTION: usize = 15_000;
/// The reason and the actor in an alert's details. Opsgenie allows 8000 characters for all details
/// together, and PagerDuty 512 KB for the request.
const DETAIL_REASON: usize = 7000;
const DETAIL_ACTOR: usize = 512;

/// Below the smallest limit of the chats that accept Slack's format, Discord's 2000 characters.
const CHAT_TEXT: usize = 1500;

/// Returns the severity of an event, given the changes of primary in its history.
pub fn severity(event: &v1::Event, changes: &[PrimaryChange]) -> Severity {
    if let Some(code) = problem(event) {
        return if Code::of(&code).is_critical() {
            Severity::Critical
        } else {
            Severity::Warning
        };
    }
    let mut changes = changes.iter();
    let is_failure = changes.any(|change| change.failure_index == Some(event.index));
    match content(event).kind {
        EventKind::Revoked | EventKind::Released if is_failure => Severity::Critical,
        EventKind::MembersMissing => Severity::Critical,
        EventKind::CommitsOverridden
        | EventKind::WaitsCancelled
        | EventKind::StrangersEnded
        | EventKind::SnapshotMissing
        | EventKind::CorruptionFound => Severity::Warning,
        // The leader withdraws a proposed sync quorum routinely, when a standby disconnects.
        EventKind::QuorumWithdrawn => Severity::Info,
        _ if event.outcome.parse::<Outcome>() == Ok(Outcome::Failed) => Severity::Warning,
        _ => Severity::Info,
    }
}

/// Whether the event resolves the outage that a critical event reported.
pub fn resolves_outage(event: &v1::Event) -> bool {
    content(event).kind == EventKind::Activated
}

/// The code, if the event starts or ends a lasting problem.
fn problem(event: &v1::Event) -> Option<String> {
    match content(event).detail {
        Detail::Problem(code) => Some(code),
        _ => None,
    }
}

/// Whether the event closes an incident.
fn resolves(event: &v1::Event) -> bool {
    resolves_outage(event) || content(event).kind == EventKind::ProblemEnded
}

/// Whether the event completes a planned change of primary in which nothing failed.
pub fn ends_planned_change(event: &v1::Event, changes: &[PrimaryChange]) -> bool {
    changes.iter().any(|change| {
        matches!(
            change.kind,
            ChangeKind::Switchover
                | ChangeKind::Restart
                | ChangeKind::Bootstrap
                | ChangeKind::Upgrade
                | ChangeKind::Restore
                | ChangeKind::SiteSwitchover
                | ChangeKind::Shutdown
        ) && change.failure_index.is_none()
            && change
                .activation
                .is_some_and(|end| end.index == event.index)
    })
}

/// Where an event comes from, and what its place in the history adds to it.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// The cluster name.
    pub cluster: &'a str,
    /// The cluster id.
    pub id: &'a str,
    /// The number of earlier events with the same log index.
    pub ordinal: usize,
    /// The event's severity.
    pub severity: Severity,
    /// The change of primary that the event begins or completes.
    pub change: Option<&'a v1::PrimaryChange>,
}

/// Returns an id that differs between events and is the same for a resent one.
fn event_id(source: Source<'_>, event: &v1::Event) -> String {
    match source.ordinal {
        0 => format!("{}-{}", source.id, event.index),
        ordinal => format!("{}-{}-{ordinal}", source.id, event.index),
    }
}

fn summary(source: Source<'_>, event: &v1::Event) -> String {
    let (member, message) = (&event.member, content(event).message());
    let subject = match content(event).kind {
        EventKind::ProblemStarted | EventKind::ProblemEnded => {
            return format!("{}: {message}", source.cluster);
        }
        EventKind::Revoked | EventKind::Released if source.severity == Severity::Critical => {
            format!("primary {member} is lost")
        }
        EventKind::Revoked | EventKind::Released => {
            format!("{member} is no longer the primary")
        }
        EventKind::Activated => format!("primary {member} accepts writes"),
        EventKind::MembersMissing => "failover is blocked".to_owned(),
        _ => format!("{} {member}", event.what),
    };
    let detail = if message.is_empty() {
        message
    } else {
        format!(" ({message})")
    };
    format!("{}: {}{detail}", source.cluster, subject.trim_end())
}

/// Returns the deduplication key, which is the same for a resent event and for the start and end of
/// an outage.
fn dedup_key(source: Source<'_>, event: &v1::Event) -> String {
    if let Some(code) = problem(event) {
        // A missing primary is one incident, whichever event reports it first.
        if !matches!(Code::of(&code), Code::Primary | Code::FailoverBlocked) {
            return format!("{}-{code}-{}", source.id, event.member);
        }
    }
    if source.severity == Severity::Critical || resolves_outage(event) {
        return format!("{}-no-primary", source.id);
    }
    event_id(source, event)
}

/// Returns the path to append to the webhook's URL, and the request body.
pub fn body(
    format: Service,
    routing_key: &str,
    source: Source<'_>,
    event: &v1::Event,
) -> (String, Value) {
    let summary = summary(source, event);
    let severity = source.severity.as_str();
    let details = v1::Event {
        reason: truncate(&event.reason, DETAIL_REASON).to_owned(),
        who: truncate(&event.who, DETAIL_ACTOR).to_owned(),
        ..event.clone()
    };
    let with_change = |event: &v1::Event| {
        let mut fields = event_json(event);
        if let Some(change) = source.change {
            fields["change"] = json!(change);
        }
        fields
    };
    // Opsgenie's fields are plain text.
    let description = match source.change {
        Some(change) => format!("{summary}\n{}", json!(change)),
        None => summary.clone(),
    };
    match format {
        Service::Json => {
            let mut body = with_change(event);
            body["id"] = json!(event_id(source, event));
            body["cluster"] = json!(source.cluster);
            body["cluster_id"] = json!(source.id);
            body["severity"] = json!(severity);
            body["summary"] = json!(summary);
            if let Some(code) = problem(event) {
                body["code"] = json!(code);
            }
            (String::new(), body)
        }
        Service::Slack => (
            String::new(),
            json!({ "text": chat_text(source, event, &summary) }),
        ),
        Service::Pagerduty => {
            let action = if resolves(event) {
                "resolve"
            } else {
                "trigger"
            };
            let body = json!({
                "routing_key": routing_key,
                "event_action": action,
                "dedup_key": dedup_key(source, event),
                "payload": {
                    "summary": truncate(&summary, PAGERDUTY_SUMMARY),
                    "source": source.cluster,
                    "severity": severity,
                    "timestamp": event_time(event),
                    "component": event.member,
                    "group": source.cluster,
                    "class": event.what,
                    "custom_details": with_change(&details),
                },
            });
            (String::new(), body)
        }
        Service::Opsgenie | Service::Jsm if resolves(event) => {
            let path = format!("/{}/close?identifierType=alias", dedup_key(source, event));
            let body = json!({
                "source": truncate(source.cluster, OPSGENIE_SOURCE),
                "note": truncate(&description, OPSGENIE_DESCRIPTION),
            });
            (path, body)
        }
        Service::Opsgenie | Service::Jsm => {
            let priority = match severity {
                "critical" => "P1",
                "warning" => "P3",
                _ => "P5",
            };
            let body = json!({
                "message": truncate(&summary, OPSGENIE_MESSAGE),
                "alias": dedup_key(source, event),
                "description": truncate(&description, OPSGENIE_DESCRIPTION),
                "priority": priority,
                "source": truncate(source.cluster, OPSGENIE_SOURCE),
                "entity": event.member,
                "details": {
                    "what": event.what, "reason": details.reason, "who": details.who,
                    "epoch": event.epoch.to_string(), "index": event.index.to_string(),
                },
            });
            (String::new(), body)
        }
    }
}

/// A chat message, in which a user's text can neither form a link nor mention anyone.
fn chat_text(source: Source<'_>, event: &v1::Event, summary: &str) -> String {
    let escapes = [
        ("&", "&amp;"),
        ("<", "&lt;"),
        (">", "&gt;"),
        ("@", "@\u{200b}"),
        ("](", "] ("),
    ];
    let text = escapes.iter().fold(summary.to_owned(), |text, (from, to)| {
        text.replace(from, to)
    });
    let text = truncate(&text, CHAT_TEXT);
    if resolves(event) || source.severity == Severity::Info {
        return text.to_owned();
    }
    format!(
        "[{}] {text}\nSee `clusterctl status`.",
        source.severity.as_str()
    )
}

/// Truncates `text` at a character boundary.
fn truncate(text: &str, max_bytes: usize) -> &str {
    let mut end = max_bytes.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

#[cfg(test)]
mod tests {
    use cluster_core::Epoch;
    use cluster_core::features::history::entry::HistoryEntry;
    use cluster_core::features::history::reader::primary_changes;

    use super::*;

    const SOURCE: Source<'static> = Source {
        cluster: "main",
        id: "c1",
        ordinal: 0,
        change: None,
        severity: Severity::Warning,
    };

    const OUTAGE: Source<'static> = Source {
        severity: Severity::Critical,
        ..SOURCE
    };

    fn entry(what: &str, reason: &str) -> HistoryEntry {
        HistoryEntry {
            index: 17,
            at_unix_ms: 0,
            epoch: Epoch(4),
            what: what.into(),
            member: None,
            timeline: None,
            lsn: None,
            reason: reason.to_owned(),
            by: None,
            outage_ms: None,
            detail: None,
        }
    }

    fn event(what: &str, reason: &str) -> v1::Event {
        let entry = entry(what, reason);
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
            ("released", "postgres-crashed", Severity::Critical),
            ("released", "a volume is missing", Severity::Critical),
            ("released", "restart", Severity::Info),
            ("released", "demote-cluster", Severity::Info),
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
            let changes = primary_changes(&[entry(what, reason)], false, false);
            assert_eq!(
                severity(&event(what, reason), &changes),
                expected,
                "{what} {reason}"
            );
        }
    }

    #[test]
    fn pagerduty_trigger_and_resolve_share_one_key() {
        let payload = |sent: &v1::Event| body(Service::Pagerduty, "R1", SOURCE, sent).1;
        let lost = event("revoked", "primary-silent");
        let (_, begin) = body(Service::Pagerduty, "R1", OUTAGE, &lost);
        let end = payload(&event("activated", ""));
        assert_eq!(begin["event_action"], "trigger");
        assert_eq!(begin["routing_key"], "R1");
        assert_eq!(begin["payload"]["severity"], "critical");
        assert_eq!(
            begin["payload"]["summary"],
            "main: primary m1 is lost (automatic failover started: the primary stopped responding)"
        );
        assert_eq!(end["event_action"], "resolve");
        assert_eq!(begin["dedup_key"], end["dedup_key"]);
        let other = payload(&event("schedule-dropped", "too late"));
        assert_eq!(other["dedup_key"], "c1-17");
    }

    #[test]
    fn a_problem_is_one_incident_and_plain_text_in_a_chat() {
        let [start, end] =
            ["problem-started", "problem-ended"].map(|what| event(what, "daemon: <!channel>"));
        assert_eq!(severity(&end, &[]), Severity::Warning);
        let [opened, closed] = [&start, &end].map(|it| body(Service::Pagerduty, "", SOURCE, it).1);
        assert_eq!(opened["dedup_key"], "c1-daemon-m1");
        assert_eq!(closed["dedup_key"], opened["dedup_key"]);
        assert_eq!(closed["event_action"], "resolve");
        let chat = body(Service::Slack, "", SOURCE, &end).1;
        assert_eq!(chat, json!({ "text": "main: &lt;!channel&gt;" }));
    }

    #[test]
    fn opsgenie_gets_an_alert_it_can_close() {
        let payload = |sent: &v1::Event| body(Service::Opsgenie, "", OUTAGE, sent);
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
    fn long_text_is_cut_to_each_limit() {
        let length = |value: &Value| value.as_str().expect("text").len();
        for filler in ["x", "é", "🐘", "\u{1}"] {
            let mut long = event("backup-failed", &filler.repeat(300_000));
            long.who = long.reason.clone();
            let (_, alert) = body(Service::Pagerduty, "R1", SOURCE, &long);
            assert!(length(&alert["payload"]["summary"]) <= 1024);
            assert!(alert.to_string().len() < 512_000);
            let (_, alert) = body(Service::Opsgenie, "", SOURCE, &long);
            assert!(length(&alert["message"]) <= 130);
            assert!(length(&alert["description"]) <= 15_000);
            let details = alert["details"].as_object().expect("an object");
            let sizes = details.iter().map(|(key, value)| key.len() + length(value));
            assert!(sizes.sum::<usize>() <= 8000);
        }
    }

    #[test]
    fn every_format_carries_the_change_of_primary() {
        let change = v1::PrimaryChange {
            outage_ms: Some(60_123),
            ..Default::default()
        };
        let source = Source {
            change: Some(&change),
            ..OUTAGE
        };
        for format in [Service::Json, Service::Pagerduty, Service::Opsgenie] {
            for what in ["released", "activated"] {
                let (_, sent) = body(format, "", source, &event(what, ""));
                assert!(sent.to_string().contains("60123"), "{sent}");
            }
        }
    }

    #[test]
    fn events_of_one_log_entry_have_different_ids() {
        let second = Source {
            ordinal: 1,
            ..SOURCE
        };
        let sent = event("backup-failed", "");
        let (_, plain) = body(Service::Json, "", second, &sent);
        assert_eq!(plain["id"], "c1-17-1");
        let (_, alert) = body(Service::Pagerduty, "", second, &sent);
        assert_eq!(alert["dedup_key"], "c1-17-1");
    }

    #[test]
    fn plain_json_payload_has_event_and_cluster() {
        let (_, body) = body(Service::Json, "", SOURCE, &event("paused", "root@db1"));
        assert_eq!(body["id"], "c1-17");
        assert_eq!(body["severity"], "warning");
        assert_eq!(body["what"], "paused");
        assert_eq!(body["time"], "2026-11-18T11:06:40.000000+00:00");
    }
}
