//! Tests of the document's keys, without a cluster.

use cluster_core::SettingsChange;

use super::*;

/// Applies `body` to `base`, and returns the result and the warnings.
fn patch(base: &Settings, body: &Value) -> Result<(Settings, Vec<String>), Vec<String>> {
    let change = read(body.as_object().expect("an object").clone(), base)?;
    let (settings, problems) = SettingsChange::read(&change.assignments);
    if problems.is_empty() || change.assignments.is_empty() {
        Ok((settings.applied_to(base), change.warnings))
    } else {
        Err(problems)
    }
}

fn replace(body: &Value) -> Settings {
    patch(&Settings::default(), body).expect("valid").0
}

fn everything() -> Settings {
    replace(&json!({
        "mode": "strict",
        "k": 2,
        "probe_limit": "7s",
        "maximum_lag_on_failover": 1_048_576,
        "zones": {"a": "east"},
        "postgresql": {"parameters": {"work_mem": "8MB", "max_connections": 200}},
        "standby": {"parameters": {"max_standby_streaming_delay": "30s", "my.own": "1"}, "hba": {"7": "local all bob reject"}},
        "hba": {"15": "host all all 10.0.0.0/8 scram-sha-256", "100": "host all all all reject"},
        "slots": {"receiver": "physical", "cdc": {"database": "app", "plugin": "pgoutput"}},
        "member_slots_ttl": 1800,
        "accept_other_collations": true,
        "standby_cluster": {"host": "db1,db2", "port": 5433, "primary_slot_name": "site_b"},
        "members": {"b": {
            "nosync": true, "failover_priority": 2, "nostream": true, "replicatefrom": "a",
            "tags": {"rack": "007"}, "parameters": {"work_mem": "1MB", "x.y": "2"},
        }},
    }))
}

#[test]
fn config_document_round_trips() {
    let settings = everything();
    assert_eq!(settings.parameters["max_connections"], "200");
    assert_eq!(settings.member_slots_ttl_ms, 1_800_000);
    for settings in [settings, Settings::default()] {
        let shown = document(&settings, true);
        assert_eq!(replace(&shown), settings);
        assert_eq!(patch(&settings, &shown), Ok((settings, Vec::new())));
    }
}

#[test]
fn synchronous_keys_change_only_what_they_name() {
    use cluster_core::base::durability::Mode::{Async, Strict, Sync};
    for (before, body, after, warnings) in [
        (Async, json!({"synchronous_mode": "Yes"}), Sync, 0),
        (Strict, json!({"synchronous_mode": "quorum"}), Strict, 0),
        (Sync, json!({"synchronous_mode": null}), Async, 0),
        (Sync, json!({"synchronous_mode_strict": 1}), Strict, 0),
        (Strict, json!({"synchronous_mode_strict": "off"}), Sync, 0),
        (Async, json!({"synchronous_mode_strict": true}), Async, 1),
        (Strict, json!({"synchronous_mode": false}), Async, 1),
        (Strict, json!({"synchronous_node_count": "2"}), Strict, 0),
    ] {
        let base = Settings {
            mode: before,
            ..Settings::default()
        };
        let (next, found) = patch(&base, &body).expect("valid");
        assert_eq!((next.mode, found.len()), (after, warnings), "{body}");
    }
}

#[test]
fn the_edited_spelling_wins_however_often_it_is_sent() {
    let before = everything();
    let line = "local all all peer";
    for (pointer, value, difference) in [
        ("/mode", json!("async"), "mode strict -> async"),
        ("/synchronous_mode", json!(false), "mode strict -> async"),
        ("/k", json!(3), "k 2 -> 3"),
        ("/synchronous_node_count", json!(3), "k 2 -> 3"),
        ("/hba/15", json!(line), "hba.15 "),
        ("/postgresql/pg_hba/0", json!(line), "hba.10 none -> local"),
    ] {
        let mut body = document(&before, false);
        *body.pointer_mut(pointer).expect(pointer) = value;
        let (once, _) = patch(&before, &body).expect(pointer);
        let differences = before.differences(&once);
        assert!(differences[0].starts_with(difference), "{differences:?}");
        assert_eq!(patch(&once, &body).expect(pointer).0, once);
        assert_eq!(replace(&body), once);
    }
}

