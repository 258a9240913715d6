//! A reinit on a volume that cannot hold two copies, which gives up the old data first.

use cluster_core::RequestKind;
use cluster_core::cluster::view::InsufficientSpace;

use crate::faults::{Fault, FaultKind};
use crate::runner::deadlines::for_each_seed;
use crate::world::World;
use crate::world::network::{MS, SECOND};

fn reinit_without_room(world: &mut World, node: usize) {
    world.nodes[node].shortage = Some(InsufficientSpace {
        needs_bytes: 2,
        has_bytes: 1,
        even_in_place: false,
    });
    let member = world.names[node].clone();
    world.inject(FaultKind::Asked(RequestKind::Reinit {
        member,
        from_backup: false,
        from_primary: false,
        force: false,
    }));
}

#[test]
fn a_fault_during_an_update_in_place_loses_no_commit() {
    for fault in [
        FaultKind::HostLost,
        FaultKind::DaemonKilled,
        FaultKind::CutOff,
    ] {
        for_each_seed(3, |world, _, standby| {
            reinit_without_room(world, standby);
            world.within(40 * SECOND, "the data is given up", |world| {
                world.nodes[standby].postgres.unusable.is_some()
            });
            let delay = world.random.between(MS, SECOND);
            world.run_until(world.now + delay);
            let (kind, lasts) = (fault(world.random.index(3)), Some(5 * SECOND));
            world.inject_fault(&Fault { kind, lasts });
            world.run_until(world.now + 15 * SECOND);
            world.nodes[standby].shortage = None;
            world.end_faults();
            world.must_heal();
        });
    }
}

#[test]
fn two_standbys_never_give_up_their_data_together() {
    for_each_seed(3, |world, primary, standby| {
        let standbys = [standby, 3 - primary - standby];
        for node in standbys {
            reinit_without_room(world, node);
        }
        world.throughout(30 * SECOND, "a standby has its data", |world| {
            standbys
                .iter()
                .any(|node| world.nodes[*node].postgres.unusable.is_none())
        });
    });
}
