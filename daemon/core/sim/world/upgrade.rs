//! A member's steps in a major upgrade. As in the daemon, each change of the files is separate from
//! its durable record, so a crash can fall between them.

use cluster_core::cluster::action::UpgradeStep;
use cluster_core::cluster::outcome::ActionOutcome;
use cluster_core::cluster::view::{Marker, PreRestoreData};
use cluster_core::features::upgrade::commands::UpgradeCommand;
use cluster_core::features::upgrade::state::{
    Conversion, ConversionState, Converted, Upgrade, UpgradeFindings, UpgradeStage,
};
use cluster_core::{ClusterState, Command, Epoch, Incarnation, Lsn, WalEnd};

use crate::world::network::{MS, Message, Micros, SECOND};
use crate::world::postgres::{Data, Process, initial_data};
use crate::world::{Node, World};

/// The major version of the configured binaries.
pub const CONFIGURED_MAJOR: u32 = 15;
/// WAL bytes of a shutdown checkpoint.
const CHECKPOINT: u64 = 120;
/// The WAL of the new database begins in the segment after that of the old one.
const SEGMENT: u64 = 4096;
const SHORT: Micros = 10 * MS;

/// A member's files for an upgrade, and its faults.
#[derive(Clone, Debug, Default)]
pub struct UpgradeFiles {
    /// The new data directory beside the old one.
    pub staged: Option<Data>,
    /// The old checkpoint that the source's package was made from.
    pub package: Option<WalEnd>,
    /// While the previous directory shares files with the one in use: where the latter's WAL began.
    pub linked_at: Option<WalEnd>,
    /// The shared files have changed.
    pub is_spoiled: bool,
    /// `pg_upgrade` or the relinking fails.
    pub fails: bool,
}

impl Node {
    /// The major version of the binaries in use.
    pub fn major(&self) -> u32 {
        self.durable.major.unwrap_or(CONFIGURED_MAJOR)
    }
}

impl World {
    /// The result of this member's check, which always passes.
    pub fn check_for_upgrade(&self, node: usize, state: &ClusterState) -> Option<Command> {
        let (upgrade, me) = (state.upgrade_in(UpgradeStage::Checking)?, &self.names[node]);
        let checked = UpgradeCommand::Checked(me.clone(), UpgradeFindings::default());
        (!upgrade.findings.contains_key(me)).then(|| checked.of(&upgrade.id))
    }

    /// Runs part `part` of `step`. `next` is the part that follows the returned delay.
    pub fn upgrade_step(
        &mut self,
        node: usize,
        step: UpgradeStep,
        part: u8,
        next: &mut u8,
    ) -> Option<Micros> {
        let upgrade = self.state_of(node).upgrades.latest.clone()?;
        let is_cancelled = !upgrade.stage.precedes_switch();
        match step {
            UpgradeStep::Stop { .. } if is_cancelled && part <= 1 => None,
            UpgradeStep::Stop { epoch } => self.stop_for_upgrade(node, &upgrade, epoch, part),
            UpgradeStep::Convert | UpgradeStep::Relink if is_cancelled => {
                self.nodes[node].postgres.tool_runs = false;
                None
            }
            UpgradeStep::Convert => self.convert(node, &upgrade, part),
            UpgradeStep::Relink if part == 1 && upgrade.stage == UpgradeStage::Converting => {
                *next = part;
                Some(5 * SHORT)
            }
            UpgradeStep::Relink => self.relink(node, &upgrade, part),
            UpgradeStep::Discard => self.discard(node, part),
            UpgradeStep::MoveAside => self.move_aside(node, &upgrade, part),
            UpgradeStep::Install { incarnation } => self.install(node, &upgrade, incarnation, part),
            UpgradeStep::UseBinaries { major } => {
                self.nodes[node].durable.major = Some(major);
                self.on_data_replaced(node);
                None
            }
        }
    }

    fn record_conversion(&mut self, node: usize, upgrade: &Upgrade, state: ConversionState) {
        self.nodes[node].durable.conversion = Some(Conversion {
            upgrade: upgrade.id.clone(),
            state,
            is_moving: false,
        });
    }

    fn record_staged(&mut self, node: usize, upgrade: &Upgrade) -> Option<Micros> {
        let staged = self.nodes[node].postgres.upgrade.staged.as_ref()?;
        let converted = Converted {
            system_identifier: staged.system_identifier,
            end: staged.end,
        };
        let state = ConversionState::Staged(self.new_incarnation(), converted);
        self.record_conversion(node, upgrade, state);
        None
    }

