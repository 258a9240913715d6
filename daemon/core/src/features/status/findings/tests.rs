//! Routine work and lasting problems.

use std::time::Duration;

use super::lasting::Tracker;
use super::routine::{Routine, Work};
use super::{Diagnosis, Health, Situation};
use crate::base::finding::{Code, Finding};
use crate::features::notifications::commands::WebhooksCommand;

fn during(work: Work) -> Routine {
    Routine {
        work: vec![(work, "n3".parse().unwrap())],
        ..Routine::default()
    }
}

fn diagnose(routine: &Routine, found: &[(Code, &str)]) -> Diagnosis {
    let situation = Situation {
        is_serving: true,
        has_quorum: true,
        ..Situation::default()
    };
    let all = found
        .iter()
        .map(|(code, member)| Finding::new(*code, member, "cause", "remedy"));
    Diagnosis::of(all.collect(), &situation, routine)
}

/// Observes the findings once a second, and returns `+code` for a start and `-code` for an end.
fn watch(
    tracker: &mut Tracker,
    routine: &mut Routine,
    seconds: u32,
    found: &[(Code, &str)],
) -> String {
    let mut events = String::new();
    for _ in 0..seconds {
        let command = tracker.observe(&diagnose(routine, found), routine, Duration::from_secs(1));
        if let Some(WebhooksCommand::RecordProblems { started, ended }) = command {
            events.extend(started.iter().flat_map(|it| ["+", &it.code]));
            events.extend(ended.iter().flat_map(|it| ["-", &it.code]));
            routine.reported.retain(|it| !ended.contains(it));
            routine.reported.extend(started);
        }
    }
    events
}

const LOST: [(Code, &str); 2] = [(Code::Daemon, "n3"), (Code::Quorum, "")];

#[test]
fn routine_work_degrades_only_if_it_reduces_protection() {
    let health = |work, found: &[_]| diagnose(&during(work), found).health;
    let stopped = (Code::Postgres, "n3");
    assert_eq!(health(Work::Restart, &[stopped]), Health::Healthy);
    for real in [
        (Code::Failover, ""),
        (Code::Postgres, "n2"),
        (Code::Daemon, "n3"),
        (Code::DataVolume, "n3"),
    ] {
        assert_eq!(
            health(Work::Restart, &[stopped, real]),
            Health::Degraded,
            "{real:?}"
        );
    }
    assert_eq!(health(Work::Maintenance, &LOST[..1]), Health::Healthy);
    assert_eq!(health(Work::Maintenance, &LOST), Health::Degraded);
}

#[test]
fn a_code_of_another_version_is_a_problem_under_its_own_name() {
    let found = Finding::reported("future", "n3", "cause", "remedy");
    assert!(found.is_problem() && found.name == "future" && found.summary.contains("future"));
}

#[test]
fn a_lasting_problem_starts_and_ends_once_across_flaps_and_leaders() {
    let (tracker, routine) = (&mut Tracker::default(), &mut Routine::default());
    assert_eq!(
        watch(tracker, routine, 20, &LOST) + &watch(tracker, routine, 20, &[]),
        ""
    );
    assert_eq!(
        watch(tracker, routine, 20, &LOST) + &watch(tracker, routine, 5, &[]),
        ""
    );
    assert_eq!(
        watch(tracker, routine, 20, &LOST) + &watch(tracker, routine, 5, &[]),
        "+daemon"
    );
    let tracker = &mut Tracker::default();
    assert_eq!(watch(tracker, routine, 100, &LOST), "");
    assert_eq!(watch(tracker, routine, 100, &[]), "-daemon");
}

#[test]
fn a_problem_does_not_end_because_its_member_is_silent() {
    let (tracker, routine) = (&mut Tracker::default(), &mut Routine::default());
    assert_eq!(
        watch(tracker, routine, 40, &[(Code::DataVolume, "n3")]),
        "+data-volume"
    );
    assert_eq!(watch(tracker, routine, 40, &LOST), "+daemon");
}

#[test]
fn maintenance_allows_for_a_reboot() {
    let (tracker, routine) = (&mut Tracker::default(), &mut during(Work::Maintenance));
    assert_eq!(watch(tracker, routine, 590, &LOST), "");
    assert_eq!(watch(tracker, routine, 20, &LOST), "+daemon");
}

#[test]
fn a_new_standby_gets_time_to_synchronize_its_slots() {
    let (tracker, routine) = (&mut Tracker::default(), &mut Routine::default());
    let unusable = [(Code::SlotUnusable, "n3")];
    assert_eq!(watch(tracker, routine, 110, &unusable), "");
    assert_eq!(watch(tracker, routine, 20, &unusable), "+slot-unusable");
}
