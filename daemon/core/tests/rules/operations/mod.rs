//! The view of open operations, and the conflict table against `apply` and the manual.

mod fixtures;

use std::path::Path;

use cluster_core::base::operation::{
    HandoffPhase, OperationKind as Kind, RestorePhase, UpgradePhase,
};
use cluster_core::cluster::conflicts::{self, Conflict, Start, conflict};
use cluster_core::features::drills::commands::DrillCommand;
use cluster_core::features::planned_work::state::schedule::ScheduleSlot;
use cluster_core::features::quorum_recovery::apply::{RecoverySpec, recover};
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::{
    ClusterState, Command, Epoch, Incarnation, NodeId, RequestId, RequestOutcome, TimelineId,
};
use strum::IntoEnumIterator;

use crate::cluster::name;
use fixtures::{NEW, OPEN, active, command, passive, recovery, run, site, with_open};

/// Every kind in every phase.
fn kinds() -> impl Iterator<Item = Kind> {
    Kind::all().flat_map(|kind| match kind {
        Kind::Restore(_) => RestorePhase::iter().map(Kind::Restore).collect(),
        Kind::Handoff(_) => HandoffPhase::iter().map(Kind::Handoff).collect(),
        Kind::Upgrade(_) => UpgradePhase::iter().map(Kind::Upgrade).collect(),
        // It is never in the replicated state.
        Kind::Scrub => Vec::new(),
        _ => vec![kind],
    })
}

fn accepts(state: &ClusterState, command: &Command) -> bool {
    run(&mut state.clone(), command.clone()).is_ok()
}

#[test]
fn every_open_operation_is_listed_once() {
    assert_eq!(active().operations(), []);
    for kind in kinds() {
        let open = with_open(&active(), kind).operations();
        assert_eq!(open.iter().map(|it| it.kind).collect::<Vec<_>>(), [kind]);
        assert_eq!(
            open[0].needs_operator,
            !open[0].next_step.starts_with("wait"),
            "{open:?}"
        );
    }
}

#[test]
fn the_table_agrees_with_apply_for_every_pair() {
    for start in Start::iter() {
        let Some(command) = command(start, NEW) else {
            continue;
        };
        let idle = [active(), passive()]
            .into_iter()
            .find(|idle| accepts(idle, &command));
        let idle = idle.unwrap_or_else(|| panic!("{start:?} never starts"));
        assert_eq!(Start::of(&idle, &command), Some(start));
        for kind in kinds() {
            // A site that its handoff has promoted is active, and only a passive one is promoted.
            if (start, kind) == (Start::Promotion, Kind::Handoff(HandoffPhase::Promoted)) {
                continue;
            }
            let state = with_open(&idle, kind);
            let found = (
                accepts(&state, &command),
                conflicts::check(&state, &command).is_ok(),
            );
            let is_allowed = conflict(start, kind).is_none();
            assert_eq!(found, (is_allowed, is_allowed), "{start:?} during {kind:?}");
        }
    }
}

#[test]
fn the_table_agrees_with_quorum_recovery() {
    let spec = RecoverySpec {
        record: recovery(Epoch(9)),
        survivors: [(name("a"), (NodeId(0), Some(Incarnation(1))))].into(),
        timeline: TimelineId(9),
        adopted: Vec::new(),
        most_advanced: name("a"),
        by: String::new(),
        index: 99,
        unix_ms: 0,
    };
    for kind in kinds() {
        let is_allowed = recover(&with_open(&active(), kind), &spec).is_ok();
        assert_eq!(
            is_allowed,
            conflict(Start::QuorumRecovery, kind).is_none(),
            "{kind:?}"
        );
    }
}