#[test]
fn null_removes_a_section_or_restores_a_default() {
    let body = json!({
        "mode": null, "synchronous_node_count": null, "probe_limit": null, "zones": null,
        "postgresql": null, "standby": null, "slots": null, "members": {"b": null},
        "member_slots_ttl": null, "accept_other_collations": null, "standby_cluster": null,
    });
    let (next, _) = patch(&everything(), &body).expect("valid");
    assert_eq!(next.rows(), Settings::default().rows());
}

#[test]
fn an_object_keeps_the_fields_that_it_omits() {
    let before = everything();
    let body = json!({"standby_cluster": {"port": 5434}, "slots": {"cdc": {"plugin": "wal2json"}}});
    let (next, _) = patch(&before, &body).expect("valid");
    let shown = document(&next, false);
    assert_eq!(shown["standby_cluster"], "db1,db2:5434 slot=site_b");
    assert_eq!(shown["slots"]["cdc"], "logical app wal2json");
}

#[test]
fn a_change_requires_the_revision_only_if_it_depends_on_the_base() {
    let base = everything();
    for (body, is_relative) in [
        (json!({"slots": {"cdc": {"type": "physical"}}}), false),
        (json!({"slots": {"cdc": {"plugin": "wal2json"}}}), true),
    ] {
        let change = read(body.as_object().expect("an object").clone(), &base).expect("valid");
        assert_eq!(change.is_relative, is_relative, "{body}");
    }
}

#[test]
fn a_usual_patroni_document_is_accepted_with_warnings() {
    let body = json!({
        "ttl": 30,
        "postgresql": {
            "use_slots": true,
            "parameters": {"wal_level": "hot_standby", "wal_log_hints": "on", "wal_keep_segments": 8},
            "pg_hba": ["local all all peer", "# the rest", "host all all all reject"],
            "pg_ident": null,
        },
    });
    let (next, warnings) = patch(&Settings::default(), &body).expect("valid");
    let shown = document(&next, false);
    let parameters = json!({"wal_level": "replica", "wal_keep_size": "128MB"});
    let lines = json!(["local all all peer", "host all all all reject"]);
    assert_eq!(shown["postgresql"]["parameters"], parameters);
    assert_eq!(shown["postgresql"]["pg_hba"], lines);
    assert_eq!(warnings.len(), 4, "{warnings:?}");
}

#[test]
fn typos_contradictions_and_unsafe_values_are_refused() {
    for (body, start) in [
        (json!({"loop_wiat": 1}), "loop_wiat: no such key"),
        (json!({"pause": "maybe"}), "pause: "),
        (json!({"synchronous_mode": "ture"}), "synchronous_mode: "),
        (json!({"synchronous_mode": ""}), "synchronous_mode: "),
        (
            json!({"synchronous_mode": false, "mode": "strict"}),
            "synchronous_mode: contradicts",
        ),
        (
            json!({"synchronous_node_count": 1, "sync_standbys": 2}),
            "synchronous_node_count: contradicts",
        ),
        (json!({"slots": {"a": {"typ": "logical"}}}), "slots.a.typ: "),
        (json!({"standby_cluster": {}}), "standby_cluster: "),
        (
            json!({"postgresql": {"parameters": {"fsync": "off"}}}),
            "parameters.fsync: ",
        ),
        (
            json!({"postgresql": {"recovery_conf": {"restore_command": "cp"}}}),
            "postgresql.recovery_conf: ",
        ),
        (
            json!({"postgresql": {"pg_hba": ["********"]}}),
            "postgresql.pg_hba: ",
        ),
    ] {
        let problems = patch(&Settings::default(), &body).expect_err(start);
        assert!(problems[0].starts_with(start), "{body}: {problems:?}");
    }
}

#[test]
fn all_misplaced_keys_are_reported_at_once() {
    let body = json!({
        "zones": "east",
        "postgresql": {"use_slot": true, "parameters": []},
        "members": {"a": 1},
        "mode": ["sync"],
    });
    let problems = patch(&Settings::default(), &body).expect_err("invalid document");
    for start in [
        "zones: ",
        "postgresql.use_slot: ",
        "postgresql.parameters: ",
        "members.a: ",
        "mode: ",
    ] {
        assert!(
            problems.iter().any(|problem| problem.starts_with(start)),
            "{start} in {problems:?}"
        );
    }
}
