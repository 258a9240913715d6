//! Cluster settings, which are replicated through Raft and can be changed at run time.

mod settings_page;

use std::time::Duration;

use cluster_core::base::durability::Mode;
use cluster_core::base::lease::Preset;
use cluster_core::features::settings::values::MemberSettings;
use cluster_core::{
    Applied, Assignment, ClusterState, Command, Rejected, Settings, SettingsChange, SyncStatus,
    sync_status,
};

use crate::cluster::{activate, commit, must_apply, name, propose, rule, serving};
use crate::failover::decisions::Fixture;

fn set(pairs: &[(&str, &str, Option<&str>)]) -> SettingsChange {
    let assignments: Vec<Assignment> = pairs
        .iter()
        .map(|(key, value, member)| Assignment {
            key: (*key).to_owned(),
            value: (*value).to_owned(),
            member: member.map(str::to_owned),
        })
        .collect();
    let (change, problems) = SettingsChange::read(&assignments);
    assert_eq!(problems, Vec::<String>::new());
    change
}

fn change(pairs: &[(&str, &str, Option<&str>)]) -> Command {
    Command::ChangeSettings {
        change: Box::new(set(pairs)),
        expected: None,
        by: "root@db1: less work at night".to_owned(),
    }
}

fn rejection(state: &mut ClusterState, command: Command) -> Vec<String> {
    match commit(state, command) {
        Err(Rejected::BadSettings(problems)) => problems,
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_named_settings_change_and_history_records_who_and_why() {
    let mut state = serving();
    must_apply(
        &mut state,
        change(&[("k", "2", None), ("zones.b", "east", None)]),
    );
    must_apply(&mut state, change(&[("mode", "strict", None)]));
    assert_eq!((state.settings.mode, state.settings.k), (Mode::Strict, 2));
    assert_eq!(state.settings.zones[&name("b")], "east");
    let reasons: Vec<&str> = state
        .history
        .iter()
        .filter(|line| line.what == cluster_core::EventKind::Settings)
        .map(|line| line.reason.as_str())
        .collect();
    assert_eq!(
        reasons,
        [
            "k 1 -> 2, zones.b none -> east, by root@db1: less work at night",
            "mode sync -> strict, by root@db1: less work at night",
        ]
    );
    let again = commit(&mut state, change(&[("mode", "strict", None)]));
    assert_eq!(
        again,
        Ok(Applied::Unchanged),
        "a repeated change is not recorded"
    );
    assert_eq!(
        state.live_quorums.len(),
        1,
        "only the leader's decisions change the sync quorum"
    );
}

#[test]
fn invalid_key_rejects_whole_change_and_all_errors_are_reported() {
    let mut state = serving();
    let problems = rejection(
        &mut state,
        change(&[
            ("k", "9", None),
            ("k_min", "3", None),
            ("mode", "strict", None),
            ("zones.z", "east", None),
            ("nosync", "true", Some("y")),
        ]),
    );
    for part in [
        "sync_standbys: too many",
        "min_sync_standbys: exceeds the number of standbys, so every write would block (at most 2)",
        "no member z",
        "no member y",
    ] {
        assert!(
            problems.iter().any(|problem| problem.contains(part)),
            "{part}: {problems:?}"
        );
    }
    assert_eq!(state.settings.zones.len(), 0);
    let problems = rejection(
        &mut state,
        change(&[
            ("nosync", "true", Some("b")),
            ("sync_priority", "2", Some("b")),
        ]),
    );
    assert!(problems[0].contains("contradicts nosync"), "{problems:?}");
}

#[test]
fn old_lease_applies_until_preset_change_settles() {
    let mut state = serving();
    must_apply(&mut state, change(&[("preset", "fast", None)]));
    assert_eq!(state.settings.preset, Preset::Fast);
    assert_eq!(state.longest_lease(), Duration::from_secs(3));
    let problems = rejection(
        &mut state,
        change(&[("preset", "wan", None), ("k", "0", None)]),
    );
    assert_eq!(problems.len(), 2, "{problems:?}");
    must_apply(&mut state, change(&[("k", "2", None)]));
    must_apply(&mut state, Command::SettleLease);
    must_apply(&mut state, change(&[("preset", "wan", None)]));
}

#[test]
fn member_setting_overrides_announced_value_and_can_be_unset() {
    let mut fixture = Fixture::new();
    let b = name("b");
    assert_eq!(fixture.state.sync_priority(&b), 1);
    must_apply(
        &mut fixture.state,
        change(&[("sync_priority", "5", Some("b"))]),
    );
    assert_eq!(fixture.state.sync_priority(&b), 5);
    let both = [
        ("nosync", "on", Some("b")),
        ("sync_priority", "", Some("b")),
    ];
    must_apply(&mut fixture.state, change(&both));
    assert_eq!(fixture.state.sync_priority(&b), 0);
    must_apply(&mut fixture.state, change(&[("nosync", "", Some("b"))]));
    assert_eq!(
        fixture.state.sync_priority(&b),
        1,
        "falls back to the configuration file"
    );
}

#[test]
fn nosync_setting_overrides_config_file_and_leaves_sync_quorum() {
    let mut fixture = Fixture::new();
    must_apply(&mut fixture.state, change(&[("nosync", "true", Some("b"))]));
    fixture.proposes(&rule(2, 1, 1, &["c"]), "standby-leaves-rule");
    must_apply(&mut fixture.state, change(&[("nosync", "", Some("b"))]));
    assert_eq!(fixture.state.settings.members.len(), 0);
    assert!(fixture.passes());
    fixture.tag(
        "b",
        cluster_core::Tags {
            nosync: true,
            ..Default::default()
        },
    );
    fixture.proposes(&rule(2, 1, 1, &["c"]), "standby-leaves-rule");
    must_apply(
        &mut fixture.state,
        change(&[("nosync", "false", Some("b"))]),
    );
    assert!(fixture.passes());
    let found: SyncStatus = fixture.with_view(&[], sync_status);
    assert_eq!(found.names().count(), 2);
}

#[test]
fn warns_only_about_changes_that_lower_durability() {
    let sync = Settings {
        mode: Mode::Sync,
        k: 2,
        ..Settings::default()
    };
    let lowers = |before: &Settings, pairs: &[(&str, &str, Option<&str>)]| {
        before.durability_warnings(&set(pairs).applied_to(before))
    };
    assert_eq!(lowers(&sync, &[("mode", "async", None)]).len(), 1);
    assert_eq!(lowers(&sync, &[("k", "1", None)]).len(), 1);
    for pair in [
        ("k", "3", None),
        ("mode", "strict", None),
        ("preset", "fast", None),
        ("nosync", "true", Some("b")),
    ] {
        assert_eq!(lowers(&sync, &[pair]), Vec::<String>::new(), "{pair:?}");
    }
    let strict = Settings {
        mode: Mode::Strict,
        k_min: 2,
        ..sync.clone()
    };
    assert_eq!(lowers(&strict, &[("mode", "sync", None)]).len(), 1);
    assert_eq!(lowers(&strict, &[("k_min", "1", None)]).len(), 1);
    let both = lowers(&strict, &[("mode", "sync", None), ("k", "1", None)]);
    assert_eq!(both.len(), 2);
    let none = Settings {
        mode: Mode::Async,
        ..sync
    };
    assert_eq!(lowers(&none, &[("k", "1", None)]), Vec::<String>::new());
    assert_eq!(MemberSettings::default().nosync, None);
}

#[test]
fn delayed_standby_is_never_synchronous_or_promoted() {
    let mut fixture = Fixture::new();
    let b = name("b");
    let delay = |value| change(&[("apply_delay", value, Some("b"))]);
    must_apply(&mut fixture.state, delay("4h"));
    let tags = fixture.state.tags_of(&b);
    assert_eq!((tags.priority(), fixture.state.sync_priority(&b)), (0, 0));
    assert_eq!(tags.custom["apply_delay"], "4h");
    let reason = fixture
        .state
        .never_promoted(&b)
        .expect("a delayed standby is never promoted");
    assert!(reason.contains("is a delayed standby"), "{reason}");
    let parameters = fixture.state.settings.parameters_of_member(&b);
    assert_eq!(parameters["recovery_min_apply_delay"], "4h");
    for none in ["0", ""] {
        must_apply(&mut fixture.state, delay(none));
        assert_eq!(fixture.state.tags_of(&b).priority(), 1, "{none:?}");
        must_apply(&mut fixture.state, delay("1h"));
    }
    must_apply(&mut fixture.state, delay(""));
    // A delay that applies to all standbys excludes none of them.
    let global_delay = ("parameters.recovery_min_apply_delay", "1min", None);
    must_apply(&mut fixture.state, change(&[global_delay]));
    assert_eq!(fixture.state.sync_priority(&b), 1);
    let assignment = cluster_core::Assignment {
        key: "apply_delay".to_owned(),
        value: "soon".to_owned(),
        member: Some("b".to_owned()),
    };
    let (_, problems) = cluster_core::SettingsChange::read(&[assignment]);
    assert!(
        problems[0].contains("invalid duration `soon`"),
        "{problems:?}"
    );
}

#[test]
fn a_deferred_strict_mode_returns_with_enough_synchronous_standbys() {
    let mut state = serving();
    let settings = &mut state.settings;
    (settings.mode, settings.k, settings.k_min) = (Mode::Strict, 2, 2);
    settings.defer_strict(1);
    let mode = |state: &ClusterState| (state.settings.mode, state.settings.return_to_strict);
    assert_eq!(
        propose(&mut state, rule(2, 1, 2, &["b", "c"])),
        Ok(Applied::Changed)
    );
    assert_eq!(mode(&state), (Mode::Sync, true));

    let mut declined = state.clone();
    must_apply(&mut declined, change(&[("mode", "sync", None)]));
    for (state, expected) in [(&mut state, Mode::Strict), (&mut declined, Mode::Sync)] {
        assert_eq!(activate(state, 2, 120, &["b", "c"]), Ok(Applied::Changed));
        assert_eq!(mode(state), (expected, false));
    }
    assert_eq!(state.settings_log.last().unwrap().by, "return_to_strict");
}
