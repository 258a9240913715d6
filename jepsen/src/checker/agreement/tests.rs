//! Synthetic histories that the oracle must accept and reject.

use super::*;

const PRIMARY: Question = Question::Check(Check::Primary);
const REPLICA: Question = Question::Check(Check::Replica);
const SYNC: Question = Question::Check(Check::Sync);
/// Long enough to exceed a blip and the grace.
const LONG: usize = 25;

/// Builds a history of two members, with one letter per second for the clients of each: `c` commit,
/// `w` read from a primary that cannot commit, `r` read, `s` read only the first row, `x` fail,
/// `d` fail in one database.
/// `member` gives the same answer every second.
fn history(clients: [&str; 2], member: usize, question: Question, is_yes: bool) -> History {
    let mut history = History {
        members: vec!["m1".to_owned(), "m2".to_owned()],
        ..History::default()
    };
    for second in 0..clients[0].len() {
        let (newest, at) = (second as u64, Duration::from_secs(second as u64));
        for (index, letters) in clients.iter().enumerate() {
            let primary = |commit| Service::Primary { newest, commit };
            let service = match letters.as_bytes()[second] {
                b'c' => primary(Ok(newest + 1)),
                b'w' => primary(Err("query timed out".to_owned())),
                b'r' => Service::Standby { newest },
                b's' => Service::Standby { newest: 1 },
                b'd' => Service::DatabaseRefused("FATAL".to_owned()),
                _ => Service::Refused("FATAL".to_owned()),
            };
            history.attempts.push(Attempt {
                member: index,
                time: at..at,
                service,
            });
            // The other member gives an answer that is never wrong.
            let never = (Question::Check(Check::StandbyLeader), false);
            let (question, is_yes) = if index == member {
                (question, is_yes)
            } else {
                never
            };
            history.claims.push(Claim {
                member: index,
                at,
                question,
                is_yes,
                text: String::new(),
            });
        }
    }
    history
}

/// Whether "yes" and "no" are accepted from `member` while the clients' state lasts.
fn accepted(clients: [&str; 2], member: usize, question: Question, is_cut_off: bool) -> [bool; 2] {
    let [first, second] = clients.map(|letter| letter.repeat(LONG));
    [true, false].map(|is_yes| {
        let mut history = history([&first, &second], member, question, is_yes);
        let partition = (member, Duration::ZERO..Duration::MAX);
        history.partitions.extend(is_cut_off.then_some(partition));
        check(&history).is_good()
    })
}

const ONLY_YES: [bool; 2] = [true, false];
const ONLY_NO: [bool; 2] = [false, true];
const BOTH: [bool; 2] = [true, true];

#[test]
fn no_check_may_pass_where_logins_fail() {
    for (check, path) in CHECKS {
        let answers = accepted(["c", "x"], 1, Question::Check(check), false);
        assert_eq!(answers, ONLY_NO, "{path}");
    }
}

#[test]
fn the_primary_check_follows_commits() {
    assert_eq!(accepted(["c", "r"], 0, PRIMARY, false), ONLY_YES);
    assert_eq!(accepted(["w", "r"], 0, PRIMARY, false), ONLY_NO);
    assert_eq!(accepted(["c", "r"], 1, PRIMARY, false), ONLY_NO);
}

#[test]
fn a_current_standby_must_serve_reads_unless_it_is_cut_off() {
    for question in [REPLICA, Question::HasStandbyRole] {
        assert_eq!(accepted(["c", "r"], 1, question, false), ONLY_YES);
        assert_eq!(accepted(["x", "r"], 1, question, false), ONLY_YES);
        assert_eq!(accepted(["x", "r"], 1, question, true), BOTH);
    }
}

#[test]
fn a_stale_standby_is_not_synchronous_and_serves_reads_only_while_connected() {
    assert_eq!(accepted(["c", "r"], 1, SYNC, false), BOTH);
    assert_eq!(accepted(["c", "s"], 1, SYNC, false), ONLY_NO);
    assert_eq!(accepted(["c", "s"], 1, REPLICA, false), BOTH);
    assert_eq!(accepted(["c", "s"], 1, REPLICA, true), ONLY_NO);
    // Rows that were never acknowledged are not missing.
    assert_eq!(accepted(["w", "s"], 1, SYNC, false), BOTH);
}

#[test]
fn status_must_name_the_member_that_commits() {
    let writes = Question::AcceptsWrites(0);
    assert_eq!(accepted(["c", "r"], 1, writes, false), ONLY_YES);
    assert_eq!(accepted(["c", "r"], 1, writes, true), BOTH);
    for clients in [["x", "r"], ["w", "r"], ["r", "c"]] {
        assert_eq!(accepted(clients, 1, writes, true), ONLY_NO, "{clients:?}");
    }
}

#[test]
fn status_is_healthy_only_if_every_client_is_served() {
    assert_eq!(accepted(["c", "r"], 0, Question::IsHealthy, false), BOTH);
    for clients in [["c", "x"], ["c", "s"], ["w", "r"], ["r", "r"]] {
        let answers = accepted(clients, 0, Question::IsHealthy, false);
        assert_eq!(answers, ONLY_NO, "{clients:?}");
    }
}

#[test]
fn status_must_not_show_a_serving_member_as_down() {
    assert_eq!(accepted(["c", "r"], 0, Question::IsUp(1), false), ONLY_YES);
    assert_eq!(accepted(["c", "r"], 0, Question::IsUp(1), true), BOTH);
}

#[test]
fn each_disagreement_has_its_own_grace() {
    let holds = |primary: String| {
        let standby = "r".repeat(primary.len());
        check(&history([&primary, &standby], 0, PRIMARY, true)).is_good()
    };
    let failures = |count: usize| "x".repeat(count);
    assert!(holds(format!("c{0}c{0}c", failures(11))));
    assert!(!holds(format!("c{}c", failures(12))));
    assert!(!holds(format!("c{}", failures(12))));
}

#[test]
fn a_member_that_was_not_probed_is_no_pass() {
    let mut history = history(["c", "r"], 0, PRIMARY, true);
    history.attempts.pop();
    assert_eq!(check(&history).unknown, ["m2 was not probed"]);
}

#[test]
fn one_failing_database_stops_a_member_only_if_another_serves_it() {
    assert_eq!(accepted(["d", "r"], 0, PRIMARY, false), ONLY_NO);
    assert_eq!(accepted(["c", "d"], 1, REPLICA, false), ONLY_NO);
    let read_only = Question::Check(Check::ReadOnly);
    assert_eq!(accepted(["d", "d"], 1, read_only, false), ONLY_YES);
    assert_eq!(accepted(["d", "d"], 1, Question::IsHealthy, false), ONLY_NO);
}
