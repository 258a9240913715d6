//! Commits that bypassed synchronous replication are recorded once, for the current primary, at a
//! limited rate.

use std::collections::BTreeMap;

use cluster_core::features::replication::leader::bypass::{MIN_RECORD_INTERVAL, record};
use cluster_core::{
    Applied, ClusterView, Command, Health, NodeId, RULES, Reason, StampedCommand, Verdict,
};

use crate::cluster::name;
use crate::failover::decisions::Fixture;
use crate::typed_events::apply;

/// 2026-11-23 06:00:00 UTC.
const NOW: u64 = 1_795_413_600_000;
const OVERRIDE: &str = "role app: synchronous_commit=off";

struct BypassFixture {
    fixture: Fixture,
    now: u64,
    index: u64,
}

impl BypassFixture {
    fn new() -> BypassFixture {
        let mut fixture = Fixture::new();
        fixture.report("a").health.replication.commits_watched = true;
        let (now, index) = (NOW, 100);
        BypassFixture {
            fixture,
            now,
            index,
        }
    }

    fn health(&mut self) -> &mut Health {
        &mut self.fixture.report("a").health
    }

    fn decide(&self) -> Verdict {
        let ages = BTreeMap::new();
        let (state, reports) = (&self.fixture.state, &self.fixture.reports);
        let view = ClusterView::settled(NodeId(2), state, reports, &[], &ages);
        record(&ClusterView {
            wall_unix_ms: Some(self.now),
            ..view
        })
    }

    /// Commits the pending record and returns the new history entries.
    fn record(&mut self) -> Vec<(String, String)> {
        let before = self.fixture.state.history.len();
        let verdict = self.decide();
        let Verdict::Propose(command, Reason::CommitsBypassed(primary)) = verdict else {
            panic!("expected a record: {verdict:?}");
        };
        assert_eq!(primary, name("a"));
        self.commit(*command);
        assert_eq!(self.decide(), Verdict::Pass, "recorded only once");
        let new = &self.fixture.state.history[before..];
        let line = |entry: &cluster_core::features::history::entry::HistoryEntry| {
            assert_eq!(entry.member, Some(name("a")));
            (entry.what.to_string(), entry.reason.clone())
        };
        new.iter().map(line).collect()
    }

    fn commit(&mut self, command: Command) {
        self.index += 1;
        let stamp = StampedCommand {
            version: 1,
            at_unix_ms: self.now,
            command,
        };
        let done = apply(&mut self.fixture.state, self.index, &stamp);
        assert_eq!(done, Ok(Applied::Changed));
    }

    fn skip_interval(&mut self) {
        self.now += u64::try_from(MIN_RECORD_INTERVAL.as_millis()).expect("fits in u64");
    }
}

#[test]
fn commit_override_and_its_end_are_reported() {
    let mut cluster = BypassFixture::new();
    assert_eq!(cluster.decide(), Verdict::Pass, "nothing to record");
    cluster.health().replication.commit_overrides = vec![OVERRIDE.to_owned()];
    let entries = cluster.record();
    assert_eq!(entries.len(), 1, "{entries:?}");
    assert_eq!(entries[0].0, "commits-overridden");
    assert!(entries[0].1.contains(OVERRIDE), "{entries:?}");

    cluster.health().replication.commit_overrides.clear();
    assert_eq!(
        cluster.decide(),
        Verdict::Pass,
        "rate-limited to once per minute"
    );
    cluster.skip_interval();
    let entries = cluster.record();
    assert!(entries[0].1.contains("any longer"), "{entries:?}");
    cluster.skip_interval();
    assert_eq!(cluster.decide(), Verdict::Pass);
}

#[test]
fn counters_are_reported_as_deltas_and_reset_with_daemon() {
    let mut cluster = BypassFixture::new();
    cluster.health().replication.cancelled_waits = 3;
    cluster.health().replication.strangers_ended = 1;
    let entries = cluster.record();
    assert!(entries[0].1.starts_with("3 commits"), "{entries:?}");
    assert!(entries[1].1.starts_with("1 connections"), "{entries:?}");

    cluster.skip_interval();
    cluster.health().replication.cancelled_waits = 5;
    let entries = cluster.record();
    assert_eq!(entries.len(), 1, "{entries:?}");
    assert!(entries[0].1.starts_with("2 commits"), "{entries:?}");

    cluster.skip_interval();
    cluster.fixture.report("a").daemon_start = "second start".to_owned();
    cluster.health().replication.cancelled_waits = 1;
    cluster.health().replication.strangers_ended = 0;
    let entries = cluster.record();
    assert!(entries[0].1.starts_with("1 commits"), "{entries:?}");
}

#[test]
fn unchecked_overrides_are_not_reported_as_ended() {
    let mut cluster = BypassFixture::new();
    cluster.health().replication.commit_overrides = vec![OVERRIDE.to_owned()];
    cluster.record();
    cluster.skip_interval();
    // A daemon that has just started has not checked for overrides yet.
    cluster.fixture.report("a").daemon_start = "second start".to_owned();
    cluster.health().replication.commit_overrides.clear();
    cluster.health().replication.commits_watched = false;
    assert_eq!(cluster.decide(), Verdict::Pass);
}

#[test]
fn bypass_report_for_non_primary_is_rejected() {
    let mut cluster = BypassFixture::new();
    cluster.health().replication.cancelled_waits = 1;
    let Verdict::Propose(command, _) = cluster.decide() else {
        panic!("expected a proposal");
    };
    let Command::ReportBypass(mut record) = *command else {
        panic!("unexpected command");
    };
    record.member = name("b");
    let stamp = StampedCommand {
        version: 1,
        at_unix_ms: NOW,
        command: Command::ReportBypass(record),
    };
    let before = cluster.fixture.state.clone();
    assert!(apply(&mut cluster.fixture.state, 101, &stamp).is_err());
    assert_eq!(cluster.fixture.state, before);
}

#[test]
fn blocked_writes_do_not_delay_bypass_report() {
    let position = |wanted: &str| RULES.iter().position(|rule| rule.name == wanted);
    assert!(position("commits-bypassed") < position("writes-wait"));
    assert!(position("commits-bypassed").is_some());
}
