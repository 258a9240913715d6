//! Cascading replication.

use std::collections::BTreeMap;

use cluster_core::base::postgres::Follows;
use cluster_core::{
    Action, ClusterState, Epoch, MemberName, MemberVerdict, PostgresStatus, ReceivedReport,
    Settings,
};

use super::clone::member_b;
use crate::cluster::{name, serving};
use crate::failover::decisions::{Fixture, standby};

/// Returns a standby that is attached to `member` in epoch 1, and may be streaming from it.
fn follows(member: &str, streams: bool) -> PostgresStatus {
    let mut own = standby(200);
    if let PostgresStatus::Standby(own) = &mut own {
        own.follows = Some(Follows {
            member: name(member),
            epoch: Epoch(1),
        });
        if !streams {
            own.receiver = None;
            own.unattached_for_ms = Some(6_000);
        }
    }
    own
}

fn tagged(tags: &[(&str, &str)]) -> ClusterState {
    let mut state = serving();
    for (member, source) in tags {
        let own = state.settings.members.entry(name(member)).or_default();
        let source = (*source).to_owned();
        own.tags.insert("replicatefrom".to_owned(), source);
    }
    state
}

fn reports(c: PostgresStatus) -> BTreeMap<MemberName, ReceivedReport> {
    let mut reports = Fixture::new().reports;
    if let Some(seen) = reports.get_mut(&name("c")) {
        seen.report_mut().postgres = c;
    }
    reports
}

fn attached_to(verdict: &MemberVerdict) -> Option<String> {
    match &verdict.action {
        Action::Attach { to, .. } => Some(to.to_string()),
        Action::Idle => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn streams_from_tagged_upstream_while_it_has_primary_wal() {
    let state = tagged(&[("b", "c")]);
    let upstream = |own: &PostgresStatus, c: PostgresStatus| {
        attached_to(&member_b(&state, own, None, false, &reports(c)))
    };
    let to_c = Some("c".to_owned());
    let to_a = Some("a".to_owned());
    assert_eq!(upstream(&follows("a", true), follows("a", true)), to_c);
    assert_eq!(
        upstream(&follows("c", true), follows("a", true)),
        None,
        "keeps its upstream"
    );
    // An upstream that delivers WAL is kept, whatever it reports.
    assert_eq!(upstream(&follows("c", true), PostgresStatus::Empty), None);
    assert_eq!(
        upstream(&follows("a", true), follows("a", false)),
        None,
        "c is not streaming"
    );
    // The two would wait for each other.
    assert_eq!(upstream(&follows("a", true), follows("b", true)), None);
    assert_eq!(upstream(&follows("c", true), follows("b", true)), to_a);
    let verdict = member_b(
        &state,
        &follows("c", false),
        None,
        false,
        &reports(follows("a", true)),
    );
    assert_eq!(
        attached_to(&verdict),
        to_a,
        "falls back to the primary after the timeout"
    );
    assert_eq!(verdict.reason.code(), "leaves-source");
}

#[test]
fn cascading_standby_is_not_synchronous_and_cycles_are_rejected() {
    let state = tagged(&[("b", "c")]);
    assert_eq!(state.sync_priority(&name("b")), 0);
    assert_eq!(
        state.tags_of(&name("b")).priority(),
        1,
        "can still be promoted"
    );
    let looped = tagged(&[("b", "c"), ("c", "b")]);
    let verdict = member_b(
        &looped,
        &follows("a", true),
        None,
        false,
        &reports(follows("a", true)),
    );
    assert_eq!(attached_to(&verdict), None, "{verdict:?}");
    let problems = |state: &ClusterState| state.settings.problems_among(&state.kinds());
    assert_eq!(
        problems(&state),
        Settings::default().problems_among(&state.kinds())
    );
    let found = problems(&looped);
    assert!(
        found
            .iter()
            .any(|problem| problem.contains("replicatefrom")
                && problem.contains("replication cycle")),
        "{found:?}"
    );
    let found = problems(&tagged(&[("b", "z")]));
    assert!(
        found
            .iter()
            .any(|problem| problem.contains("no database member z")),
        "{found:?}"
    );
}
