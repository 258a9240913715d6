//! A standby's copies of logical slots, and their part in a change of primary.

use std::collections::BTreeMap;

use cluster_core::base::slot::SlotReport;
use cluster_core::features::settings::role::Role;
use cluster_core::features::slots::member::{
    SlotPlan, SlotStep, SlotsView, handover, permanent_slots, slot_report,
};
use cluster_core::features::slots::state::{ObservedSlot, PermanentSlot, SlotRecords};
use cluster_core::{ClusterState, Lsn};

use crate::cluster::{name, serving};
use crate::slots::{cdc, found, with};

/// Standby b, which follows the slot `cdc`. The primary's epoch starts at 100.
struct Standby {
    state: ClusterState,
    known: SlotRecords,
    primary: Vec<SlotReport>,
    is_current: bool,
    replayed: Lsn,
}

/// One for which the slot is declared, and one for which it is not.
fn standbys() -> [Standby; 2] {
    [with("slots.cdc", "logical app pgoutput"), serving()].map(|state| Standby {
        state,
        known: SlotRecords::new(),
        primary: vec![report(&slot(20))],
        is_current: true,
        replayed: Lsn(1000),
    })
}

impl Standby {
    fn plan(&mut self, found: &[ObservedSlot]) -> SlotPlan {
        let plan = permanent_slots(&SlotsView {
            me: &name("b"),
            has_native_sync: true,
            state: &self.state,
            role: Role::Standby,
            found,
            primary: &self.primary,
            is_primary_list_current: self.is_current,
            members: &BTreeMap::new(),
            known: &self.known,
            cannot_decode: None,
            has_logical_wal: true,
            replayed: self.replayed,
        });
        self.known.clone_from(&plan.known);
        plan
    }
}

fn slot(confirmed: u64) -> ObservedSlot {
    ObservedSlot {
        has_failover: false,
        confirmed: Some(Lsn(confirmed)),
        has_snapshot: true,
        ..cdc(false)
    }
}

fn report(slot: &ObservedSlot) -> SlotReport {
    slot_report(&slot.name, Some(slot))
}

fn decode(to: u64) -> SlotStep {
    SlotStep::Decode("cdc".to_owned(), "app".to_owned(), Lsn(to))
}

fn is_replaced(plan: &SlotPlan) -> bool {
    matches!(&plan.steps[..], [SlotStep::Drop(_), SlotStep::Stage { .. }])
        && plan.unfinished == ["cdc"]
}

#[test]
fn a_copy_is_staged_until_it_is_installed_and_then_advanced() {
    for mut standby in standbys() {
        let plan = standby.plan(&[]);
        std::assert_matches!(&plan.steps[..], [SlotStep::Stage { .. }]);
        assert!(plan.reports[0].needs_restart && plan.reports[0].trouble.is_none());
        let plan = standby.plan(&[slot(15)]);
        assert_eq!(plan.steps, [decode(20)]);
        assert!(!plan.reports[0].needs_restart && plan.unfinished.is_empty());
        standby.primary[0].confirmed = Some(Lsn(2000));
        assert_eq!(standby.plan(&[slot(20)]).steps, [decode(1000)]);
    }
}

#[test]
fn behind_an_open_transaction_a_copy_is_advanced_in_proportion_to_the_work() {
    const BEHIND: u64 = 80 << 20;
    let polls_until_advanced = |change: fn(&mut SlotReport)| {
        let [mut standby, _] = standbys();
        let mut copy = [slot(BEHIND)];
        copy[0].catalog_xmin = Some(u32::MAX);
        (standby.replayed, standby.primary) = (Lsn(u64::MAX), vec![report(&copy[0])]);
        standby.primary[0].confirmed = Some(Lsn(BEHIND + 1));
        change(&mut standby.primary[0]);
        (1..100).find(|_| !standby.plan(&copy).steps.is_empty())
    };
    assert_eq!(polls_until_advanced(|_| ()), Some(10));
    let urgent: [fn(&mut SlotReport); 3] = [
        |it| it.confirmed = Some(Lsn(BEHIND * 3 / 2)),
        |it| it.restart = Some(Lsn(BEHIND)),
        |it| it.catalog_xmin = Some(3),
    ];
    for change in urgent {
        assert_eq!(polls_until_advanced(change), Some(1));
    }
}

#[test]
fn a_failover_slot_is_staged_until_postgres_has_synchronized_it() {
    for mut standby in standbys() {
        standby.primary[0].has_failover = true;
        let mut copy = [cdc(true)];
        copy[0].is_unfinished = true;
        let plan = standby.plan(&copy);
        assert!(matches!(
            &plan.steps[..],
            [SlotStep::Stage {
                is_synchronized: true,
                ..
            }]
        ));
        copy[0].is_unfinished = false;
        assert_eq!(standby.plan(&copy).steps, []);
    }
}

