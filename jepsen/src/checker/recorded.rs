//! Tests the checkers on histories recorded in a real run in which the primary's host was killed.
//!
//! Each history must pass as recorded and fail after a single corruption.

use std::time::Duration;

use super::{Staleness, Verdict, check_history};
use crate::history::{Edn, Event, Kind};

const SERIALIZABLE: &str = include_str!("../../recorded/history-append-serializable.edn");
const REGISTER: &str = include_str!("../../recorded/history-register.edn");
const BANK: &str = include_str!("../../recorded/history-bank.edn");
const SET_FULL: &str = include_str!("../../recorded/history-set-full.edn");
const MONOTONIC: &str = include_str!("../../recorded/history-monotonic.edn");

fn events(text: &str) -> Vec<Event> {
    Event::parse_all(text).expect("the recorded history is valid")
}

fn run_checker(name: &str, events: &[Event]) -> Verdict {
    let staleness = Staleness {
        bound: Duration::from_secs(5),
        fault_free: Vec::new(),
    };
    check_history(name, events, &staleness).expect("the workload has a checker")
}

fn has(verdict: &Verdict, anomaly: &str) -> bool {
    let mut found = verdict.violations.iter();
    found.any(|finding| finding.anomaly.starts_with(anomaly))
}

/// Applies `change` to the key and elements of every list that was read.
fn change_lists(events: &mut [Event], mut change: impl FnMut(i64, &mut Vec<Edn>)) {
    for event in events.iter_mut().filter(|entry| entry.kind == Kind::Ok) {
        let Edn::Vector(steps) = &mut event.value else {
            continue;
        };
        for step in steps {
            let Edn::Vector(step) = step else { continue };
            if let [f, Edn::Integer(key), Edn::Vector(list)] = &mut step[..]
                && f.as_str() == Some("r")
            {
                change(*key, list);
            }
        }
    }
}

/// Returns the key and first two elements of the first read with at least two elements.
fn read_first(events: &mut [Event]) -> (i64, Edn, Edn) {
    let mut found = None;
    change_lists(events, |key, list| {
        if let [first, second, ..] = &list[..] {
            found.get_or_insert((key, first.clone(), second.clone()));
        }
    });
    found.expect("some read has two elements")
}

#[test]
fn recorded_histories_are_valid_and_not_empty() {
    let all = [
        ("append-serializable", SERIALIZABLE),
        ("register", REGISTER),
        ("bank", BANK),
        ("monotonic", MONOTONIC),
        ("set-full", SET_FULL),
    ];
    for (name, text) in all {
        let events = events(text);
        assert!(events.len() > 500, "{name}: {} events", events.len());
        let nodes: std::collections::BTreeSet<String> = events
            .iter()
            .flat_map(|event| event.extra.iter())
            .filter(|(key, _)| key == "node")
            .map(|(_, node)| node.to_string())
            .collect();
        assert!(
            nodes.len() > 1,
            "{name}: the history contains no failover: {nodes:?}"
        );
        let verdict = run_checker(name, &events);
        assert!(verdict.is_good(), "{name}: {verdict}");
    }
}

#[test]
fn an_element_dropped_from_every_list_is_a_lost_write() {
    let mut events = events(SERIALIZABLE);
    let (list_key, removed, _) = read_first(&mut events);
    change_lists(&mut events, |key, list| {
        list.retain(|element| key != list_key || *element != removed)
    });
    assert!(has(
        &run_checker("append-serializable", &events),
        "lost-write"
    ));
}

#[test]
fn elements_swapped_in_one_list_are_detected() {
    let mut events = events(SERIALIZABLE);
    let mut is_done = false;
    change_lists(&mut events, |_, list| {
        if list.len() > 1 && !is_done {
            list.swap(0, 1);
            is_done = true;
        }
    });
    assert!(has(
        &run_checker("append-serializable", &events),
        "incompatible-order"
    ));
}

#[test]
fn elements_swapped_in_every_list_are_a_realtime_cycle() {
    let mut events = events(SERIALIZABLE);
    // Swap the first and sixth elements, because adjacent ones may have been appended concurrently.
    change_lists(&mut events, |_, list| match list.len() {
        0..=5 => list.clear(),
        _ => list.swap(0, 5),
    });
    let verdict = run_checker("append-serializable", &events);
    assert!(has(&verdict, "G0-realtime"), "{verdict}");
}

#[test]
fn acknowledged_append_marked_failed_is_an_aborted_read() {
    let mut events = events(SERIALIZABLE);
    let (list_key, element, _) = read_first(&mut events);
    let appended = Edn::Vector(vec![
        Edn::keyword("append"),
        Edn::Integer(list_key),
        element,
    ]);
    let has_append = |entry: &&mut Event| {
        entry
            .value
            .elements()
            .is_some_and(|steps| steps.contains(&appended))
    };
    let mut appends = events.iter_mut().filter(|entry| entry.kind == Kind::Ok);
    appends
        .find(has_append)
        .expect("the append was acknowledged")
        .kind = Kind::Fail;
    assert!(has(&run_checker("append-serializable", &events), "G1a"));
}

