//! A stop of the whole cluster, and the WAL with which its primary ended.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::{Epoch, MemberName, SealReport, WalEnd};

/// A stop of the whole cluster, from `clusterctl stop` until `clusterctl start`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shutdown {
    /// The actor and the reason.
    pub by: String,
    /// When it began, in Unix milliseconds. Display only.
    pub at_unix_ms: u64,
    /// How far it has come.
    pub stage: ShutdownStage,
    /// What the check after the primary's shutdown found wrong. The cluster stops regardless.
    pub problem: Option<String>,
}

/// How far a stop has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShutdownStage {
    /// The primary shuts down. If it fails first, its successor does.
    Primary,
    /// The standbys shut down.
    Standbys,
    /// No reachable member runs PostgreSQL.
    Stopped,
}

impl Shutdown {
    /// The stage in `status` of a stop that is complete and has passed its check.
    pub const VERIFIED: &'static str = "stopped";
    /// The same if the check has found a problem.
    pub const UNVERIFIED: &'static str = "stopped-unverified";
    /// The answer to a request that needs a running server.
    pub const REFUSAL: &'static str = "the cluster is stopped; run `clusterctl start`";
}

/// The end of the WAL of a primary that was shut down cleanly and has released its epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FinalWal {
    /// The primary's epoch.
    pub epoch: Epoch,
    /// The end of its shutdown checkpoint.
    pub end: WalEnd,
    /// The voters that had reached it and were not replaced since. A grant never relies on them,
    /// because a disk can be lost unnoticed.
    pub members: BTreeSet<MemberName>,
    /// Whether no member had WAL left to archive.
    pub is_archived: bool,
}

impl FinalWal {
    /// Whether the sealed member has all of it. A timeline has only one history.
    pub fn is_in(&self, seal: &SealReport) -> bool {
        seal.timeline == self.end.timeline && seal.end >= self.end.lsn
    }

    /// Why some majority of a cluster with this many members, and databases among them, lacks it.
    pub(crate) fn shortfall(&self, members: usize, databases: usize) -> Option<String> {
        let names: Vec<&str> = self.members.iter().map(MemberName::as_str).collect();
        if names.is_empty() {
            return Some("no member is known to have the last WAL".to_owned());
        }
        // With half of the members, every majority includes one. Witnesses can never have it.
        (names.len() * 2 < members && names.len() < databases).then(|| {
            format!(
                "the last WAL is only on {}, so not every majority can start",
                names.join(", ")
            )
        })
    }
}
