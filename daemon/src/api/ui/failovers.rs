//! Groups the events of each failover or switchover into one history entry.

use cluster_proto::v1;
use serde::Serialize;

/// The period from the end of a primary's epoch until a primary accepts writes again. It spans
/// several epochs if a promotion fails.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Failover {
    /// `failover`, `switchover`, `restart` or `restore`.
    kind: &'static str,
    /// The reason recorded when the old primary's epoch ended.
    cause: String,
    from: String,
    /// The new primary; `None` until it accepts writes.
    to: Option<String>,
    at_unix_ms: u64,
    /// Excludes failure detection. `None` while in progress, or if the clock went backwards.
    duration_ms: Option<u64>,
    /// The reason recorded with the last grant, if it adds to `cause`, as possible data loss does.
    note: Option<String>,
}

impl Failover {
    fn begin(event: v1::Event) -> Failover {
        Failover {
            kind: match event.reason.as_str() {
                "switchover" => "switchover",
                "restart" => "restart",
                "restore" => "restore",
                _ => "failover",
            },
            cause: event.reason,
            from: event.member,
            to: None,
            at_unix_ms: event.at_unix_ms,
            duration_ms: None,
            note: None,
        }
    }

    fn finish(&mut self, event: v1::Event) {
        if self.kind == "failover" && self.from == event.member {
            self.kind = "restart";
        }
        self.duration_ms = event.at_unix_ms.checked_sub(self.at_unix_ms);
        self.to = Some(event.member);
    }
}

/// Returns the failovers in `events`. Both are ordered oldest first.
pub(super) fn group(events: impl IntoIterator<Item = v1::Event>) -> Vec<Failover> {
    let mut failovers: Vec<Failover> = Vec::new();
    for event in events {
        let in_progress = failovers.last_mut().filter(|last| last.to.is_none());
        match (event.what.as_str(), in_progress) {
            ("revoked" | "released", None) => failovers.push(Failover::begin(event)),
            ("granted", Some(failover)) if event.reason != failover.cause => {
                failover.note = Some(event.reason);
            }
            ("activated", Some(failover)) => failover.finish(event),
            _ => {}
        }
    }
    failovers
}

#[cfg(test)]
mod tests {
    use super::{Failover, group, v1};

    fn grouped(events: &[(u64, &str, &str, &str)]) -> Vec<Failover> {
        group(
            events
                .iter()
                .map(|&(at_unix_ms, what, member, reason)| v1::Event {
                    at_unix_ms,
                    what: what.to_owned(),
                    member: member.to_owned(),
                    reason: reason.to_owned(),
                    ..v1::Event::default()
                }),
        )
    }

    #[test]
    fn a_failover_with_a_failed_promotion_is_one_entry_and_bootstrap_is_none() {
        let lossy = "promotion-stalled; may be lost: 16 kB";
        let failovers = grouped(&[
            (1, "granted", "a", "first-primary"),
            (2, "activated", "a", ""),
            (1000, "revoked", "a", "primary-silent"),
            (1100, "granted", "b", "primary-silent"),
            (5000, "revoked", "b", "promotion-stalled"),
            (5100, "granted", "c", lossy),
            (5200, "promoted", "c", ""),
            (5300, "activated", "c", ""),
        ]);
        let expected = Failover {
            kind: "failover",
            cause: "primary-silent".to_owned(),
            from: "a".to_owned(),
            to: Some("c".to_owned()),
            at_unix_ms: 1000,
            duration_ms: Some(4300),
            note: Some(lossy.to_owned()),
        };
        assert_eq!(failovers, [expected]);
    }

    #[test]
    fn switchovers_restarts_and_unfinished_failovers_are_distinguished() {
        let failovers = grouped(&[
            (10, "revoked", "a", "switchover"),
            (20, "released", "a", "fenced"),
            (30, "granted", "b", "switchover"),
            (40, "activated", "b", ""),
            (60, "released", "b", "crashed"),
            (50, "activated", "b", ""),
            (70, "revoked", "b", "primary-silent"),
            (80, "granted", "a", "primary-silent"),
        ]);
        let seen: Vec<_> = failovers
            .iter()
            .map(|entry| (entry.kind, entry.to.as_deref(), entry.duration_ms))
            .collect();
        let expected = [
            ("switchover", Some("b"), Some(30)),
            ("restart", Some("b"), None),
            ("failover", None, None),
        ];
        assert_eq!(seen, expected);
        assert!(failovers.iter().all(|entry| entry.note.is_none()));
    }
}
