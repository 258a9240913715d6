//! Synthetic histories: valid ones, and one for each anomaly.

use super::super::tests::history;
use super::*;

const LEVELS: [Isolation; 3] = Isolation::ALL;

fn anomalies(text: &str, isolation: Isolation) -> Vec<String> {
    let verdict = check(&history(text), isolation);
    assert!(verdict.unknown.is_empty(), "{verdict}");
    let found = verdict.violations.into_iter();
    found.map(|finding| finding.anomaly).collect()
}

/// The isolation levels at which `anomaly` is reported as a violation.
fn forbidden_at(text: &str, anomaly: &str) -> Vec<Isolation> {
    let levels = LEVELS.into_iter();
    levels
        .filter(|level| {
            let found = anomalies(text, *level);
            found.iter().any(|name| name.starts_with(anomaly))
        })
        .collect()
}

/// A transaction that overlaps no other.
fn alone(process: i64, value: &str) -> String {
    format!("{process} invoke txn {value} / {process} ok txn {value} / ")
}

/// Two concurrent transactions.
fn together(one: &str, other: &str) -> String {
    format!("1 invoke txn {one} / 2 invoke txn {other} / 1 ok txn {one} / 2 ok txn {other} / ")
}

#[test]
fn valid_histories_pass_at_every_isolation_level() {
    let one_after_the_other = alone(0, "[[:append 1 1] [:r 1 [1]]]")
        + &alone(1, "[[:r 1 [1]] [:append 1 2]]")
        + &alone(0, "[[:r 1 [1 2]] [:r 2 []]]");
    let unknown_but_committed = "0 invoke txn [[:append 1 1]] / 0 info txn [[:append 1 1]] / "
        .to_owned()
        + &alone(1, "[[:r 1 []]]")
        + &alone(1, "[[:r 1 [1]]]");
    let failed_and_unseen = "0 invoke txn [[:append 1 1]] / 0 fail txn [[:append 1 1]] / "
        .to_owned()
        + &alone(1, "[[:r 1 []]]");
    let at_once = together("[[:append 1 1] [:r 2 []]]", "[[:r 1 [1]] [:append 2 1]]")
        + &alone(3, "[[:r 1 [1]] [:r 2 [1]]]");
    for text in [
        one_after_the_other,
        unknown_but_committed,
        failed_and_unseen,
        at_once,
    ] {
        for level in LEVELS {
            assert_eq!(anomalies(&text, level), Vec::<String>::new(), "{text}");
        }
    }
}

#[test]
fn aborted_read_is_detected() {
    let failed = "0 invoke txn [[:append 1 1]] / 0 fail txn [[:append 1 1]] / ";
    let read = failed.to_owned() + &alone(1, "[[:r 1 [1]]]");
    assert_eq!(forbidden_at(&read, "G1a"), LEVELS);
    let built_on = failed.to_owned() + &alone(1, "[[:append 1 2]]") + &alone(1, "[[:r 1 [1 2]]]");
    assert_eq!(forbidden_at(&built_on, "dirty-update"), LEVELS);
}

#[test]
fn intermediate_read_is_detected() {
    let text =
        together("[[:append 1 1] [:append 1 2]]", "[[:r 1 [1]]]") + &alone(1, "[[:r 1 [1 2]]]");
    assert_eq!(forbidden_at(&text, "G1b"), LEVELS);
}

#[test]
fn a_write_that_was_acknowledged_must_be_read() {
    let text = alone(0, "[[:append 1 1]]") + &alone(1, "[[:r 1 []]]");
    assert_eq!(forbidden_at(&text, "lost-write"), LEVELS);
}

#[test]
fn reads_of_a_list_must_be_prefixes_of_each_other() {
    let text = together("[[:append 1 1]]", "[[:append 1 2]]")
        + &together("[[:r 1 [1 2]]]", "[[:r 1 [2 1]]]");
    assert_eq!(forbidden_at(&text, "incompatible-order"), LEVELS);
    let twice = alone(0, "[[:append 1 1]]") + &alone(0, "[[:r 1 [1 1]]]");
    assert_eq!(forbidden_at(&twice, "element 1 of list 1 twice"), LEVELS);
    let never_appended = alone(0, "[[:r 1 [9]]]");
    assert_eq!(forbidden_at(&never_appended, "element 9"), LEVELS);
}

