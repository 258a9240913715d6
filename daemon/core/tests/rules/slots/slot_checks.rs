//! The checks of replication slots, their capacity, and failover slots on a former primary.

use std::collections::BTreeMap;

use cluster_core::base::check::CheckResult;
use cluster_core::base::slot::SlotReport;
use cluster_core::features::settings::role::Role;
use cluster_core::features::slots::member::checks::{
    output_plugins, require_plugins, reserve_capacity, unmanaged, unusable,
};
use cluster_core::features::slots::member::{SlotStep, SlotsView, permanent_slots};
use cluster_core::features::slots::state::{ObservedSlot, ReplicationCapacity, SlotRecords};
use cluster_core::{ClusterState, Lsn, MemberName};

use crate::cluster::{name, serving};
use crate::slots::{cdc, found, set, with};

/// Member b, on PostgreSQL 17.
struct Server {
    me: MemberName,
    state: ClusterState,
    found: Vec<ObservedSlot>,
    primary: Vec<SlotReport>,
    members: BTreeMap<MemberName, Vec<SlotReport>>,
    known: SlotRecords,
}

impl Server {
    fn new(state: ClusterState, found: Vec<ObservedSlot>) -> Server {
        Server {
            me: name("b"),
            state,
            found,
            primary: Vec::new(),
            members: BTreeMap::new(),
            known: SlotRecords::new(),
        }
    }

    fn view(&self, role: Role) -> SlotsView<'_> {
        SlotsView {
            me: &self.me,
            state: &self.state,
            role,
            found: &self.found,
            primary: &self.primary,
            members: &self.members,
            known: &self.known,
            cannot_decode: None,
            is_primary_list_current: true,
            has_logical_wal: true,
            replayed: Lsn(1000),
            has_native_sync: true,
        }
    }

    fn fails_as_standby(&self) -> bool {
        let view = self.view(Role::Standby);
        unusable(&view, &permanent_slots(&view)).is_some_and(|result| result.problem().is_some())
    }
}

fn reported(confirmed: u64) -> Vec<SlotReport> {
    vec![SlotReport {
        name: "cdc".to_owned(),
        has_failover: true,
        restart: Some(Lsn(10)),
        confirmed: Some(Lsn(confirmed)),
        ..SlotReport::default()
    }]
}

fn remedy(result: &CheckResult) -> &str {
    result.problem().map_or("", |problem| &problem.remedy)
}

#[test]
fn a_missing_copy_fails_only_on_a_standby_that_may_be_promoted() {
    for state in [serving(), with("slots.cdc", "logical app pgoutput")] {
        let mut server = Server::new(state, vec![cdc(true)]);
        server.primary = reported(20);
        assert!(!server.fails_as_standby());
        // A physical slot is in the way.
        server.found = vec![found("cdc", 200)];
        assert!(server.fails_as_standby());
        server
            .state
            .members
            .get_mut(&name("b"))
            .unwrap()
            .tags
            .nofailover = true;
        assert!(!server.fails_as_standby());
    }
}

#[test]
fn slots_that_do_not_follow_the_primary_are_reported_and_never_dropped() {
    let plain = ObservedSlot {
        has_failover: false,
        ..cdc(false)
    };
    for (slot, role, expected) in [
        (found("feed", 1), Role::Primary, "slots.feed=physical"),
        (found("feed", 1), Role::Standby, "slot('feed')"),
        (plain.clone(), Role::Primary, ""),
        (plain, Role::Standby, "slot('cdc')"),
        (cdc(false), Role::Standby, "slot('cdc')"),
        (cdc(false), Role::Primary, ""),
        (cdc(true), Role::Standby, ""),
        (found("clusterd_a", 1), Role::Standby, ""),
    ] {
        let server = Server::new(serving(), vec![slot]);
        let plan = permanent_slots(&server.view(role));
        let result = unmanaged(&server.view(role), &plan);
        assert!(!plan.steps.iter().any(|it| matches!(it, SlotStep::Drop(_))));
        assert_eq!(result.problem().is_none(), expected.is_empty());
        assert!(remedy(&result).contains(expected), "{result:?}");
    }
}