    /// Reports a failed step to the leader.
    fn give_up(&mut self, node: usize, command: Command) -> Option<Micros> {
        let (leader, command) = (self.nodes[node].raft.leader?, Box::new(command));
        self.send(node, leader, Message::Submit { command });
        None
    }

    fn stop_for_upgrade(
        &mut self,
        node: usize,
        upgrade: &Upgrade,
        epoch: Epoch,
        part: u8,
    ) -> Option<Micros> {
        let host = &mut self.nodes[node];
        match (part, &mut host.postgres.process, &mut host.postgres.data) {
            (0, ..) => {
                self.record_conversion(node, upgrade, ConversionState::Prepared);
                Some(self.random.between(SHORT, SECOND))
            }
            (1, Process::Writable(writable), Some(data)) => {
                writable.is_open = false;
                data.end.0 += CHECKPOINT;
                host.postgres.commits = None;
                let duration = self.random.between(200 * MS, 500 * MS);
                host.postgres.begin_stop(self.now + duration, true);
                Some(duration)
            }
            (_, Process::None, _) => {
                self.record(node, ActionOutcome::StoppedForUpgrade(epoch));
                None
            }
            _ => host.postgres.dies_at.map(|_| 2 * SHORT),
        }
    }

    fn convert(&mut self, node: usize, upgrade: &Upgrade, part: u8) -> Option<Micros> {
        let failure = UpgradeCommand::Fail("pg_upgrade failed".to_owned()).of(&upgrade.id);
        let postgres = &mut self.nodes[node].postgres;
        let is_stopped = !postgres.runs();
        let data = postgres.data.as_mut()?;
        match part {
            0 => {
                self.record_conversion(node, upgrade, ConversionState::Converting);
                self.nodes[node].daemon.memory.void_seal();
                Some(SHORT)
            }
            1 if !is_stopped || !data.ended_clean || data.was_in_recovery => {
                self.give_up(node, failure)
            }
            // `pg_upgrade` runs the old server, and then renames its control file.
            1 => {
                postgres.upgrade.package = Some(data.wal_end());
                data.end.0 += CHECKPOINT;
                data.has_signal = false;
                (postgres.tool_runs, postgres.unusable) = (true, Some(false));
                Some(self.random.between(300 * MS, 3 * SECOND))
            }
            2 if postgres.upgrade.fails || !postgres.tool_runs => {
                postgres.tool_runs = false;
                self.give_up(node, failure)
            }
            2 => {
                data.has_signal = true;
                (postgres.tool_runs, postgres.unusable) = (false, None);
                self.next_number += 1;
                let end = Lsn(data.end.0.next_multiple_of(SEGMENT) + SEGMENT);
                let staged = Data {
                    end,
                    redo: Lsn(end.0 - CHECKPOINT),
                    ..initial_data(8_000_000_000 + u64::from(self.next_number))
                };
                let (majors, package) =
                    (&mut self.history.upgrades.majors, postgres.upgrade.package?);
                majors.insert(staged.system_identifier, upgrade.spec.to);
                let origins = &mut self.history.upgrades.origins;
                origins.insert(staged.system_identifier, package);
                postgres.upgrade.staged = Some(staged);
                Some(SHORT)
            }
            _ => {
                self.on_data_replaced(node);
                self.record_staged(node, upgrade)
            }
        }
    }

    fn relink(&mut self, node: usize, upgrade: &Upgrade, part: u8) -> Option<Micros> {
        match part {
            0 => {
                self.record_conversion(node, upgrade, ConversionState::Relinking);
                self.stop_for_swap(node, 0)
            }
            1 => Some(self.random.between(50 * MS, SECOND)),
            2 => {
                let source = self.index_of(&upgrade.spec.source)?;
                let is_reachable =
                    self.is_responsive(source) && self.network.both_ways(node, source);
                let (theirs, own) = (
                    &self.nodes[source].postgres.upgrade,
                    &self.nodes[node].postgres,
                );
                let works = is_reachable && !own.upgrade.fails && !own.runs();
                let Some(staged) = theirs.staged.clone().filter(|_| works) else {
                    let why = "the relinking failed".to_owned();
                    let declined = UpgradeCommand::Declined(self.names[node].clone(), why);
                    return self.give_up(node, declined.of(&upgrade.id));
                };
                if own.data.as_ref().map(Data::wal_end) != theirs.package {
                    self.violated("U1: files are linked to the catalogs of another checkpoint");
                }
                self.nodes[node].postgres.upgrade.staged = Some(staged);
                Some(SHORT)
            }
            _ => self.record_staged(node, upgrade),
        }
    }

