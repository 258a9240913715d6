//! Members that could be promoted, but on which something would not work.

use cluster_core::Health;
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;

use crate::faults::FaultKind;
use crate::runner::deadlines::for_each_seed;
use crate::world::World;
use crate::world::network::{MS, SECOND};

impl World {
    pub fn add_limitations(&self, node: usize, health: &mut Health) {
        if self.nodes[node].lacks_locale {
            let failed = CheckResult::failed("a locale is missing", "install it");
            health
                .status
                .checks
                .insert(Code::DatabaseDependencies.name().to_owned(), failed);
        }
    }
}

#[test]
fn wal_that_only_a_limited_standby_has_reaches_the_better_candidate() {
    for_each_seed(3, |world, primary, standby| {
        let better = 3 - primary - standby;
        world.nodes[standby].lacks_locale = true;
        world.inject(FaultKind::LinkCut(primary, better));
        world.run_until(world.now + 200 * MS);
        world.inject(FaultKind::HostLost(primary));
        world.fails_over_within(15 * SECOND, primary);
        world.throughout(SECOND, "the better one serves", |world| {
            world.open_primary() == Some(better)
        });
        world.end_faults();
        world.must_heal();
    });
}

#[test]
fn a_limited_standby_is_better_than_no_primary() {
    for databases in [2, 3] {
        for_each_seed(databases, |world, primary, _| {
            for (node, host) in world.nodes[..databases].iter_mut().enumerate() {
                host.lacks_locale = node != primary;
            }
            world.inject(FaultKind::HostLost(primary));
            world.fails_over_within(15 * SECOND, primary);
        });
    }
}