#[test]
fn nothing_that_apply_accepts_is_refused_even_as_a_retry_or_among_two_operations() {
    let commands = Start::iter().flat_map(|start| [command(start, OPEN), command(start, NEW)]);
    let commands: Vec<Command> = commands.flatten().collect();
    for idle in [active(), passive()] {
        for (kind, earlier) in kinds().flat_map(|kind| Start::iter().map(move |it| (kind, it))) {
            let mut state = with_open(&idle, kind);
            if let Some(earlier) = command(earlier, NEW) {
                let _ = run(&mut state, earlier);
            }
            for command in &commands {
                let is_refused = conflicts::check(&state, command).is_err();
                assert!(
                    !is_refused || !accepts(&state, command),
                    "{command:?} during {kind:?} and {earlier:?}"
                );
            }
        }
    }
}

#[test]
fn a_conflict_on_one_member_does_not_affect_another() {
    for (start, kind) in [
        (Start::Repair, Kind::Maintenance),
        (Start::MemberRemoval, Kind::Schedule),
    ] {
        let state = with_open(&active(), kind);
        assert!(conflicts::obstacle(&state, start, Some(&name("c"))).is_some());
        assert_eq!(conflicts::obstacle(&state, start, Some(&name("b"))), None);
    }
}

#[test]
fn an_operation_that_is_listed_as_cancellable_ends_when_cancelled() {
    for kind in kinds() {
        let mut state = with_open(&active(), kind);
        let open = state.operations().remove(0);
        let (id, by) = (RequestId(open.id.clone()), String::new());
        let cancel = match kind {
            _ if !open.can_cancel => continue,
            Kind::Restore(_) => Command::UndoRestore { id, by },
            Kind::Snapshot => Command::FailSnapshot {
                id: open.id.parse().expect("a UUID"),
                why: by,
            },
            Kind::Drill => Command::Drill(Box::new(DrillCommand::Cancel {
                drill: open.id.parse().expect("an index"),
                by,
            })),
            Kind::Demotion => site(SiteCommand::AbortDemotion { id, cause: by }),
            Kind::Handoff(_) => site(SiteCommand::CancelHandoff { by }),
            Kind::Schedule => Command::Unschedule {
                slot: ScheduleSlot::Switchover,
                by,
            },
            _ => Command::End {
                id,
                outcome: RequestOutcome::Failed { why: by },
            },
        };
        run(&mut state, cancel).expect("it is cancelled");
        assert_eq!(state.operations(), [], "{kind:?}");
    }
}

fn table() -> String {
    let mut text = "| Open operation | Prevents |\n|---|---|\n".to_owned();
    for kind in kinds() {
        let phase = match kind {
            Kind::Restore(phase) => format!(", {phase:?}").to_lowercase(),
            Kind::Handoff(phase) => format!(", {phase:?}").to_lowercase(),
            Kind::Upgrade(phase) => format!(", {phase:?}").to_lowercase(),
            _ => String::new(),
        };
        let cells = Start::iter().filter_map(|start| {
            let name: &str = start.into();
            Some(match conflict(start, kind)? {
                Conflict::Always => name.to_owned(),
                Conflict::SameMember => format!("{name} of the same member"),
            })
        });
        let cells = cells.reduce(|all, cell| format!("{all}, {cell}"));
        let cells = cells.as_deref().unwrap_or("nothing");
        text += &format!("| `{}`{phase} | {cells} |\n", kind.as_str());
    }
    let free = Start::iter().filter(|start| kinds().all(|kind| conflict(*start, kind).is_none()));
    let free: Vec<&str> = free.map(Into::into).collect();
    format!("{text}\nNever prevented: {}.\n", free.join(", "))
}

#[test]
fn the_manual_shows_the_conflict_table() {
    const BEGIN: &str = "conflicts.rs -->\n";
    const END: &str = "<!-- end generated -->";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/operations.md");
    let page = std::fs::read_to_string(&path).expect("the page");
    let (head, rest) = page.split_once(BEGIN).expect("the first marker");
    let (_, tail) = rest.split_once(END).expect("the second marker");
    let wanted = format!("{head}{BEGIN}\n{}\n{END}{tail}", table());
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, wanted).expect("the page is writable");
    } else {
        assert_eq!(page, wanted, "run this test with UPDATE_DOCS=1");
    }
}
