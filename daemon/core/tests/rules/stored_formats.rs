//! Stored formats stay readable, and are written unchanged unless a new feature is used: during a
//! rolling upgrade, members of two versions read each other's log.
//!
//! Never edit the files in `stored/`. A new format gets new files.

use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::{ClusterState, Command, StampedCommand, apply};

/// Commands of format 1 as version 0.1.0 wrote them; `tests/compatibility` has a fixture for every variant.
const COMMANDS: &str = include_str!("../stored/commands-1.jsonl");
/// The state after those commands, as 0.1.0 wrote it into a snapshot.
const STATE: &str = include_str!("../stored/state-1.json");

fn stored() -> impl Iterator<Item = (&'static str, StampedCommand)> {
    COMMANDS.lines().map(|line| {
        let stamp = serde_json::from_str(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        (line, stamp)
    })
}

#[test]
fn stored_commands_round_trip_unchanged() {
    for (line, stamp) in stored() {
        let written = serde_json::to_string(&stamp).expect("the command serializes");
        assert_eq!(written, line);
    }
}

/// Replaying an old log and loading an old snapshot yield the same state. Version 0.1.0 never
/// changed a sync quorum within an epoch.
#[test]
fn stored_commands_replay_to_the_same_state() {
    let mut state = ClusterState::default();
    for (index, (line, stamp)) in (1..).zip(stored()) {
        if matches!(
            stamp.command,
            Command::Propose { .. } | Command::Withdraw { .. }
        ) {
            continue;
        }
        apply(&mut state, index, &stamp).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
    let loaded: ClusterState = serde_json::from_str(STATE).expect("the 0.1.0 state deserializes");
    assert_eq!(state, loaded);
    let written = serde_json::to_string(&state).expect("the state serializes");
    assert_eq!(written, STATE.trim_end());
}

#[test]
fn command_with_unknown_field_is_refused() {
    let (line, stamp) = stored().next().expect("the fixture is not empty");
    assert_eq!(stamp.version, COMMAND_VERSION);
    let strange = line.replacen("\"command\"", "\"reason_why\":1,\"command\"", 1);
    assert!(
        serde_json::from_str::<StampedCommand>(&strange).is_err(),
        "{strange}"
    );
}
