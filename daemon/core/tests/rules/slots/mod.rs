//! Replication slots, and their copies that follow the primary.

mod slot_checks;
mod slot_copies;

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::slot::SlotReport;
use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::features::settings::role::Role;
use cluster_core::features::slots::member::space::{WalVolumeSpace, slot_to_drop, wal_limit};
use cluster_core::features::slots::member::{
    SlotPlan, SlotStep, SlotsView, members_with_slots, permanent_slots,
};
use cluster_core::features::slots::state::{ObservedSlot, SlotRecords};
use cluster_core::{
    Applied, Assignment, ClusterState, Command, Epoch, Lsn, SettingsChange, StampedCommand,
};

use crate::cluster::{name, serving};
use crate::replication::clone::without_b;
use crate::typed_events::apply;

const MINUTE: Duration = Duration::from_secs(60);

pub fn set(state: &mut ClusterState, key: &str, value: &str) {
    let one = Assignment {
        key: key.to_owned(),
        value: value.to_owned(),
        member: None,
    };
    let (change, problems) = SettingsChange::read(&[one]);
    assert_eq!(problems, Vec::<String>::new());
    let stamp = StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: 0,
        command: Command::ChangeSettings {
            change: Box::new(change),
            expected: None,
            by: "a test".to_owned(),
        },
    };
    // Each change gets its own revision.
    let index = state.history.last().map_or(0, |entry| entry.index) + 1;
    assert_eq!(apply(state, index, &stamp), Ok(Applied::Changed));
}

pub fn found(name: &str, restart: u64) -> ObservedSlot {
    ObservedSlot {
        name: name.to_owned(),
        restart: Some(Lsn(restart)),
        kept_bytes: 1000,
        ..ObservedSlot::default()
    }
}

pub fn cdc(is_copy: bool) -> ObservedSlot {
    ObservedSlot {
        logical: Some(("app".to_owned(), "pgoutput".to_owned())),
        has_failover: true,
        is_copy,
        ..found("cdc", 10)
    }
}

/// Plans the slots once and updates `known`.
pub fn plan_slots(
    state: &ClusterState,
    role: Role,
    found: &[ObservedSlot],
    primary: &[SlotReport],
    known: &mut SlotRecords,
) -> SlotPlan {
    let plan = permanent_slots(&SlotsView {
        me: &name("b"),
        has_native_sync: true,
        state,
        role,
        found,
        primary,
        members: &BTreeMap::new(),
        known,
        cannot_decode: None,
        is_primary_list_current: true,
        has_logical_wal: true,
        replayed: Lsn(1000),
    });
    known.clone_from(&plan.known);
    plan
}

/// Makes b the primary of epoch 2.
fn promote_b(state: &mut ClusterState) {
    let mut entry = state.ledger.entries[0].clone();
    (entry.epoch, entry.member) = (Epoch(2), name("b"));
    state.ledger.entries.push(entry);
    let current = state.latest_epoch.as_mut().expect("an epoch");
    (current.epoch, current.holder) = (Epoch(2), name("b"));
}

fn problem(plan: &SlotPlan) -> &str {
    plan.reports[0].trouble.as_deref().unwrap_or_default()
}

pub fn with(key: &str, value: &str) -> ClusterState {
    let mut state = serving();
    set(&mut state, key, value);
    state
}

#[test]
fn lost_member_keeps_slot_until_timeout_or_while_in_sync_quorum() {
    let me = name("a");
    let silent = BTreeMap::from([(name("b"), 40 * MINUTE)]);
    let all = |state: &ClusterState| members_with_slots(&me, state, &silent).len();
    let mut state = without_b();
    assert_eq!(all(&state), 2, "no TTL is set");
    set(&mut state, "member_slots_ttl", "30min");
    assert_eq!(members_with_slots(&me, &state, &silent), [&name("c")]);
    set(&mut state, "member_slots_ttl", "1h");
    assert_eq!(all(&state), 2);
    let mut state = serving();
    set(&mut state, "member_slots_ttl", "30min");
    assert_eq!(all(&state), 2, "b is in the sync quorum");
}