#[test]
fn a_copy_that_would_miss_changes_or_decode_differently_is_replaced() {
    let damages: [fn(&mut ObservedSlot); 5] = [
        |copy| copy.has_snapshot = false,
        |copy| copy.lacks_wal = true,
        |copy| copy.is_lost = true,
        |copy| copy.is_two_phase = true,
        |copy| copy.logical = Some(("other".to_owned(), "pgoutput".to_owned())),
    ];
    for damage in damages {
        for mut standby in standbys() {
            let mut copy = slot(20);
            damage(&mut copy);
            assert!(is_replaced(&standby.plan(&[copy])));
        }
    }
}

#[test]
fn the_copy_of_a_new_slot_needs_no_snapshot() {
    for mut standby in standbys() {
        let copy = [ObservedSlot {
            has_snapshot: false,
            ..slot(20)
        }];
        // The primary's slot is new, and then moves on.
        for needs_no_snapshot in [true, false] {
            standby.primary[0].needs_no_snapshot = needs_no_snapshot;
            assert_eq!(standby.plan(&copy).steps, []);
        }
    }
}

#[test]
fn a_copy_that_stays_ahead_of_the_primary_is_replaced() {
    for mut standby in standbys() {
        for _ in 0..6 {
            let plan = standby.plan(&[slot(30)]);
            assert_eq!(plan.steps, [], "it was confirmed to an earlier primary");
        }
        for _ in 0..4 {
            let plan = standby.plan(&[slot(130)]);
            assert_eq!(plan.steps, [], "the primary's reports may lag");
        }
        assert!(is_replaced(&standby.plan(&[slot(130)])));
    }
}

#[test]
fn a_copy_goes_only_when_the_primary_is_known_to_lack_the_slot() {
    let [_, mut standby] = standbys();
    standby.plan(&[]);
    (standby.primary, standby.is_current) = (Vec::new(), false);
    assert_eq!(standby.plan(&[slot(20)]).steps, []);
    standby.is_current = true;
    let dropped = [SlotStep::Drop("cdc".to_owned())];
    assert_eq!(standby.plan(&[slot(20)]).steps, dropped);
    assert!(standby.plan(&[]).known.is_empty());
}

#[test]
fn a_slot_that_a_consumer_created_on_the_standby_is_left_alone() {
    let [_, mut standby] = standbys();
    standby.primary[0].confirmed = Some(Lsn(300));
    let plan = standby.plan(&[slot(200)]);
    assert!(plan.steps.is_empty() && plan.reports[0].trouble.is_some());
    standby.primary.clear();
    assert_eq!(standby.plan(&[slot(200)]).steps, []);
}

#[test]
fn an_undeclared_physical_slot_is_copied_advanced_and_dropped() {
    let [_, mut standby] = standbys();
    let name = || "barman".to_owned();
    standby.primary = vec![
        report(&found("barman", 30)),
        report(&found("clusterd_b", 30)),
    ];
    let own = [found("barman", 20)];
    assert_eq!(
        standby.plan(&own).steps,
        [],
        "it was created on this standby"
    );
    let create = SlotStep::Create(name(), PermanentSlot::Physical);
    assert_eq!(standby.plan(&[]).steps, [create]);
    assert_eq!(
        standby.plan(&own).steps,
        [SlotStep::Advance(name(), Lsn(30))]
    );
    (standby.primary, standby.is_current) = (Vec::new(), false);
    assert_eq!(standby.plan(&own).steps, []);
    standby.is_current = true;
    assert_eq!(standby.plan(&own).steps, [SlotStep::Drop(name())]);
    assert!(standby.plan(&[]).known.is_empty());
}

#[test]
fn a_site_that_becomes_passive_keeps_its_undeclared_physical_slots() {
    let [_, mut standby] = standbys();
    standby.primary = vec![report(&found("barman", 30))];
    standby.plan(&[]);
    standby.state.settings.standby_cluster = Some(crate::sites::remote());
    standby.primary = vec![report(&found("paired_site", 30))];
    for _ in 0..2 {
        assert_eq!(standby.plan(&[found("barman", 30)]).steps, []);
    }
}

#[test]
fn a_new_primary_takes_over_the_last_positions_up_to_its_own_wal() {
    let steps = |reported: &[SlotReport], last: Option<&[SlotReport]>| {
        handover::steps(&[slot(20)], reported, last, |_| true, Lsn(50))
    };
    assert_eq!(steps(&[report(&slot(30))], None), [decode(30)]);
    assert_eq!(steps(&[report(&slot(70))], None), [decode(50)]);
    assert_eq!(steps(&[], None), [], "the report may be outdated");
    assert_eq!(steps(&[], Some(&[])), [SlotStep::Drop("cdc".to_owned())]);
}
