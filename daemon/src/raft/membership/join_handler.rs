//! Serves the `Probe`, `Adopt` and `Join` RPCs, through which members form or join the Raft group.
//!
//! The gRPC service has authenticated the caller.
//!
//! An identity is assigned once, to an empty store, and acknowledged only when it is durable. A
//! nonce ties it to the process that was probed, so a delayed message cannot assign it to a store
//! that was wiped in the meantime.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use cluster_core::MemberName;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{DataDir, GroupStatus, Joiner, MemberList};
use crate::raft::results::Refusal;
use crate::raft::storage::log_store::LogStore;
use crate::raft::types::Identity;

/// The response to a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResponse {
    /// This member's name.
    pub name: String,
    /// This member's Raft identity, if it has one.
    pub identity: Option<Identity>,
    /// The store has no vote, no log entry and no identity.
    pub store_is_empty: bool,
    /// [`DataDir::as_str`].
    pub data_dir: String,
    /// [`DataDir::system_identifier`], or 0 if there is none.
    pub system_identifier: u64,
    /// Hash of the member list in the config file.
    pub list_hash: String,
    /// The host's boot id.
    pub boot_id: String,
    /// A random number that identifies this process.
    pub nonce: u64,
}

/// A request to assign an identity to this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityOffer {
    /// The sender's name.
    pub from: String,
    /// Echoes [`ProbeResponse::nonce`].
    pub nonce: u64,
    /// The identity, with an empty list of founders.
    pub identity: Identity,
    /// The sender's member list hash; set only while the group is forming.
    pub list_hash: Option<String>,
}

/// Handles group formation and join requests. Clones share their state.
#[derive(Clone)]
pub struct JoinHandler {
    pub(crate) shared: Arc<JoinState>,
}

pub(crate) struct JoinState {
    pub own: MemberName,
    pub list: MemberList,
    pub data_dir: DataDir,
    pub boot_id: String,
    pub nonce: u64,
    pub store: LogStore,
    pub status: Arc<watch::Sender<GroupStatus>>,
    pub(super) joiners: Mutex<BTreeMap<MemberName, Joiner>>,
    pub(super) adopting: tokio::sync::Mutex<()>,
}

impl JoinHandler {
    pub(crate) fn new(
        own: MemberName,
        list: MemberList,
        data_dir: DataDir,
        store: LogStore,
        status: Arc<watch::Sender<GroupStatus>>,
    ) -> JoinHandler {
        let boot_id = crate::raft::boot_id();
        let shared = JoinState {
            own,
            list,
            data_dir,
            boot_id,
            nonce: rand::random(),
            store,
            status,
            joiners: Mutex::default(),
            adopting: tokio::sync::Mutex::default(),
        };
        JoinHandler {
            shared: Arc::new(shared),
        }
    }

    fn check_recipient(&self, to: &str) -> Result<(), Refusal> {
        if to != self.shared.own.as_str() {
            return Err(Refusal::WrongRecipient(format!(
                "this is member {}, not {to}",
                self.shared.own
            )));
        }
        Ok(())
    }

    /// Answers a probe.
    ///
    /// # Errors
    ///
    /// The probe is addressed to another member.
    pub fn handle_probe(&self, to: &str) -> Result<ProbeResponse, Refusal> {
        self.check_recipient(to)?;
        let identity = self.shared.store.identity();
        Ok(ProbeResponse {
            name: self.shared.own.to_string(),
            store_is_empty: identity.is_none() && self.shared.store.is_pristine(),
            identity,
            data_dir: self.shared.data_dir.as_str().to_owned(),
            system_identifier: self.shared.data_dir.system_identifier().unwrap_or(0),
            list_hash: self.shared.list.hash().to_owned(),
            boot_id: self.shared.boot_id.clone(),
            nonce: self.shared.nonce,
        })
    }

