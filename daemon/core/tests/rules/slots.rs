//! Replication slots: member slots, permanent slots across a failover, and which slot is dropped
//! first when the volume is nearly full.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::change::command::COMMAND_VERSION;
use cluster_core::change::{Applied, Command, StampedCommand, apply};
use cluster_core::decide::member::slots::{
    SlotPlan, SlotStep, SlotsView, WalVolumeSpace, members_with_slots, permanent_slots,
    slot_to_drop,
};
use cluster_core::model::replication::slots::{ObservedSlot, SlotRecords, SlotReport};
use cluster_core::model::settings::Role;
use cluster_core::model::{Assignment, ClusterState, Epoch, Lsn, SettingsChange};

use crate::clone::without_b;
use crate::cluster::{name, serving};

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
        oldest_wal: None,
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
        assert!(matches!(&plan.steps[..], [SlotStep::Create(name, _)] if name == "receiver"));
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
    assert_eq!(plan.steps, [], "PostgreSQL synchronizes the slot");
    assert!(problem(&plan).contains("not synchronized to this standby yet"));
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
    assert!(matches!(&plan.steps[..], [SlotStep::Create(name, _)] if name == "cdc"));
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
            oldest_wal: None,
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
    assert!(matches!(&steps_of_b(never)[..], [SlotStep::Create(..)]));
}

