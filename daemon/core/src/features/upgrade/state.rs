//! An in-place upgrade to a new major version of PostgreSQL.
//!
//! The primary converts its data with `pg_upgrade --link` beside the old directory, and the standbys
//! link their own files to the new catalogs. The cluster then switches to the new database as to a
//! restored copy. One member, the keeper, shares no file with it, so the upgrade can be undone until
//! it is confirmed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::ids::Predecessor;
use crate::base::lineage::GenerationLineage;
use crate::base::{Epoch, Incarnation, Lsn, MemberName, RequestId, SyncQuorum, TimelineId};

/// What the cluster records about upgrades.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Upgrades {
    /// The latest upgrade.
    pub latest: Option<Upgrade>,
    /// The major version that every member runs. `None` until an upgrade has replaced the database;
    /// each member then runs the binaries of its configuration.
    pub major: Option<u32>,
    /// The databases from which the current one descends, oldest first.
    pub predecessors: Vec<Predecessor>,
    /// Every switch, undo and confirmation, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<DatabaseChange>,
}

/// The parameters of an upgrade, and the part of each member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpgradeSpec {
    /// The old major version.
    pub from: u32,
    /// The new major version.
    pub to: u32,
    /// The last epoch of the old version.
    pub epoch: Epoch,
    /// Its primary, which runs `pg_upgrade`.
    pub source: MemberName,
    /// The member whose old files stay untouched. The source copies them, and a standby is cloned.
    pub keeper: MemberName,
    /// The standbys that link their own files. All others are cloned.
    pub relinked: BTreeSet<MemberName>,
    /// The actor and the reason.
    pub by: String,
    /// Whether an undo can be reversed, which needs feature version 13.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub can_redo: bool,
}

/// The progress of an upgrade.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    strum::IntoStaticStr,
    strum::EnumString,
)]
#[strum(serialize_all = "kebab-case")]
pub enum UpgradeStage {
    /// The members check the new version, and then wait for the operator. The cluster is unaffected.
    Checking,
    /// The primary is shutting down.
    Stopping,
    /// The source runs `pg_upgrade`.
    Converting,
    /// Standbys link their files.
    Relinking,
    /// The cluster has switched to the new database, which has not admitted a client yet.
    Starting,
    /// The new database has admitted clients.
    Unconfirmed,
    /// An undo was requested, and the primary is being stopped.
    Undoing,
    /// The old database is valid again, and has not admitted a client yet.
    Reverting,
    /// The old database has admitted clients again.
    Undone,
    /// The upgrade is final, and the old data is discarded.
    Confirmed,
    /// The operator withdrew the upgrade before the switch.
    Cancelled,
    /// The upgrade failed before the switch.
    Failed,
}

/// The result of one member's check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpgradeFindings {
    /// What the upgrade does not carry over.
    pub losses: Vec<String>,
    /// What the operator should do afterwards.
    pub notes: Vec<String>,
    /// On the source: how long the rehearsal of the conversion took, in milliseconds.
    pub rehearsal_ms: Option<u64>,
}

/// The result of `pg_upgrade`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Converted {
    /// The system identifier of the new database.
    pub system_identifier: u64,
    /// Its end of WAL, on the first timeline.
    pub end: Lsn,
}

/// The cluster state that is needed to undo an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PreUpgradeState {
    /// The first timeline of the ledger.
    pub base: TimelineId,
    /// The lineage of the previous generation.
    pub lineage: Option<Box<GenerationLineage>>,
    /// After a redo, the latest epoch of the old database. Otherwise that is [`UpgradeSpec::epoch`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
}

/// The cluster state that is needed to return to the new database after an undo.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PreUndoState {
    /// The latest epoch of the new database.
    pub epoch: Epoch,
    /// Its lineage.
    pub lineage: Option<Box<GenerationLineage>>,
    /// The quorums that have acknowledged its commits.
    pub live_quorums: Vec<SyncQuorum>,
    /// The old database, with the time of the first switch.
    pub predecessor: Predecessor,
}