#[test]
fn physical_slot_is_on_every_member_and_advances_with_primary() {
    let state = with("slots.receiver", "physical");
    let mut known = SlotRecords::new();
    for role in [Role::Primary, Role::Standby] {
        let plan = plan_slots(&state, role, &[], &[], &mut known);
        std::assert_matches!(&plan.steps[..], [SlotStep::Create(name, _)] if name == "receiver");
    }
    let primary = [SlotReport {
        name: "receiver".to_owned(),
        restart: Some(Lsn(30)),
        ..SlotReport::default()
    }];
    let has = [found("receiver", 20)];
    let plan = plan_slots(&state, Role::Standby, &has, &primary, &mut known);
    assert_eq!(plan.steps, [SlotStep::Advance("receiver".into(), Lsn(30))]);
    let plan = plan_slots(&state, Role::Primary, &has, &[], &mut known);
    assert_eq!(
        plan.steps,
        [],
        "on the primary, the consumer advances the slot"
    );
}

#[test]
fn logical_slot_is_never_silently_recreated() {
    let state = with("slots.cdc", "logical app pgoutput");
    let mut known = SlotRecords::new();
    let plan = plan_slots(&state, Role::Standby, &[], &[], &mut known);
    assert_eq!(plan.steps, [], "only a primary creates it");
    assert!(problem(&plan).contains("has not been copied"));
    // The primary has the slot, and this standby is promoted without a copy of it.
    let on_primary = [SlotReport {
        name: "cdc".to_owned(),
        restart: Some(Lsn(30)),
        ..SlotReport::default()
    }];
    plan_slots(&state, Role::Standby, &[], &on_primary, &mut known);
    let plan = plan_slots(&state, Role::Primary, &[], &[], &mut known);
    assert_eq!(plan.steps, []);
    assert!(
        problem(&plan).contains("must resynchronize"),
        "{}",
        problem(&plan)
    );
    // Removing the slot from the settings and adding it again, however quickly, is consent to
    // recreate it.
    let mut again = state.clone();
    promote_b(&mut again);
    set(&mut again, "slots.cdc", "");
    set(&mut again, "slots.cdc", "logical app pgoutput");
    let plan = plan_slots(&again, Role::Primary, &[], &[], &mut known);
    std::assert_matches!(&plan.steps[..], [SlotStep::Create(name, _)] if name == "cdc");
}

#[test]
fn logical_slot_is_created_only_if_no_earlier_primary_can_have_created_it() {
    let before = with("slots.cdc", "logical app pgoutput");
    let mut after = before.clone();
    promote_b(&mut after);
    let report = |state, role, found: &[ObservedSlot], known: &mut SlotRecords| {
        plan_slots(state, role, found, &[], known).reports
    };
    let steps_of_b = |reports_of_a: Vec<SlotReport>| {
        let plan = permanent_slots(&SlotsView {
            me: &name("b"),
            has_native_sync: true,
            state: &after,
            role: Role::Primary,
            found: &[],
            primary: &[],
            members: &BTreeMap::from([(name("a"), reports_of_a)]),
            known: &SlotRecords::new(),
            cannot_decode: None,
            is_primary_list_current: true,
            has_logical_wal: true,
            replayed: Lsn(1000),
        });
        let is_reported = problem(&plan).contains("while a was the primary");
        assert_eq!(is_reported, plan.steps.is_empty(), "{plan:?}");
        plan.steps
    };
    assert_eq!(steps_of_b(Vec::new()), [], "a is unreachable");
    let stale = report(&before, Role::Standby, &[], &mut SlotRecords::new());
    assert_eq!(steps_of_b(stale), [], "a could still create the slot");

    let mut known = SlotRecords::new();
    report(&before, Role::Primary, &[cdc(false)], &mut known);
    let rewound = report(&after, Role::Standby, &[], &mut known);
    assert_eq!(steps_of_b(rewound), [], "a had the slot");

    let never = report(&after, Role::Standby, &[], &mut SlotRecords::new());
    std::assert_matches!(&steps_of_b(never)[..], [SlotStep::Create(..)]);
}