#[test]
fn old_primarys_logical_slot_is_dropped_for_the_synced_copy() {
    let state = with("slots.cdc", "logical app pgoutput");
    let mut known = SlotRecords::new();
    let on_primary = [SlotReport {
        name: "cdc".to_owned(),
        restart: Some(Lsn(30)),
        ..SlotReport::default()
    }];
    let plan = plan_slots(&state, Role::Standby, &[cdc(false)], &[], &mut known);
    assert_eq!(plan.steps, [], "this may be the only copy of the slot");
    let plan = plan_slots(
        &state,
        Role::Standby,
        &[cdc(false)],
        &on_primary,
        &mut known,
    );
    assert_eq!(plan.steps, [SlotStep::Drop("cdc".into())]);
    let plan = plan_slots(&state, Role::Standby, &[cdc(true)], &on_primary, &mut known);
    assert_eq!((plan.steps.len(), problem(&plan)), (0, ""));
    // The same applies to a slot that a subscription created.
    let plan = plan_slots(
        &serving(),
        Role::Standby,
        &[cdc(false)],
        &on_primary,
        &mut SlotRecords::new(),
    );
    assert_eq!(plan.steps, [SlotStep::Drop("cdc".into())]);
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
    assert!(known.is_empty());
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

/// A PostgreSQL 15 standby that copies the slot `cdc`, with the primary's slot reports.
struct Copying {
    state: ClusterState,
    known: SlotRecords,
    primary: [SlotReport; 2],
}

impl Copying {
    fn new() -> Copying {
        let primary = SlotReport {
            name: "cdc".to_owned(),
            restart: Some(Lsn(10)),
            confirmed: Some(Lsn(20)),
            catalog_xmin: Some(700),
            state: Some("c2xvdA==".to_owned()),
            ..SlotReport::default()
        };
        let of_member = SlotReport {
            name: name("b").slot_name(),
            catalog_xmin: Some(690),
            ..SlotReport::default()
        };
        Copying {
            state: with("slots.cdc", "logical app pgoutput"),
            known: SlotRecords::new(),
            primary: [primary, of_member],
        }
    }

    fn plan_slots(&mut self, found: &[ObservedSlot]) -> SlotPlan {
        let plan = permanent_slots(&SlotsView {
            me: &name("b"),
            has_native_sync: false,
            state: &self.state,
            role: Role::Standby,
            found,
            primary: &self.primary,
            members: &BTreeMap::new(),
            known: &self.known,
            cannot_decode: None,
            oldest_wal: Some(Lsn(10)),
        });
        self.known.clone_from(&plan.known);
        plan
    }
}

fn copy(confirmed: u64, catalog_xmin: u32, has_snapshot: bool) -> [ObservedSlot; 1] {
    [ObservedSlot {
        has_failover: false,
        confirmed: Some(Lsn(confirmed)),
        catalog_xmin: Some(catalog_xmin),
        has_snapshot,
        ..cdc(false)
    }]
}

#[test]
fn standby_copies_and_advances_logical_slot_before_17() {
    let mut copying = Copying::new();
    let plan = copying.plan_slots(&[]);
    assert_eq!(plan.install_at_start["cdc"], "c2xvdA==");
    assert!(problem(&plan).contains("restart --pending"));
    let plan = copying.plan_slots(&copy(15, 700, true));
    let (slot, database) = ("cdc".to_owned(), "app".to_owned());
    assert_eq!(plan.steps, [SlotStep::Decode(slot, database, Lsn(20))]);
    assert_eq!((problem(&plan), plan.unfinished.len()), ("", 0));
    assert!(plan.install_at_start.is_empty());
}

#[test]
fn new_clone_asks_for_no_restart_while_it_lacks_the_slots_wal() {
    let mut copying = Copying::new();
    copying.primary[0].restart = Some(Lsn(9));
    let plan = copying.plan_slots(&[]);
    assert!(plan.install_at_start.is_empty() && !plan.reports[0].needs_restart);
    assert!(problem(&plan).contains("until its consumer has reached"));
}

#[test]
fn slot_copy_is_ready_once_it_retains_what_consumer_needs() {
    let counts = |copying: &mut Copying, found: &[ObservedSlot]| {
        let plan = copying.plan_slots(found);
        assert_eq!(plan.unfinished.is_empty(), problem(&plan).is_empty());
        plan.unfinished.is_empty()
    };
    let mut copying = Copying::new();
    assert!(!counts(&mut copying, &copy(20, 700, false)), "no snapshot");
    assert!(
        !counts(&mut copying, &copy(20, 699, true)),
        "catalog_xmin is too old"
    );
    assert!(counts(&mut copying, &copy(20, 700, true)));
    // The rows that the primary's slot needs later have been retained for this copy all along.
    copying.primary[0].catalog_xmin = Some(800);
    assert!(counts(&mut copying, &copy(20, 700, true)));
    copying.primary[1].catalog_xmin = None;
    assert!(
        !counts(&mut copying, &copy(20, 700, true)),
        "the primary's member slot has no catalog_xmin"
    );
    // Transaction ID wraparound.
    let mut copying = Copying::new();
    copying.primary[0].catalog_xmin = Some(u32::MAX - 5);
    assert!(counts(&mut copying, &copy(20, 3, true)));
}

#[test]
fn slot_copy_stays_incomplete_without_a_report_from_the_primary() {
    let mut copying = Copying::new();
    copying.plan_slots(&copy(20, 700, false));
    copying.primary = Default::default();
    assert_eq!(
        copying.plan_slots(&copy(20, 700, false)).unfinished,
        ["cdc"]
    );
    assert_eq!(problem(&copying.plan_slots(&copy(20, 700, true))), "");
    copying.state.ledger.entries[0].member = name("b");
    assert!(
        copying
            .plan_slots(&copy(20, 700, false))
            .unfinished
            .is_empty(),
        "the last primary keeps its slot"
    );
}

#[test]
fn slot_copy_that_stays_ahead_of_primary_is_dropped() {
    let mut copying = Copying::new();
    for _ in 0..6 {
        let plan = copying.plan_slots(&copy(30, 700, true));
        assert_eq!(plan.steps, [], "it was confirmed to an earlier primary");
    }
    let ahead = copy(130, 700, true);
    for _ in 0..4 {
        assert_eq!(
            copying.plan_slots(&ahead).steps,
            [],
            "the primary's reports may lag"
        );
    }
    let plan = copying.plan_slots(&ahead);
    assert_eq!(plan.steps, [SlotStep::Drop("cdc".to_owned())]);
    assert_eq!(plan.unfinished, ["cdc"]);
    let mut copying = Copying::new();
    copying.plan_slots(&ahead);
    copying.primary[0].confirmed = Some(Lsn(140));
    let plan = copying.plan_slots(&ahead);
    assert!(matches!(&plan.steps[..], [SlotStep::Decode(.., to)] if *to == Lsn(140)));
}

#[test]
fn copy_of_a_new_slot_needs_its_wal_but_no_snapshot() {
    let mut copying = Copying::new();
    let mut found = copy(20, 700, false);
    // The primary's slot is new, and then moves on.
    for needs_no_snapshot in [true, false] {
        copying.primary[0].needs_no_snapshot = needs_no_snapshot;
        assert!(copying.plan_slots(&found).unfinished.is_empty());
    }
    found[0].lacks_wal = true;
    assert_eq!(copying.plan_slots(&found).unfinished, ["cdc"]);
}
