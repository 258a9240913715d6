//! Combines the answers of another cluster's servers into one result, including the lag.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cluster_core::features::sites::state::{Lag, RemoteProbe, RemoteServer};
use cluster_core::{Lsn, WalEnd};
use cluster_host::clock::millis;
use cluster_postgres::{Lineage, RemoteStatus};
use tokio::time::Instant;

/// An older answer says nothing about the server's current state.
pub(super) const MAX_AGE: Duration = Duration::from_secs(3);
/// Beyond this many samples, neighbors are merged. That can overstate the lag, but never hide it.
const MAX_SAMPLES: usize = 1024;
/// The longest error in a report, in bytes.
const MAX_ERROR_BYTES: usize = 600;

/// The result of one query of one host.
pub(super) struct Answer {
    pub host: String,
    pub at: Instant,
    pub at_unix_ms: u64,
    pub result: Result<RemoteStatus, String>,
}

/// What is known about one target.
pub(super) struct Tracker {
    target: String,
    /// The latest answer of each host.
    answers: BTreeMap<String, Answer>,
    /// When a primary with our database last answered, in Unix milliseconds, and its position.
    contact: Option<(u64, WalEnd)>,
    /// The primary's positions that we have not reached, and when each was first seen.
    missing: VecDeque<(Instant, Lsn)>,
}

fn end_of(status: &RemoteStatus) -> WalEnd {
    WalEnd {
        timeline: status.lineage.timeline,
        lsn: status.lineage.end,
    }
}

impl Tracker {
    pub fn new(target: String) -> Tracker {
        Tracker {
            target,
            answers: BTreeMap::new(),
            contact: None,
            missing: VecDeque::new(),
        }
    }

    pub fn record(&mut self, answer: Answer) {
        self.answers.insert(answer.host.clone(), answer);
    }

    /// The current result. `database` is our system identifier, and `own` our WAL if it is known.
    pub fn probe(
        &mut self,
        database: Option<u64>,
        own: Option<&Lineage>,
        now: Instant,
    ) -> RemoteProbe {
        let is_ours = |status: &RemoteStatus| Some(status.lineage.system_identifier) == database;
        let best = self
            .answers
            .values()
            .filter(|answer| now.duration_since(answer.at) <= MAX_AGE)
            .filter_map(|answer| Some((answer, answer.result.as_ref().ok()?)))
            .max_by_key(|(_, status)| (status.is_primary, is_ours(status), end_of(status)));
        let server = best.map(|(_, status)| RemoteServer {
            system_identifier: status.lineage.system_identifier,
            is_primary: status.is_primary,
            end: end_of(status),
            is_in_history: own.is_some_and(|own| {
                own.contains(&status.lineage)
                    && (!status.is_primary || status.lineage.timeline == own.timeline)
            }),
        });
        let mut lag = None;
        let primary = best.filter(|(_, status)| status.is_primary && is_ours(status));
        if let Some((answer, status)) = primary {
            self.contact = Some((answer.at_unix_ms, end_of(status)));
            match own {
                Some(own) if status.lineage.contains(own) => {
                    let sample = (answer.at, status.lineage.end);
                    lag = Some(measure_lag(&mut self.missing, sample, own.end, now));
                }
                Some(_) => self.missing.clear(),
                None => {}
            }
        }
        RemoteProbe {
            target: self.target.clone(),
            server,
            error: server.is_none().then(|| self.error()),
            last_contact_unix_ms: self.contact.map(|(at_unix_ms, _)| at_unix_ms),
            last_end: self.contact.map(|(_, end)| end),
            lag,
        }
    }

    /// Why no server has answered recently.
    fn error(&self) -> String {
        let causes = self.answers.values().map(|answer| match &answer.result {
            Ok(_) => format!("{}: no answer for more than {MAX_AGE:?}", answer.host),
            Err(cause) => format!("{}: {cause}", answer.host),
        });
        let mut text = causes.collect::<Vec<_>>().join("; ");
        if text.is_empty() {
            text = "no server has answered yet".to_owned();
        }
        text.truncate(text.floor_char_boundary(MAX_ERROR_BYTES));
        text
    }
}

