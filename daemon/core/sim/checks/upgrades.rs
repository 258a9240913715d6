//! Properties of a major upgrade. The durability properties hold across it in every mode.
//!
//! - U1: the new database is built from a checkpoint that follows every acknowledged commit.
//! - U2: old data is not used once the files that it shares with the new database have changed.
//! - U3: a server starts only on data of its own major version.
//! - U4: an undo or redo discards commits only with consent.

use std::collections::BTreeMap;

use cluster_core::features::upgrade::commands::UpgradeCommand;
use cluster_core::features::upgrade::state::UpgradeStage;
use cluster_core::{ClusterState, Epoch, Lsn, TimelineId, WalEnd};

use crate::world::World;
use crate::world::postgres::initial_data;
use crate::world::upgrade::CONFIGURED_MAJOR;

/// What the checks remember about upgrades.
#[derive(Clone, Debug, Default)]
pub struct UpgradeHistory {
    /// The major version of each converted database, by system identifier.
    pub majors: BTreeMap<u64, u32>,
    /// The end of the old WAL at each conversion, by system identifier.
    pub origins: BTreeMap<u64, WalEnd>,
    /// Whether the latest undo may discard commits.
    has_consent: bool,
    /// What the new database had acknowledged when the latest undo switched back.
    before_undo: BTreeMap<Epoch, (TimelineId, Lsn)>,
    /// The epochs whose losses had been accepted then.
    accepted_loss: Vec<Epoch>,
}

impl World {
    /// Runs after a command of an upgrade is accepted.
    pub fn note_upgrade(&mut self, before: &ClusterState, command: &UpgradeCommand) -> Option<()> {
        let (after, history) = (self.log.newest(), &mut self.history);
        let upgrade = after.upgrades.latest.as_ref();
        let upgrade = upgrade.filter(|it| before.upgrade_stage() != Some(it.stage))?;
        let (last, converted) = (upgrade.spec.epoch, upgrade.converted?);
        let origin = *history.upgrades.origins.get(&converted.system_identifier)?;
        match (upgrade.stage, command) {
            (
                _,
                UpgradeCommand::Redo {
                    discards_commits, ..
                },
            ) => {
                let undone_at = history.undone.pop()?.1;
                let new = std::mem::take(&mut history.upgrades.before_undo);
                let mut old = std::mem::replace(&mut history.acknowledged, new);
                old.retain(|epoch, _| *epoch <= last);
                history.acknowledged_before.push((last, old));
                history
                    .accepted_loss
                    .extend(history.upgrades.accepted_loss.drain(..));
                history.undone.push((undone_at, after.epoch()));
                if !discards_commits && self.activated.last() > Some(&undone_at) {
                    self.violated("U4: a redo discards commits without consent");
                }
            }
            (UpgradeStage::Starting, _) => {
                let mut acknowledged = std::mem::take(&mut history.acknowledged);
                let old = acknowledged.insert(last, (origin.timeline, origin.lsn));
                history.acknowledged_before.push((last, acknowledged));
                let first = initial_data(0).timeline();
                history.acknowledged.insert(last, (first, converted.end));
                if old > Some((origin.timeline, origin.lsn)) || after.epoch() != last {
                    self.violated("U1: the new database lacks acknowledged commits");
                }
            }
            (
                UpgradeStage::Undoing,
                UpgradeCommand::Undo {
                    discards_commits, ..
                },
            ) => {
                history.upgrades.has_consent = *discards_commits;
            }
            (UpgradeStage::Reverting, _) => {
                // A restore cannot begin while the upgrade is open.
                let old = history.acknowledged_before.pop()?.1;
                history.upgrades.before_undo = std::mem::replace(&mut history.acknowledged, old);
                history.upgrades.accepted_loss = Vec::from_iter(history.accepted_loss.clone());
                history.undone.push((last, after.epoch()));
                history.accepted_loss.retain(|epoch| *epoch <= last);
                if !history.upgrades.has_consent && self.activated.last() > Some(&last) {
                    self.violated("U4: an undo discards commits without consent");
                }
            }
            _ => {}
        }
        Some(())
    }

    /// Notes that the new database has changed the files that it shares with the old one.
    pub fn note_shared_files(&mut self, node: usize) {
        let postgres = &mut self.nodes[node].postgres;
        if let (Some(linked_at), Some(data)) = (postgres.upgrade.linked_at, &postgres.data) {
            postgres.upgrade.is_spoiled |= data.wal_end() != linked_at;
        }
    }

    /// Runs before PostgreSQL starts.
    pub fn check_version(&mut self, node: usize) {
        let (host, majors) = (&self.nodes[node], &self.history.upgrades.majors);
        let data = host.postgres.data.as_ref();
        let converted = data.and_then(|data| majors.get(&data.system_identifier));
        if converted.copied().unwrap_or(CONFIGURED_MAJOR) != host.major() {
            self.violated("U3: started on data of another major version");
        }
    }
}