/// One upgrade. Each stage adds its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Upgrade {
    /// The id chosen by the client.
    pub id: RequestId,
    /// The parameters.
    pub spec: UpgradeSpec,
    /// The start time, in Unix milliseconds on the proposer's clock. Display only.
    pub at_unix_ms: u64,
    /// The progress.
    pub stage: UpgradeStage,
    /// The log index at which that stage began.
    pub stage_index: u64,
    /// The members whose check has passed.
    pub findings: BTreeMap<MemberName, UpgradeFindings>,
    /// The old data directories that contain the shutdown checkpoint.
    pub holders: BTreeMap<MemberName, Incarnation>,
    /// The new database.
    pub converted: Option<Converted>,
    /// The complete new data directories.
    pub copies: BTreeMap<MemberName, Incarnation>,
    /// The standbys that could not link their files, with the cause.
    pub declined: BTreeMap<MemberName, String>,
    /// Set at the switch.
    pub before: Option<PreUpgradeState>,
    /// Set when an undo switches back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before_undo: Option<Box<PreUndoState>>,
    /// Whether the planner statistics of the new database have been collected.
    pub is_analyzed: bool,
    /// Why the upgrade failed, or was cancelled or undone.
    pub cause: Option<String>,
}

/// A member's durable record of its work for an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Conversion {
    /// The upgrade.
    pub upgrade: RequestId,
    /// The state of the new data directory beside the old one.
    pub state: ConversionState,
    /// Whether the old data directory is being moved aside.
    pub is_moving: bool,
}

/// How far a member has built its new data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConversionState {
    /// It is at most an empty database.
    Prepared,
    /// `pg_upgrade` was started, and may have left the old directory disabled.
    Converting,
    /// Linking was started.
    Relinking,
    /// It is complete.
    Staged(Incarnation, Converted),
}

impl UpgradeStage {
    /// Whether the upgrade can still end without a change of the database.
    pub fn precedes_switch(self) -> bool {
        use UpgradeStage::*;
        matches!(self, Checking | Stopping | Converting | Relinking)
    }

    /// Whether no epoch may be granted.
    pub fn holds_grants(self) -> bool {
        use UpgradeStage::*;
        matches!(self, Stopping | Converting | Relinking | Undoing)
    }

    /// Whether members keep the data that they have moved aside.
    pub fn keeps_previous_data(self) -> bool {
        use UpgradeStage::*;
        matches!(self, Starting | Unconfirmed | Undoing | Reverting)
    }

    /// Whether the upgrade has ended.
    pub fn is_final(self) -> bool {
        !self.precedes_switch() && !self.keeps_previous_data()
    }
}

impl Upgrade {
    /// The id under which members keep the new database during an undo.
    pub fn undo_id(&self) -> RequestId {
        RequestId(format!("{}/undo", self.id))
    }

    /// The id under which a member keeps data of this major version. `None` if neither an undo nor a
    /// redo could use it.
    pub fn id_for_data_of(&self, major: u32) -> Option<RequestId> {
        if major == self.spec.from {
            return Some(self.id.clone());
        }
        (major == self.spec.to && self.before_undo.is_some()).then(|| self.undo_id())
    }

    /// Whether the cluster has returned to the new database after an undo.
    pub fn was_redone(&self) -> bool {
        self.before.as_ref().is_some_and(|it| it.epoch.is_some())
    }

    /// An upgrade whose checks begin at this time and log index.
    pub fn new(id: RequestId, spec: UpgradeSpec, at_unix_ms: u64, stage_index: u64) -> Upgrade {
        Upgrade {
            id,
            spec,
            at_unix_ms,
            stage: UpgradeStage::Checking,
            stage_index,
            findings: BTreeMap::new(),
            holders: BTreeMap::new(),
            converted: None,
            copies: BTreeMap::new(),
            declined: BTreeMap::new(),
            before: None,
            before_undo: None,
            is_analyzed: false,
            cause: None,
        }
    }
}

impl Upgrades {
    /// Whether no upgrade was ever begun.
    pub fn is_empty(&self) -> bool {
        *self == Upgrades::default()
    }
}

/// A step of a major upgrade that matters to the repository, which stores it in this form too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DatabaseChange {
    /// What happened.
    pub kind: ChangeKind,
    /// The system identifier of the database that was replaced.
    pub from: u64,
    /// That of the database in use afterwards.
    pub to: u64,
    /// The latest epoch at the time.
    pub epoch: Epoch,
    /// The time in Unix milliseconds, which increases with each change of a cluster.
    pub at_unix_ms: u64,
}

/// The kind of a [`DatabaseChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    /// The cluster switched to the upgraded database, and may still return.
    Upgrade,
    /// It returned to the old database.
    Undo,
    /// It can no longer return.
    Confirmation,
}
