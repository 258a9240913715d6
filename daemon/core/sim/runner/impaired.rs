//! Availability while members are impaired or in the middle of an operation. No fault is repaired.

use cluster_core::RequestKind;
use cluster_core::features::failover::state::health::DatabaseLogin;

use crate::faults::FaultKind;
use crate::runner::deadlines::{for_each_seed, lease};
use crate::world::World;
use crate::world::network::SECOND;

impl World {
    fn keeps_primary(&mut self, primary: usize) {
        let epoch = self.log.newest().epoch();
        self.throughout(30 * SECOND, "the primary keeps serving", |world| {
            world.open_primary() == Some(primary) && world.log.newest().epoch() == epoch
        });
    }

    fn fail_logins(&mut self, node: usize, survives_restart: bool) {
        let postgres = &mut self.nodes[node].postgres;
        postgres.impairments.logins_fail = Some((self.now, postgres.starts));
        postgres.impairments.lacks_library = survives_restart;
    }

    /// Starts a reinit that takes an hour.
    fn begin_reinit(&mut self, node: usize) {
        self.nodes[node].postgres.impairments.copy_takes = 3600 * SECOND;
        self.inject(FaultKind::Asked(RequestKind::Reinit {
            member: self.names[node].clone(),
            from_backup: false,
            from_primary: false,
            force: false,
        }));
        self.within(10 * SECOND, "the copy begins", |world| {
            world.nodes[node].daemon.work.is_some()
        });
    }
}

#[test]
fn primary_opens_without_a_standby_that_only_appears_to_stream() {
    for_each_seed(3, |world, primary, _| {
        world.inject(FaultKind::HostLost(primary));
        for node in &mut world.nodes {
            node.postgres.impairments.is_rejected = true;
        }
        world.fails_over_within(4 * lease(), primary);
        if let Some(new) = world.open_primary() {
            world.keeps_primary(new);
        }
    });
}

#[test]
fn slow_replay_on_one_standby_does_not_delay_the_failover() {
    for_each_seed(3, |world, primary, slow| {
        world.nodes[slow].postgres.impairments.replays_slowly = true;
        world.write_unsent_wal(primary);
        world.run_until(world.now + 5 * SECOND);
        world.inject(FaultKind::HostLost(primary));
        world.fails_over_within(3 * lease(), primary);
    });
}

#[test]
fn standby_in_a_long_startup_does_not_delay_the_failover() {
    for_each_seed(3, |world, primary, slow| {
        world.nodes[slow].postgres.startup_takes = 600 * SECOND;
        world.inject(FaultKind::PostgresKilled(slow));
        world.inject(FaultKind::HostLost(primary));
        world.fails_over_within(4 * lease(), primary);
    });
}

#[test]
fn slow_storage_keeps_the_primary_and_hung_storage_does_not() {
    for_each_seed(3, |world, primary, _| {
        world.nodes[primary].postgres.impairments.storage_progresses = true;
        world.nodes[primary].storage_stuck = Some(world.now);
        world.keeps_primary(primary);
        world.nodes[primary].postgres.impairments.storage_progresses = false;
        world.fails_over_within(3 * lease(), primary);
    });
}

#[test]
fn primary_with_failed_storage_waits_for_a_healthier_successor() {
    for_each_seed(3, |world, primary, standby| {
        for node in &mut world.nodes {
            node.storage_stuck = Some(world.now);
        }
        world.keeps_primary(primary);
        world.nodes[standby].storage_stuck = None;
        // The primary first gets `probe_limit` to recover too.
        world.within(5 * lease(), "the repaired member takes over", |world| {
            world.open_primary() == Some(standby)
        });
    });
}

#[test]
fn standby_leaves_every_live_quorum_before_its_reinit() {
    for databases in [2, 3] {
        for_each_seed(databases, |world, _, standby| {
            world.begin_reinit(standby);
            world.throughout(40 * SECOND, "it is not synchronous", |world| {
                world
                    .log
                    .newest()
                    .live_quorums
                    .iter()
                    .all(|quorum| !quorum.set.contains_key(&world.names[standby]))
            });
        });
    }
}