#[test]
fn transaction_must_see_own_appends_and_a_stable_snapshot() {
    let own = alone(0, "[[:append 1 1] [:r 1 []]]");
    assert_eq!(forbidden_at(&own, "internal"), LEVELS);
    let moved = together("[[:r 1 []] [:r 1 [1]]]", "[[:append 1 1]]");
    let snapshots = [Isolation::RepeatableRead, Isolation::Serializable];
    assert_eq!(forbidden_at(&moved, "internal"), snapshots);
}

#[test]
fn write_cycle_is_g0() {
    let text = together(
        "[[:append 1 1] [:append 2 1]]",
        "[[:append 1 2] [:append 2 2]]",
    ) + &alone(3, "[[:r 1 [1 2]] [:r 2 [2 1]]]");
    assert_eq!(forbidden_at(&text, "G0"), LEVELS);
    let late =
        alone(1, "[[:append 1 1]]") + &alone(2, "[[:append 1 2]]") + &alone(3, "[[:r 1 [2 1]]]");
    assert_eq!(forbidden_at(&late, "G0-realtime"), LEVELS);
}

#[test]
fn mutual_reads_are_g1c() {
    let text = together("[[:append 1 1] [:r 2 [1]]]", "[[:append 2 1] [:r 1 [1]]]");
    assert_eq!(forbidden_at(&text, "G1c"), LEVELS);
}

#[test]
fn a_read_from_the_future_is_g1c_with_real_time() {
    let text = alone(1, "[[:r 1 [1]]]") + &alone(2, "[[:append 1 1]]");
    assert_eq!(forbidden_at(&text, "G1c-realtime"), LEVELS);
}

#[test]
fn read_skew_is_g_single_and_violates_snapshot_isolation() {
    let text = together("[[:append 1 1] [:append 2 1]]", "[[:r 1 []] [:r 2 [1]]]")
        + &alone(3, "[[:r 1 [1]]]");
    let snapshots = [Isolation::RepeatableRead, Isolation::Serializable];
    assert_eq!(forbidden_at(&text, "G-single"), snapshots);
    let verdict = check(&history(&text), Isolation::ReadCommitted);
    assert_eq!(verdict.allowed[0].anomaly, "G-single", "{verdict}");
}

#[test]
fn lost_update_violates_snapshot_isolation() {
    let text = together("[[:r 1 []] [:append 1 1]]", "[[:r 1 []] [:append 1 2]]")
        + &alone(3, "[[:r 1 [1 2]]]");
    let snapshots = [Isolation::RepeatableRead, Isolation::Serializable];
    assert_eq!(forbidden_at(&text, "lost-update"), snapshots);
}

#[test]
fn write_skew_is_g2_and_violates_only_serializability() {
    let text = together("[[:r 1 []] [:append 2 1]]", "[[:r 2 []] [:append 1 1]]")
        + &alone(3, "[[:r 1 [1]] [:r 2 [1]]]");
    assert_eq!(forbidden_at(&text, "G2-item"), [Isolation::Serializable]);
}

#[test]
fn long_fork_is_g_nonadjacent_and_violates_snapshot_isolation() {
    let text = "1 invoke txn [[:append 1 1]] / 2 invoke txn [[:append 2 1]] / 3 invoke txn [] / \
                4 invoke txn [] / 1 ok txn [[:append 1 1]] / 2 ok txn [[:append 2 1]] / \
                3 ok txn [[:r 1 [1]] [:r 2 []]] / 4 ok txn [[:r 1 []] [:r 2 [1]]] / "
        .to_owned()
        + &alone(5, "[[:r 1 [1]] [:r 2 [1]]]");
    let snapshots = [Isolation::RepeatableRead, Isolation::Serializable];
    assert_eq!(forbidden_at(&text, "G-nonadjacent"), snapshots);
}

#[test]
fn evidence_names_each_transaction_and_dependency() {
    let text = together("[[:append 1 1] [:r 2 [1]]]", "[[:append 2 1] [:r 1 [1]]]");
    let verdict = check(&history(&text), Isolation::Serializable);
    let cycle = verdict
        .violations
        .iter()
        .find(|finding| finding.anomaly == "G1c");
    let evidence = &cycle.expect("found").evidence;
    assert_eq!(evidence.len(), 4, "{evidence:#?}");
    assert!(
        evidence
            .iter()
            .any(|line| line.contains("T1 before T2 (wr)")),
        "{evidence:#?}"
    );
}

#[test]
fn malformed_history_does_not_pass() {
    let verdict = check(
        &history("0 invoke txn [7] / 0 ok txn [7]"),
        Isolation::Serializable,
    );
    assert!(!verdict.is_good());
}
