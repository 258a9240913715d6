//! The properties that the simulation checks. Each violation begins with a property code (`S` for
//! safety, `L` for liveness, `U` for upgrades), which the module that checks it explains.

pub mod acknowledged;
pub mod failover;
pub mod liveness;
pub mod one_primary;
pub mod requests;
pub mod seals;
pub mod starts;
pub mod upgrades;

use std::collections::{BTreeMap, BTreeSet};

use cluster_core::base::lease::LeaderVote;
use cluster_core::{Epoch, Incarnation, Lsn, RequestId, SyncQuorumId, TimelineId};

/// Where each epoch's acknowledged WAL ends.
pub type AcknowledgedEnds = BTreeMap<Epoch, (TimelineId, Lsn)>;

/// The history of a run, as needed by the checks.
#[derive(Clone, Debug, Default)]
pub struct RunHistory {
    /// The highest target epoch for which each incarnation reported a seal.
    pub sealed: BTreeMap<(usize, Incarnation), Epoch>,
    /// Epochs in which PostgreSQL left recovery.
    pub promoted: BTreeSet<Epoch>,
    /// Released epochs and the node that released each.
    pub released: BTreeMap<Epoch, usize>,
    /// Accepted requests.
    pub accepted: BTreeSet<RequestId>,
    /// Primaries that were activated, oldest first.
    pub primaries: Vec<(Epoch, usize)>,
    /// The end of the acknowledged WAL of each epoch.
    pub acknowledged: AcknowledgedEnds,
    /// The acknowledged WAL of earlier generations, oldest first, each with its last epoch.
    pub acknowledged_before: Vec<(Epoch, AcknowledgedEnds)>,
    /// Epoch ranges of undone generations: start exclusive, end inclusive.
    pub undone: Vec<(Epoch, Epoch)>,
    /// Epochs granted by a forced failover or in `async` mode.
    pub accepted_loss: BTreeSet<Epoch>,
    /// In `strict` mode, the value of `k_min` when each sync quorum was proposed.
    pub k_min: BTreeMap<SyncQuorumId, u32>,
    /// The leader that revoked the newest epoch.
    pub revoked_by: Option<LeaderVote>,
    pub faults: u32,
    /// How many times the acknowledged LSN of an epoch advanced.
    pub acknowledgements: u64,
    pub jumps: u32,
    pub upgrades: upgrades::UpgradeHistory,
}

impl RunHistory {
    pub fn new(_count: usize) -> RunHistory {
        RunHistory::default()
    }
}