#[test]
fn copy_from_a_lost_primary_ends_with_its_epoch() {
    for_each_seed(3, |world, primary, standby| {
        world.begin_reinit(standby);
        world.nodes[standby].postgres.impairments.copy_takes = 0;
        world.inject(FaultKind::HostLost(primary));
        world.fails_over_within(3 * lease(), primary);
        world.within(15 * SECOND, "the reinit ends", |world| {
            world.log.newest().open_requests().is_empty()
        });
    });
}

#[test]
fn crashed_primary_hands_over_its_wal_and_rejoins_without_a_rewind() {
    for databases in [2, 3] {
        for_each_seed(databases, |world, primary, _| {
            let incarnation = world.nodes[primary].durable.incarnation;
            world.nodes[primary].postgres.startup_takes = 10 * SECOND;
            world.nodes[primary].postgres.terminate();
            world.write_unsent_wal(primary);
            world.fails_over_within(lease(), primary);
            world.must_heal();
            world.throughout(SECOND, "it keeps its data", |world| {
                world.nodes[primary].durable.incarnation == incarnation
            });
        });
    }
}

#[test]
fn primary_that_fails_every_login_gives_way_to_a_member_that_does_not() {
    for_each_seed(3, |world, primary, _| {
        world.fail_logins(primary, true);
        world.fails_over_within(3 * lease(), primary);
        world.nodes[primary].postgres.impairments.logins_fail = None;
        world.must_heal();
    });
}

#[test]
fn a_login_fault_of_all_members_is_repaired_by_restarts_if_it_can_be() {
    for_each_seed(3, |world, _, _| {
        (0..3).for_each(|node| world.fail_logins(node, false));
        world.within(10 * lease(), "a primary lets clients in", |world| {
            let primary = world.open_primary().map(|it| &world.nodes[it].postgres);
            primary.is_some_and(|it| it.impairments.logins_fail.is_none())
        });
    });
    for_each_seed(3, |world, primary, standby| {
        let starts = world.nodes[standby].postgres.starts;
        (0..3).for_each(|node| world.fail_logins(node, true));
        (0..3).for_each(|_| world.keeps_primary(primary));
        assert_eq!(world.nodes[standby].postgres.starts, starts + 1);
    });
}

#[test]
fn primary_that_works_off_a_lock_queue_keeps_its_role() {
    for_each_seed(3, |world, primary, _| {
        world.nodes[primary].postgres.impairments.has_lock_queue = Some(world.now);
        (0..4).for_each(|_| world.keeps_primary(primary));
    });
}

#[test]
fn slow_promotion_is_neither_repeated_nor_deprived_of_its_standbys() {
    for_each_seed(3, |world, primary, _| {
        for node in &mut world.nodes {
            node.postgres.impairments.promotion_takes = 400 * SECOND;
        }
        let epoch = world.log.newest().epoch();
        world.inject(FaultKind::HostLost(primary));
        world.fails_over_within(400 * SECOND + 3 * lease(), primary);
        let state = world.log.newest();
        assert_eq!(state.epoch(), epoch.next());
        assert_eq!(state.activated_quorum().map(|it| it.k), Some(1));
    });
}

#[test]
fn a_broken_database_moves_the_primary_once_a_standby_serves_it() {
    for_each_seed(3, |world, primary, standby| {
        for node in &mut world.nodes {
            node.postgres.impairments.database = Some(DatabaseLogin::Fails { for_ms: 9000 });
        }
        world.keeps_primary(primary);
        world.nodes[standby].postgres.impairments.database = Some(DatabaseLogin::Works);
        world.within(lease(), "that standby takes over", |world| {
            world.open_primary() == Some(standby)
        });
        world.keeps_primary(standby);
    });
}
