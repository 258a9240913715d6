//! Events store typed facts from feature version 17 on, and only sentences before it.

use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::cluster::feature_version::{OLDEST, TYPED_EVENTS};
use cluster_core::features::history::entry::{HistoryEntry, Outcome};
use cluster_core::features::security::commands::SecurityCommand;
use cluster_core::features::security::commands::peers::PeersCommand;
use cluster_core::{
    Applied, Cause, ClusterState, Command, Detail, PrimaryChange, Rejected, StampedCommand,
};

/// Applies a command to `state` and to a copy with typed events. Both must record the same facts,
/// so the other tests of the rules also check that each sentence can still be decoded.
pub fn apply(
    state: &mut ClusterState,
    index: u64,
    stamp: &StampedCommand,
) -> Result<Applied, Rejected> {
    let (was_typed, mut typed) = (state.has_typed_events(), state.clone());
    typed.security.peers.feature_version = Some(TYPED_EVENTS);
    let result = cluster_core::apply(state, index, stamp);
    assert_eq!(cluster_core::apply(&mut typed, index, stamp), result);
    if was_typed {
        return result;
    }
    let no_records = ClusterState::default();
    for (old, new) in state.history.iter().zip(&typed.history) {
        assert_eq!(old.detail, None, "0.4.0 cannot read {old:?}");
        // The sentence of a dissolution does not delimit its actor, and the leader sends the
        // period of a loss only to a cluster with typed events.
        match (&stamp.command, new.detail()) {
            (Command::Dissolve { .. }, _) => {}
            (_, Detail::Granted(cause, Some(_))) => assert_eq!(old.detail().cause(), Some(&cause)),
            _ => assert_eq!(facts(old, &no_records), facts(new, &no_records), "{old:?}"),
        }
    }
    result
}

type Facts = (Detail, Option<String>, Option<Outcome>);

fn facts(entry: &HistoryEntry, state: &ClusterState) -> Facts {
    let actor = entry.actor(state).map(str::to_owned);
    (entry.detail(), actor, entry.outcome())
}

fn all_facts(state: &ClusterState) -> (Vec<Facts>, Vec<PrimaryChange>) {
    let mut changes = state.primary_changes();
    changes.iter_mut().for_each(|change| change.notes.clear());
    let entries = state.history.iter().map(|entry| facts(entry, state));
    (entries.collect(), changes)
}

pub fn record_version(state: &mut ClusterState, version: u32) {
    let nodes = state.members.values().map(|member| member.node).collect();
    let record = PeersCommand::RecordFeatureVersion { version, nodes };
    let stamp = StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: 0,
        command: SecurityCommand::Peers(record).into(),
    };
    cluster_core::apply(state, 1000, &stamp).expect("the version is recorded");
}

/// Neither the migration, nor a restart, nor another wording after it changes a fact.
pub fn assert_facts_survive(old: &ClusterState) {
    let mut state = old.clone();
    record_version(&mut state, TYPED_EVENTS);
    let stored = serde_json::to_string(&state).expect("the state serializes");
    let mut state: ClusterState = serde_json::from_str(&stored).expect("the state deserializes");
    assert_eq!(all_facts(&state), all_facts(old));
    for entry in &mut state.history {
        entry.reason = "site switchover failed: by eve; data loss: none".to_owned();
    }
    assert_eq!(all_facts(&state), all_facts(old));
}

fn state_of_first_release() -> ClusterState {
    serde_json::from_str(include_str!("../stored/state-1.json")).expect("the 0.1.0 state")
}

#[test]
fn the_migration_keeps_the_facts_of_every_release() {
    assert_facts_survive(&state_of_first_release());
    for states in [
        include_str!("../../../../tests/compatibility/0.1.0/cluster_state.jsonl"),
        include_str!("../../../../tests/compatibility/0.2.0/cluster_state.jsonl"),
        include_str!("../../../../tests/compatibility/0.3.0/cluster_state.jsonl"),
        include_str!("../../../../tests/compatibility/0.4.0/cluster_state.jsonl"),
    ] {
        for line in states.lines() {
            let state: ClusterState = serde_json::from_str(line).expect("a released state");
            assert_facts_survive(&ClusterState {
                history: state.history,
                ..ClusterState::default()
            });
        }
    }
}

#[test]
fn a_cluster_with_an_older_member_keeps_the_stored_form() {
    let mut state = state_of_first_release();
    let history = state.history.clone();
    record_version(&mut state, OLDEST);
    assert_eq!(state.history, history);
    let mut state = ClusterState::default();
    record_version(&mut state, OLDEST);
    crate::cluster::must_apply(
        &mut state,
        Command::Pause {
            by: "ann".to_owned(),
        },
    );
    assert_eq!(
        (&state.history[0].by, &state.history[0].detail),
        (&None, &None)
    );
}

#[test]
fn a_client_receives_no_secret_in_the_facts() {
    let mut state = state_of_first_release();
    let cause = Cause::from_text("could not start with app.password = hunter2");
    state.history[0].detail = Some(Detail::Ended(cause));
    let sent = format!("{:?}", state.history[0].without_secrets(&state));
    assert!(
        sent.contains("could not start") && !sent.contains("hunter2"),
        "{sent}"
    );
}

#[test]
fn the_stored_form_of_typed_events_stays() {
    for line in include_str!("../stored/events-17.jsonl").lines() {
        let entry: HistoryEntry = serde_json::from_str(line).expect(line);
        assert_eq!(serde_json::to_string(&entry).expect(line), line);
    }
    for line in include_str!("../stored/commands-17.jsonl").lines() {
        let stamp: StampedCommand = serde_json::from_str(line).expect(line);
        assert_eq!(serde_json::to_string(&stamp).expect(line), line);
        assert_eq!(stamp.command.feature_version(), TYPED_EVENTS, "{line}");
    }
}