    fn discard(&mut self, node: usize, part: u8) -> Option<Micros> {
        let host = &mut self.nodes[node];
        if part > 0 {
            host.durable.conversion = None;
            self.on_data_replaced(node);
            return None;
        }
        let (state, postgres) = (host.durable.conversion.as_ref()?.state, &mut host.postgres);
        (postgres.upgrade.staged, postgres.tool_runs) = (None, false);
        if let (ConversionState::Converting, Some(data)) = (state, &mut postgres.data) {
            data.has_signal = true;
            postgres.unusable = None;
            postgres.terminate();
        }
        Some(SHORT)
    }

    fn move_aside(&mut self, node: usize, upgrade: &Upgrade, part: u8) -> Option<Micros> {
        let host = &mut self.nodes[node];
        let (major, durable, postgres) = (host.major(), &mut host.durable, &mut host.postgres);
        let conversion = durable.conversion.as_ref();
        let state = conversion.map_or(ConversionState::Prepared, |it| it.state);
        let is_staged = matches!(state, ConversionState::Staged(..));
        let is_linked = is_staged && upgrade.spec.keeper != host.name;
        match part {
            0 => {
                durable.conversion = Some(Conversion {
                    upgrade: upgrade.id.clone(),
                    state,
                    is_moving: true,
                });
                self.stop_for_swap(node, 0)
            }
            1 if postgres.runs() => None,
            1 => {
                host.daemon.memory.void_seal();
                if let Some(data) = postgres.data.take() {
                    let files = &mut postgres.upgrade;
                    let staged = files.staged.as_ref().filter(|_| is_linked);
                    (files.linked_at, files.is_spoiled) = (staged.map(Data::wal_end), false);
                    let moved = (data, postgres.unusable.take());
                    if postgres.previous_data.replace(moved).is_some() {
                        self.violated("U2: a data directory is moved onto the previous one");
                    }
                }
                Some(SHORT)
            }
            _ => {
                let id = upgrade.id_for_data_of(major);
                let unusable = id.is_none().then_some(Marker::Clone);
                durable.previous_data = Some(PreRestoreData {
                    restore: id.unwrap_or_else(|| upgrade.id.clone()),
                    incarnation: durable.incarnation.take(),
                    promoted: std::mem::take(&mut durable.promoted),
                    line: durable.line.take(),
                    marker: durable.marker.take().or(unusable),
                    is_returning: false,
                    major: Some(major),
                    is_linked,
                });
                durable.conversion = None;
                if is_staged {
                    self.record_conversion(node, upgrade, state);
                }
                self.on_data_replaced(node);
                None
            }
        }
    }

    fn install(
        &mut self,
        node: usize,
        upgrade: &Upgrade,
        incarnation: Incarnation,
        part: u8,
    ) -> Option<Micros> {
        let host = &mut self.nodes[node];
        let postgres = &mut host.postgres;
        match part {
            0 => host.durable.major = Some(upgrade.spec.to),
            1 if postgres.runs() => return None,
            1 => postgres.data = Some(postgres.upgrade.staged.take().or(postgres.data.take())?),
            _ => {
                (host.durable.incarnation, host.durable.conversion) = (Some(incarnation), None);
                self.on_data_replaced(node);
                return None;
            }
        }
        Some(SHORT)
    }

    /// Moves back the data directory from before an upgrade, or else from before a restore.
    pub fn reinstate(&mut self, node: usize, part: u8) -> Option<Micros> {
        let host = &mut self.nodes[node];
        let previous = host.durable.previous_data.as_mut();
        let Some(previous) = previous.filter(|it| it.major.is_some()) else {
            return self.take_back(node, part);
        };
        match part {
            0 => return self.stop_for_swap(node, 0),
            1 if host.postgres.runs() => return None,
            1 if previous.is_returning => {}
            1 => {
                host.postgres.data = None;
                host.daemon.memory.void_seal();
            }
            2 => (host.durable.incarnation, previous.is_returning) = (None, true),
            3 => host.durable.major = previous.major,
            4 if host.postgres.runs() => return None,
            4 => {
                if let Some((data, unusable)) = host.postgres.previous_data.take() {
                    (host.postgres.data, host.postgres.unusable) = (Some(data), unusable);
                }
                if std::mem::take(&mut host.postgres.upgrade).is_spoiled {
                    self.violated("U2: old data returns after its shared files have changed");
                }
            }
            _ => {
                self.record_return(node);
                return None;
            }
        }
        Some(SHORT)
    }
}
