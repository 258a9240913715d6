//! A Raft store written by each release opens, with its vote, log and snapshot.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::Result;
use cluster_tests::cluster::host::Host;
use clusterd::raft::storage::log_store::LogStore;
use clusterd::raft::storage::state_machine::StateMachine;
use clusterd::raft::types::{Entry, Founder, LogId, Vote};
use clusterd::raft::{Failure, Identity, PeerNode};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::{CommittedLeaderId, EntryPayload, Membership, RaftLogReader, RaftSnapshotBuilder};
use tokio::runtime::Runtime;

use crate::{commands, fixtures};

/// The last entry that the snapshot covers.
const SNAPSHOT_INDEX: usize = 8;

fn open(folder: &Path) -> Result<(LogStore, StateMachine)> {
    let failure = Failure::new(Arc::new(|_| {}));
    Ok((
        LogStore::open(folder, "a", failure.clone())?,
        StateMachine::open(folder, "a", failure)?,
    ))
}

fn node() -> PeerNode {
    PeerNode {
        name: "a".to_owned(),
        address: "db1:8009".to_owned(),
    }
}

fn identity() -> Identity {
    Identity {
        cluster_id: "c0ffee".to_owned(),
        generation: 1,
        node_id: 1,
        founders: vec![Founder {
            node_id: 1,
            node: node(),
        }],
    }
}

fn entries() -> Result<Vec<Entry>> {
    let membership = Membership::from(std::collections::BTreeMap::from([(1, node())]));
    let mut payloads = vec![EntryPayload::Blank, EntryPayload::Membership(membership)];
    payloads.extend(commands::log()?.into_iter().map(EntryPayload::Normal));
    let entry = |(index, payload)| Entry {
        log_id: LogId::new(CommittedLeaderId::new(3, 1), index),
        payload,
    };
    Ok((0..).zip(payloads).map(entry).collect())
}

fn tar(flags: &str, archive: &Path, folder: &Path) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.arg(flags).arg(archive).arg("-C").arg(folder).arg(".");
    Host::run(tar).map(drop)
}

async fn record(archive: &Path) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (mut store, mut machine) = open(folder.path())?;
    let entries = entries()?;
    store.adopt(identity()).await?;
    store.save_vote(&Vote::new_committed(3, 1)).await?;
    store.blocking_append(entries.clone()).await?;
    machine.apply(entries[..=SNAPSHOT_INDEX].to_vec()).await?;
    machine
        .get_snapshot_builder()
        .await
        .build_snapshot()
        .await?;
    store.purge(entries[0].log_id).await?;
    store.close().await;
    tar("-czf", archive, folder.path())
}

#[test]
fn released_raft_store_opens_with_its_vote_log_and_snapshot() -> Result<()> {
    fixtures::RELEASES
        .iter()
        .try_for_each(|release| check(&format!("{release}/raft_store.tar.gz")))
}

fn check(fixture: &str) -> Result<()> {
    let runtime = Runtime::new()?;
    let archive = fixtures::path(fixture, |path| runtime.block_on(record(path)))?;
    let folder = tempfile::tempdir()?;
    tar("-xzf", &archive, folder.path())?;
    runtime.block_on(async {
        let (mut store, mut machine) = open(folder.path())?;
        let entries = entries()?;
        assert_eq!(store.identity(), Some(identity()));
        assert_eq!(
            store.read_vote().await?.map(|vote| vote.leader_id.term),
            Some(3)
        );
        assert_eq!(store.try_get_log_entries(0..u64::MAX).await?, entries[1..]);
        let (applied, membership) = machine.applied_state().await?;
        assert_eq!(applied, Some(entries[SNAPSHOT_INDEX].log_id));
        assert_eq!(membership.membership().get_node(&1), Some(&node()));
        assert_eq!(machine.watch().borrow().state.members.len(), 3);
        store.close().await;
        Ok(())
    })
}