    /// Accepts an identity and persists it.
    ///
    /// # Errors
    ///
    /// The offer is for another member, the store is not empty, or the member lists differ.
    pub async fn handle_adopt(&self, offer: IdentityOffer, to: &str) -> Result<(), Refusal> {
        self.check_recipient(to)?;
        let _one_at_a_time = self.shared.adopting.lock().await;
        if let Some(known) = self.shared.store.identity() {
            let same = known.cluster_id == offer.identity.cluster_id
                && known.generation == offer.identity.generation
                && known.node_id == offer.identity.node_id;
            return if same {
                Ok(())
            } else {
                Err(Refusal::WrongRecipient(format!(
                    "this Raft store belongs to node {} of cluster {}",
                    known.node_id, known.cluster_id
                )))
            };
        }
        if let Some(cause) = self.rejection_reason(&offer) {
            return Err(Refusal::WrongRecipient(cause));
        }
        self.shared
            .store
            .adopt(offer.identity.clone())
            .await
            .map_err(|error: io::Error| {
                Refusal::Failed(format!("could not store the Raft identity: {error}"))
            })?;
        self.shared
            .status
            .send_replace(GroupStatus::Member(offer.identity));
        Ok(())
    }

    fn rejection_reason(&self, offer: &IdentityOffer) -> Option<String> {
        let JoinState {
            list,
            own,
            data_dir,
            ..
        } = &*self.shared;
        if offer.nonce != self.shared.nonce {
            return Some("the request was addressed to a previous clusterd process".to_owned());
        }
        if !self.shared.store.is_pristine() {
            return Some("the Raft store is not empty".to_owned());
        }
        if !offer.identity.founders.is_empty() || offer.identity.node_id == 0 {
            return Some("the offered identity is invalid for a joining member".to_owned());
        }
        if let Some(hash) = &offer.list_hash {
            if hash != list.hash() {
                return Some("the member lists differ".to_owned());
            }
            if offer.from != list.first().as_str() {
                return Some(format!("only {} may form the Raft group", list.first()));
            }
            if list.initial_node_id(own) != Some(offer.identity.node_id) {
                return Some(
                    "the node ID does not match this member's position in the member list"
                        .to_owned(),
                );
            }
            if matches!(data_dir, DataDir::Ours | DataDir::Foreign) {
                return Some(format!(
                    "the data directory has state \"{}\"",
                    data_dir.as_str()
                ));
            }
        } else if *data_dir == DataDir::Foreign {
            return Some("the data directory contains foreign data".to_owned());
        }
        None
    }

    /// Records a join request and returns what the caller has to wait for.
    ///
    /// # Errors
    ///
    /// The request is for another member, or this one does not belong to a cluster.
    pub fn handle_join(&self, joiner: Joiner, to: &str) -> Result<String, Refusal> {
        self.check_recipient(to)?;
        if self.shared.store.identity().is_none() {
            return Err(Refusal::Unavailable(
                "this member does not belong to a cluster yet".to_owned(),
            ));
        }
        if self.shared.store.is_pristine() {
            return Ok("the Raft group is being formed".to_owned());
        }
        let name = joiner.name.clone();
        let mut joiners = self.shared.joiners.lock();
        // The map is bounded and has one entry per name; only authenticated callers get here.
        if joiners.len() < 64 || joiners.contains_key(&name) {
            joiners.insert(name.clone(), joiner);
        }
        Ok(format!(
            "the cluster already exists and this host has an empty Raft store: run \
             `clusterctl members add {name}`, or `clusterctl members replace {name}` if \
             {name} was a member and lost its disk"
        ))
    }

    /// Members that asked to join during the last `within`.
    pub fn joiners(&self, within: std::time::Duration) -> Vec<Joiner> {
        let now = Instant::now();
        let joiners = self.shared.joiners.lock();
        joiners
            .values()
            .filter(|joiner| now.saturating_duration_since(joiner.last_request) <= within)
            .cloned()
            .collect()
    }
}