#[test]
fn unconfigured_slots_are_dropped_when_idle_and_foreign_ones_kept() {
    let mut state = with("slots.receiver", "physical");
    let mut known = SlotRecords::new();
    let has = [found("receiver", 20), found("somebody_elses", 20)];
    plan_slots(&state, Role::Primary, &has, &[], &mut known);
    let lagging = serving();
    let plan = plan_slots(&lagging, Role::Primary, &has, &[], &mut known.clone());
    assert_eq!(plan.steps, [], "a stale cluster state must not drop slots");
    set(&mut state, "slots.receiver", "");
    let mut used = has.clone();
    used[0].is_active = true;
    let plan = plan_slots(&state, Role::Primary, &used, &[], &mut known);
    assert_eq!(plan.steps, []);
    assert!(problem(&plan).contains("dropped once it is inactive"));
    let plan = plan_slots(&state, Role::Primary, &has, &[], &mut known);
    assert_eq!(plan.steps, [SlotStep::Drop("receiver".into())]);
    plan_slots(&state, Role::Primary, &has[1..], &[], &mut known);
    assert!(known.keys().eq(["somebody_elses"]));
}

#[test]
fn nearly_full_wal_volume_drops_least_critical_slot_first() {
    let mut state = without_b();
    set(&mut state, "slots.receiver", "physical");
    set(&mut state, "slots.cdc", "logical app pgoutput");
    let big = |name: &str, kept_bytes: u64| ObservedSlot {
        kept_bytes,
        ..found(name, 1)
    };
    let mut all = vec![
        big("clusterd_c", 900),
        big("receiver", 800),
        big("clusterd_b", 300),
        big("somebody_elses", 950),
        ObservedSlot {
            kept_bytes: 990,
            ..cdc(false)
        },
    ];
    let full = WalVolumeSpace {
        free: 40,
        total: 1000,
    };
    let spacious = WalVolumeSpace { free: 50, ..full };
    assert_eq!(slot_to_drop(&state, &all, spacious), None);
    let mut order = Vec::new();
    while let Some(dropped) = slot_to_drop(&state, &all, full) {
        let dropped = dropped.name.clone();
        all.retain(|slot| slot.name != dropped);
        order.push(dropped);
    }
    // c is a synchronous standby, and the other slots are logical or unmanaged.
    assert_eq!(order, ["clusterd_b", "receiver"]);
    let used = [ObservedSlot {
        is_active: true,
        ..big("clusterd_b", 300)
    }];
    assert_eq!(slot_to_drop(&state, &used, full), None);
}

#[test]
fn slots_may_fill_the_volume_up_to_its_reserve() {
    const MB: u64 = 1 << 20;
    let space = |free: u64| WalVolumeSpace {
        free: free * MB,
        total: 4000 * MB,
    };
    let retaining = |kept: u64| {
        [ObservedSlot {
            kept_bytes: kept * MB,
            ..cdc(false)
        }]
    };
    assert!(!space(3000).is_tight(Role::Primary, &retaining(900)));
    assert!(space(1000).is_tight(Role::Primary, &retaining(2900)));
    for (role, free, wal, limit) in [
        (Role::Primary, 1000, 2900, 3700),
        (Role::Primary, 100, 3800, 3700),
        (Role::Standby, 1000, 2900, 3500),
        // Data fills the volume, and a slot that retains little is not to blame.
        (Role::Primary, 10, 50, 100),
    ] {
        assert_eq!(wal_limit(role, space(free), wal * MB), limit * MB);
    }
}