/// Marks each acknowledged write as failed in turn. Not every case is detectable, because the value
/// may be overwritten before it is read.
#[test]
fn register_detects_acknowledged_writes_marked_failed() {
    let original = events(REGISTER);
    let is_write = |entry: &Event| entry.kind == Kind::Ok && entry.f == "write";
    let indexes = 0..original.len();
    let writes: Vec<usize> = indexes.filter(|i| is_write(&original[*i])).collect();
    let (mut seen, tried) = (0, writes.len().min(60));
    for index in writes.iter().take(tried) {
        let mut events = original.clone();
        events[*index].kind = Kind::Fail;
        seen += usize::from(has(&run_checker("register", &events), "not-linearizable"));
    }
    assert!(seen * 4 > tried, "detected {seen} of {tried}");
}

#[test]
fn register_detects_one_altered_read() {
    let mut events = events(REGISTER);
    let is_read = |entry: &&mut Event| entry.kind == Kind::Ok && entry.f == "read";
    let read = events
        .iter_mut()
        .filter(is_read)
        .nth(50)
        .expect("the history has enough reads");
    if let Edn::Vector(pair) = &mut read.value {
        pair[1] = Edn::Integer(77);
    }
    assert!(has(&run_checker("register", &events), "not-linearizable"));
}

#[test]
fn bank_detects_a_total_off_by_one() {
    let mut events = events(BANK);
    let is_read = |entry: &&mut Event| entry.kind == Kind::Ok && entry.f == "read";
    let read = events
        .iter_mut()
        .filter(is_read)
        .nth(50)
        .expect("the history has enough reads");
    if let Edn::Map(accounts) = &mut read.value
        && let (_, Edn::Integer(balance)) = &mut accounts[3]
    {
        *balance += 1;
    }
    assert!(has(&run_checker("bank", &events), "wrong-total"));
}

#[test]
fn swapped_reads_of_a_session_are_non_monotonic() {
    let mut events = events(MONOTONIC);
    let session = |entry: &Event| {
        entry
            .extra
            .iter()
            .find(|(key, _)| key == "session")
            .cloned()
    };
    let is_read = |entry: &Event| entry.kind == Kind::Ok && entry.f == "read";
    let pair = (0..events.len()).find_map(|index| {
        let one = Some(&events[index]).filter(|entry| is_read(entry))?;
        let is_later = |entry: &Event| {
            is_read(entry)
                && entry.process == one.process
                && session(entry) == session(one)
                && entry.value.get("v") != one.value.get("v")
        };
        let later = events[index..].iter().position(is_later)?;
        Some((index, index + later))
    });
    let (one, other) = pair.expect("some session saw the value increase");
    let value = events[one].value.clone();
    events[one].value = std::mem::replace(&mut events[other].value, value);
    assert!(has(&run_checker("monotonic", &events), "value-went-back"));
}

/// Applies `change` to the index and elements of every set read.
fn change_sets(events: &mut [Event], mut change: impl FnMut(usize, &mut Vec<Edn>)) {
    let is_read = |entry: &&mut Event| entry.kind == Kind::Ok && entry.f == "read";
    for (index, event) in events.iter_mut().filter(is_read).enumerate() {
        if let Edn::Vector(pair) = &mut event.value
            && let [Edn::Integer(_), Edn::Vector(elements)] = &mut pair[..]
        {
            change(index, elements);
        }
    }
}

#[test]
fn element_missing_from_one_late_read_is_detected() {
    let mut events = events(SET_FULL);
    change_sets(&mut events, |index, elements| {
        if index == 150 {
            elements.remove(0);
        }
    });
    let verdict = run_checker("set-full", &events);
    assert!(has(&verdict, "missing-after-acknowledged"), "{verdict}");
    assert!(has(&verdict, "vanished"), "{verdict}");
}

#[test]
fn indeterminate_add_read_only_once_is_reported_as_vanished() {
    let mut events = events(SET_FULL);
    let mut removed = None;
    change_sets(&mut events, |_, elements| {
        // Keep the element in the first non-empty read and remove it from all later ones.
        match &removed {
            None => removed = elements.first().cloned(),
            Some(removed) => elements.retain(|element| element != removed),
        }
    });
    let added = |entry: &&mut Event| {
        entry.f == "add" && entry.value.elements().map(|pair| &pair[1]) == removed.as_ref()
    };
    for event in events
        .iter_mut()
        .filter(added)
        .filter(|entry| entry.kind == Kind::Ok)
    {
        event.kind = Kind::Info;
    }
    let verdict = run_checker("set-full", &events);
    assert!(has(&verdict, "vanished"), "{verdict}");
    assert!(run_checker("cancel", &events).is_good());
}