#[test]
fn a_logical_slot_gets_the_failover_option_where_that_protects_its_consumer() {
    for (mode, slot, is_enabled) in [
        ("sync", "cdc", true),
        ("async", "cdc", false),
        ("sync", "pg_16390_sync_16385_7", false),
    ] {
        let plain = ObservedSlot {
            name: slot.to_owned(),
            has_failover: false,
            ..cdc(false)
        };
        let mut server = Server::new(serving(), vec![plain]);
        server.state.settings.mode = mode.parse().expect("a mode");
        let step = is_enabled.then(|| SlotStep::EnableFailover(slot.to_owned(), "app".to_owned()));
        assert_eq!(
            permanent_slots(&server.view(Role::Primary)).steps,
            Vec::from_iter(step)
        );
    }
}

#[test]
fn the_primary_follows_a_consumer_that_streams_from_a_standby() {
    let mut server = Server::new(serving(), vec![found("feed", 1)]);
    let in_use = SlotReport {
        name: "feed".to_owned(),
        is_active: true,
        restart: Some(Lsn(40)),
        ..SlotReport::default()
    };
    server.members.insert(name("c"), vec![in_use]);
    let view = server.view(Role::Primary);
    let plan = permanent_slots(&view);
    assert_eq!(plan.steps, [SlotStep::Advance("feed".to_owned(), Lsn(40))]);
    assert!(unmanaged(&view, &plan).problem().is_none());
}

#[test]
fn permanent_slots_leave_room_for_members_and_clones() {
    let mut server = Server::new(with("slots.one", "physical"), Vec::new());
    set(&mut server.state, "slots.two", "physical");
    for (slots, client_senders, created, expected) in [
        (10, 12, 2, ""),
        (11, 0, 1, "max_replication_slots=24"),
        (16, 0, 0, "max_replication_slots=24"),
        (0, 13, 2, "max_wal_senders=24"),
    ] {
        let capacity = ReplicationCapacity {
            max_slots: 16,
            slots,
            max_senders: 16,
            client_senders,
        };
        let view = server.view(Role::Primary);
        let mut plan = permanent_slots(&view);
        let result = reserve_capacity(&view, capacity, &mut plan);
        assert_eq!(plan.steps.len(), created);
        assert_eq!(result.problem().is_none(), expected.is_empty());
        assert!(remedy(&result).contains(expected), "{result:?}");
    }
}

#[test]
fn an_original_slot_is_converted_only_if_every_successor_has_it() {
    let mut server = Server::new(serving(), vec![cdc(false)]);
    for (member, converted) in [("a", 0), ("c", 1)] {
        server.members.insert(name(member), reported(20));
        let plan = permanent_slots(&server.view(Role::Primary));
        assert_eq!(plan.convert_at_start.len(), converted);
    }
}

#[test]
fn an_unconverted_slot_is_usable_until_the_consumer_advances() {
    let mut server = Server::new(serving(), vec![cdc(false)]);
    server.found[0].confirmed = Some(Lsn(20));
    server.primary = reported(20);
    assert!(!server.fails_as_standby());
    server.primary = reported(21);
    let plan = permanent_slots(&server.view(Role::Standby));
    assert!(matches!(
        &plan.steps[..],
        [
            SlotStep::Drop(_),
            SlotStep::Stage {
                is_synchronized: true,
                ..
            }
        ]
    ));
}

#[test]
fn a_slot_whose_plugin_is_not_allowed_is_unusable() {
    let server = Server::new(
        with("slots.other", "logical app wal2json"),
        vec![cdc(false)],
    );
    let view = server.view(Role::Primary);
    assert_eq!(
        Vec::from_iter(output_plugins(&view)),
        ["pgoutput", "wal2json"]
    );
    let mut plan = permanent_slots(&view);
    require_plugins(&["wal2json".to_owned()], &mut plan);
    let result = unusable(&view, &plan).expect("a result");
    assert!(
        remedy(&result).contains("output_plugin_libraries"),
        "{result:?}"
    );
}