fn measure_lag(
    missing: &mut VecDeque<(Instant, Lsn)>,
    (seen_at, flushed): (Instant, Lsn),
    received: Lsn,
    now: Instant,
) -> Lag {
    if missing.back().is_none_or(|(_, last)| *last < flushed) {
        missing.push_back((seen_at, flushed));
    }
    // A new primary may have less WAL than its predecessor.
    missing.retain(|(_, position)| received < *position && received < flushed);
    if missing.len() > MAX_SAMPLES {
        let pairs = missing.make_contiguous().chunks(2);
        let merged: VecDeque<_> = pairs
            .map(|pair| (pair[0].0, pair[pair.len() - 1].1))
            .collect();
        *missing = merged;
    }
    Lag {
        bytes: flushed.0.saturating_sub(received.0),
        ms: missing
            .front()
            .map_or(0, |(since, _)| millis(now.duration_since(*since))),
    }
}

#[cfg(test)]
mod tests {
    use cluster_core::TimelineId;
    use cluster_core::base::wal::timeline::parse_switches;

    use super::*;

    /// Timeline 2 begins at 256.
    fn lineage(timeline: u32, end: u64) -> Lineage {
        let history = if timeline == 1 { "" } else { "1\t0/100\tno\n" };
        Lineage {
            system_identifier: 7,
            timeline: TimelineId(timeline),
            end: Lsn(end),
            history: parse_switches(history).expect("valid"),
        }
    }

    fn answer(host: &str, at: Instant, is_primary: bool, lineage: Lineage) -> Answer {
        Answer {
            host: host.to_owned(),
            at,
            at_unix_ms: 1000,
            result: Ok(RemoteStatus {
                lineage,
                is_primary,
            }),
        }
    }

    #[test]
    fn lag_is_the_age_of_the_oldest_missing_wal_and_expires() {
        let (mut tracker, start) = (Tracker::new("a:1".to_owned()), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        for (second, flushed, received, bytes, ms) in [
            (0, 300, 300, 0, 0),
            (1, 400, 300, 100, 0),
            (2, 500, 350, 150, 1000),
            (3, 500, 400, 100, 1000),
            (4, 500, 500, 0, 0),
        ] {
            tracker.record(answer("a", at(second), true, lineage(2, flushed)));
            let probe = tracker.probe(Some(7), Some(&lineage(2, received)), at(second));
            assert_eq!(probe.lag, Some(Lag { bytes, ms }), "second {second}");
        }
        let stalled = tracker.probe(Some(7), Some(&lineage(2, 500)), at(8));
        assert_eq!((stalled.server, stalled.lag), (None, None));
        assert!(stalled.error.is_some_and(|text| text.contains("no answer")));
        assert_eq!(stalled.last_end.map(|end| end.lsn), Some(Lsn(500)));
    }

    #[test]
    fn only_a_follower_or_our_own_primary_is_in_history() {
        let (own, now) = (lineage(2, 900), Instant::now());
        for (is_primary, other, expected) in [
            (false, lineage(2, 950), true),
            (false, lineage(1, 256), true),
            (false, lineage(1, 257), false),
            (true, lineage(2, 900), true),
            (true, lineage(1, 256), false),
            (true, lineage(3, 900), false),
        ] {
            let mut tracker = Tracker::new("a,b:1".to_owned());
            tracker.record(answer("a", now, false, lineage(1, 10)));
            tracker.record(answer("b", now, is_primary, other.clone()));
            let probe = tracker.probe(Some(7), Some(&own), now);
            let server = probe.server.expect("an answer");
            assert_eq!(
                (server.end.lsn, server.is_in_history),
                (other.end, expected)
            );
            assert_eq!(probe.lag.is_some(), is_primary && expected, "{other:?}");
        }
    }

    #[test]
    fn a_long_lag_needs_bounded_memory() {
        let (mut missing, start) = (VecDeque::new(), Instant::now());
        for second in 0..3000 {
            let now = start + Duration::from_secs(second);
            let lag = measure_lag(&mut missing, (now, Lsn(second + 1)), Lsn::ZERO, now);
            assert_eq!(lag.ms, second * 1000);
            assert!(missing.len() <= MAX_SAMPLES);
        }
    }
}
