//! Commits that bypassed synchronous replication are recorded once, for the current primary, at a
//! limited rate.

use std::collections::BTreeMap;

use cluster_core::change::{Applied, Command, Stamp, apply};
use cluster_core::decide::bypass::{EVERY, tell};
use cluster_core::decide::cluster::RULES;
use cluster_core::decide::{Reason, Verdict};
use cluster_core::model::NodeId;
use cluster_core::model::member::Health;
use cluster_core::model::view::ClusterView;

use crate::cluster::name;
use crate::decisions::Look;

/// 2026-11-23 06:00:00 UTC.
const NOW: u64 = 1_795_413_600_000;
const OVERRIDE: &str = "role app: synchronous_commit=off";

struct Watch {
    look: Look,
    now: u64,
    index: u64,
}

impl Watch {
    fn new() -> Watch {
        let mut fixture = Look::new();
        fixture.report("a").health.commits_watched = true;
        let (now, index) = (NOW, 100);
        Watch {
            look: fixture,
            now,
            index,
        }
    }

    fn health(&mut self) -> &mut Health {
        &mut self.look.report("a").health
    }

    fn judge(&self) -> Verdict {
        let ages = BTreeMap::new();
        let (state, reports) = (&self.look.state, &self.look.reports);
        let view = ClusterView::settled(NodeId(2), state, reports, &[], &ages);
        tell(&ClusterView {
            wall_unix_ms: Some(self.now),
            ..view
        })
    }

    /// Commits the pending record and returns the new history entries.
    fn told(&mut self) -> Vec<(String, String)> {
        let before = self.look.state.history.len();
        let verdict = self.judge();
        let Verdict::Propose(command, Reason::CommitsBypassed(primary)) = verdict else {
            panic!("expected a record: {verdict:?}");
        };
        assert_eq!(primary, name("a"));
        self.commit(*command);
        assert_eq!(self.judge(), Verdict::Pass, "recorded only once");
        let new = &self.look.state.history[before..];
        let line = |entry: &cluster_core::model::state::HistoryEntry| {
            assert_eq!(entry.member, Some(name("a")));
            (entry.what.clone(), entry.reason.clone())
        };
        new.iter().map(line).collect()
    }

    fn commit(&mut self, command: Command) {
        self.index += 1;
        let stamp = Stamp {
            version: 1,
            at_unix_ms: self.now,
            command,
        };
        let done = apply(&mut self.look.state, self.index, &stamp);
        assert_eq!(done, Ok(Applied::Changed));
    }

    fn later(&mut self) {
        self.now += u64::try_from(EVERY.as_millis()).expect("fits in u64");
    }
}

#[test]
fn an_override_is_told_and_its_end_too() {
    let mut cluster = Watch::new();
    assert_eq!(cluster.judge(), Verdict::Pass, "nothing to record");
    cluster.health().commit_overrides = vec![OVERRIDE.to_owned()];
    let entries = cluster.told();
    assert_eq!(entries.len(), 1, "{entries:?}");
    assert_eq!(entries[0].0, "commits-overridden");
    assert!(entries[0].1.contains(OVERRIDE), "{entries:?}");

    cluster.health().commit_overrides.clear();
    assert_eq!(
        cluster.judge(),
        Verdict::Pass,
        "rate-limited to once per minute"
    );
    cluster.later();
    let entries = cluster.told();
    assert!(entries[0].1.contains("waits again"), "{entries:?}");
    cluster.later();
    assert_eq!(cluster.judge(), Verdict::Pass);
}

#[test]
fn counters_are_told_by_what_was_added_and_begin_anew_with_the_daemon() {
    let mut cluster = Watch::new();
    cluster.health().cancelled_waits = 3;
    cluster.health().strangers_ended = 1;
    let entries = cluster.told();
    assert!(entries[0].1.starts_with("3 commits"), "{entries:?}");
    assert!(entries[1].1.starts_with("1 connections"), "{entries:?}");

    cluster.later();
    cluster.health().cancelled_waits = 5;
    let entries = cluster.told();
    assert_eq!(entries.len(), 1, "{entries:?}");
    assert!(entries[0].1.starts_with("2 commits"), "{entries:?}");

    cluster.later();
    cluster.look.report("a").daemon_start = "second start".to_owned();
    cluster.health().cancelled_waits = 1;
    cluster.health().strangers_ended = 0;
    let entries = cluster.told();
    assert!(entries[0].1.starts_with("1 commits"), "{entries:?}");
}

#[test]
fn what_was_not_looked_at_says_nothing() {
    let mut cluster = Watch::new();
    cluster.health().commit_overrides = vec![OVERRIDE.to_owned()];
    cluster.told();
    cluster.later();
    // A daemon that has just started has not checked for overrides yet.
    cluster.look.report("a").daemon_start = "second start".to_owned();
    cluster.health().commit_overrides.clear();
    cluster.health().commits_watched = false;
    assert_eq!(cluster.judge(), Verdict::Pass);
}

#[test]
fn of_another_than_the_primary_nothing_is_told() {
    let mut cluster = Watch::new();
    cluster.health().cancelled_waits = 1;
    let Verdict::Propose(command, _) = cluster.judge() else {
        panic!("expected a proposal");
    };
    let Command::TellBypass(mut record) = *command else {
        panic!("unexpected command");
    };
    record.member = name("b");
    let stamp = Stamp {
        version: 1,
        at_unix_ms: NOW,
        command: Command::TellBypass(record),
    };
    let before = cluster.look.state.clone();
    assert!(apply(&mut cluster.look.state, 101, &stamp).is_err());
    assert_eq!(cluster.look.state, before);
}

#[test]
fn writes_that_wait_do_not_hold_it_up() {
    let position = |wanted: &str| RULES.iter().position(|rule| rule.name == wanted);
    assert!(position("commits-bypassed") < position("writes-wait"));
    assert!(position("commits-bypassed").is_some());
}
