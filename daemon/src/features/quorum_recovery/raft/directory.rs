//! Replaces the Raft directory with the store that a recovery plan describes.
//!
//! The new store is built in `raft.building` and renamed to `raft.next`, which commits this member
//! to the plan. The next daemon start renames the old store and moves the new one into place. The
//! plan is kept inside the store, so a store that is removed later is never built a second time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cluster_core::features::quorum_recovery::plan::RecoveryPlan;
use cluster_host::files::{self, if_exists};
use openraft::{CommittedLeaderId, Membership};

use crate::raft::storage::engine::Change;
use crate::raft::storage::open::{self, key};
use crate::raft::storage::{codec, durable, state_machine};
use crate::raft::types::{Identity, LogId, PeerNode, SnapshotMeta, StoredMembership, Vote};

const PLAN_FILE: &str = "recovery";

/// The Raft directory of a member.
#[derive(Clone, Debug)]
pub struct RaftDirectory {
    path: PathBuf,
}

impl RaftDirectory {
    /// Does not access the disk.
    pub fn new(path: PathBuf) -> RaftDirectory {
        RaftDirectory { path }
    }

    fn next(&self) -> PathBuf {
        self.path.with_extension("next")
    }

    /// The plan that created the current store.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    pub fn current_plan(&self) -> io::Result<Option<RecoveryPlan>> {
        read_plan(&self.path)
    }

    /// The plan that takes effect at the next start.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    pub fn next_plan(&self) -> io::Result<Option<RecoveryPlan>> {
        read_plan(&self.next())
    }

    /// Builds the next store durably. It is that of a follower that has just installed a snapshot.
    ///
    /// # Errors
    /// A write failed. The current store is not touched.
    pub fn stage(&self, plan: &RecoveryPlan, identity: &Identity, member: &str) -> io::Result<()> {
        let building = self.path.with_extension("building");
        if_exists(fs::remove_dir_all(&building))?;
        // Terms of different generations are never compared, and no member has node id 0.
        let last = LogId::new(CommittedLeaderId::new(1, 0), plan.index);
        let (mut records, _, _) = open::open(&building, member).map_err(io::Error::other)?;
        records.write(vec![
            put(key::IDENTITY, identity)?,
            put(key::VOTE, &Vote::new(1, 0))?,
            put(key::PURGED, &last)?,
        ])?;
        drop(records);
        let mut nodes = BTreeMap::new();
        for (name, member) in &plan.state.members {
            let node = PeerNode {
                name: name.to_string(),
                address: member.addresses.peer.clone(),
            };
            nodes.insert(member.node.0, node);
        }
        let voters: BTreeSet<u64> = nodes.keys().copied().collect();
        let membership = Membership::<u64, PeerNode>::new(vec![voters], nodes);
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership: StoredMembership::new(Some(last), membership),
            snapshot_id: format!("{}-{}", plan.index, plan.record.generation),
        };
        state_machine::create_snapshot(&building, meta, plan.state.clone())?;
        let encoded = codec::encode(plan).map_err(io::Error::other)?;
        fs::write(building.join(PLAN_FILE), encoded)?;
        durable::sync_tree(&building)?;
        fs::rename(&building, self.next())?;
        files::sync_parent(&self.path)
    }

    /// Moves a staged store into place, and keeps the old one. Call it before the store is opened.
    ///
    /// # Errors
    /// A rename failed; the next call continues.
    pub fn activate(&self) -> io::Result<()> {
        let Some(plan) = self.next_plan()? else {
            return Ok(());
        };
        let generation = plan.record.generation;
        let kept = self.path.with_extension(format!("before-{generation}"));
        if self.path.try_exists()? {
            fs::rename(&self.path, &kept)?;
            files::sync_parent(&kept)?;
            // The new store allocates its own reserve.
            let _ = fs::remove_dir_all(kept.join("reserve"));
        }
        fs::rename(self.next(), &self.path)?;
        files::sync_parent(&self.path)?;
        tracing::info!(
            %generation,
            previous_store = %kept.display(),
            "starting in the Raft generation of a quorum recovery"
        );
        Ok(())
    }
}

fn put<T: serde::Serialize>(key: &[u8], value: &T) -> io::Result<Change> {
    let record = codec::encode(value).map_err(io::Error::other)?;
    Ok(Change::Put(key.to_vec(), record))
}

fn read_plan(directory: &Path) -> io::Result<Option<RecoveryPlan>> {
    match fs::read(directory.join(PLAN_FILE)) {
        Ok(bytes) => codec::decode(&bytes).map(Some).map_err(io::Error::other),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
