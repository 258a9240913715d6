//! Volumes that are not mounted, at boot or under a running server.

use cluster_core::base::volumes::{MissingVolume, REPORTED_WITHIN};
use cluster_core::{Action, RequestKind};

use crate::faults::{Fault, FaultKind};
use crate::runner::deadlines::for_each_seed;
use crate::world::World;
use crate::world::network::{MS, SECOND};

impl World {
    /// Runs when a member has chosen an action.
    pub fn check_volumes(&mut self, node: usize, action: &Action) {
        let Some(missing) = &self.nodes[node].missing_volume else {
            return;
        };
        let is_harmful = match action {
            Action::ReadEndOfWal { .. } => !missing.has_wal,
            Action::StartSealed
            | Action::Attach { .. }
            | Action::Promote { .. }
            | Action::Rewind { .. }
            | Action::Clone { .. } => true,
            _ => false,
        };
        if is_harmful {
            self.violated(&format!("{action:?} without a volume"));
        }
    }

    /// The missing volume as the member sees it now.
    pub fn missing_volume(&self, node: usize) -> Option<Box<MissingVolume>> {
        let mut missing = self.nodes[node].missing_volume.clone()?;
        missing.is_recent =
            self.now - self.nodes[node].unmounted_at < REPORTED_WITHIN.as_secs() * SECOND;
        Some(missing)
    }

    /// Unmounts a tablespace, or else the WAL.
    fn unmount(&mut self, node: usize, has_wal: bool) {
        self.trace_member(node, || "loses a volume".to_owned());
        let message = "a volume is not mounted".to_owned();
        self.nodes[node].missing_volume = Some(Box::new(MissingVolume {
            message,
            has_wal,
            is_unmounted: true,
            is_recent: true,
        }));
        self.nodes[node].unmounted_at = self.now;
    }

    fn mount_and_heal(&mut self, node: usize) {
        self.nodes[node].missing_volume = None;
        self.end_faults();
        self.must_heal();
    }
}

#[test]
fn an_incomplete_standby_seals_for_the_other_and_recovers_without_a_copy() {
    for_each_seed(3, |world, primary, standby| {
        let incarnation = world.nodes[standby].durable.incarnation;
        world.crash_host(standby);
        world.run_until(world.now + 200 * MS);
        world.inject(FaultKind::HostLost(primary));
        world.unmount(standby, true);
        world.start_host(standby);
        world.fails_over_within(15 * SECOND, primary);
        world.mount_and_heal(standby);
        assert_eq!(world.nodes[standby].durable.incarnation, incarnation);
    });
}

#[test]
fn wal_that_only_an_incomplete_standby_has_reaches_the_candidate() {
    for_each_seed(3, |world, primary, standby| {
        world.inject(FaultKind::LinkCut(primary, 3 - primary - standby));
        world.run_until(world.now + 200 * MS);
        world.inject(FaultKind::HostLost(primary));
        world.unmount(standby, true);
        world.fails_over_within(15 * SECOND, primary);
        world.mount_and_heal(standby);
    });
}

#[test]
fn a_primary_that_loses_a_volume_is_replaced() {
    for (databases, has_wal) in [(2, true), (2, false), (3, true), (3, false)] {
        for_each_seed(databases, |world, primary, _| {
            world.unmount(primary, has_wal);
            world.fails_over_within(8 * SECOND, primary);
            world.mount_and_heal(primary);
        });
    }
}

#[test]
fn a_primary_without_a_tablespace_serves_until_there_is_a_successor() {
    for_each_seed(2, |world, primary, standby| {
        world.unmount(standby, true);
        world.run_until(world.now + 5 * SECOND);
        world.unmount(primary, true);
        world.throughout(10 * SECOND, "the primary serves", |world| {
            world.open_primary() == Some(primary)
        });
        world.nodes[standby].missing_volume = None;
        world.fails_over_within(30 * SECOND, primary);
        world.mount_and_heal(primary);
    });
}

#[test]
fn a_tablespace_that_all_members_lose_together_causes_no_failover() {
    for_each_seed(3, |world, primary, _| {
        for offset in 0..3 {
            world.unmount((primary + offset) % 3, true);
            world.run_until(world.now + 400 * MS);
        }
        world.throughout(10 * SECOND, "the primary serves", |world| {
            world.open_primary() == Some(primary)
        });
    });
}

#[test]
fn requests_for_an_incomplete_standby_fail_and_keep_the_primary() {
    for_each_seed(3, |world, primary, standby| {
        let (member, epoch) = (world.names[standby].clone(), world.log.newest().epoch());
        world.unmount(standby, true);
        world.run_until(world.now + 3 * SECOND);
        for kind in [
            RequestKind::Switchover {
                to: Some(member.clone()),
            },
            RequestKind::Failover { to: member.clone() },
            RequestKind::Restart {
                member: member.clone(),
            },
            RequestKind::Reinit {
                member: member.clone(),
                from_backup: false,
                from_primary: false,
                force: false,
            },
        ] {
            world.inject(FaultKind::Asked(kind));
            world.run_until(world.now + SECOND);
            world.within(40 * SECOND, "the request ends", |world| {
                world.log.newest().open_requests().is_empty()
            });
        }
        world.throughout(SECOND, "the primary is unchanged", |world| {
            world.open_primary() == Some(primary) && world.log.newest().epoch() == epoch
        });
    });
}

#[test]
fn a_volume_may_vanish_at_any_step_of_a_recovery() {
    for fault in [
        FaultKind::HostLost,
        FaultKind::DaemonKilled,
        FaultKind::PostgresKilled,
        FaultKind::CutOff,
    ] {
        for_each_seed(3, |world, primary, _| {
            let (kind, lasts) = (fault(primary), Some(5 * SECOND));
            world.inject_fault(&Fault { kind, lasts });
            let delay = world.random.between(MS, 7 * SECOND);
            world.run_until(world.now + delay);
            let (node, has_wal) = (world.random.index(3), world.random.chance(700));
            world.unmount(node, has_wal);
            world.run_until(world.now + 15 * SECOND);
            world.mount_and_heal(node);
        });
    }
}
