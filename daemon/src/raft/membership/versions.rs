//! Keeps this build out of a cluster that still runs a release with which it cannot work.

use cluster_core::Command;
use cluster_core::cluster::feature_version::TooOld;
use cluster_core::features::security::commands::SecurityCommand;
use cluster_core::features::security::commands::peers::PeersCommand;
use futures_util::future::join_all;

use super::formation::{JoinClient, JoinError};
use crate::raft::storage::log_store::LogStore;
use crate::raft::storage::state_machine::StateMachine;
use crate::raft::types::PeerNode;

/// A member that keeps this one from starting.
#[derive(Debug, thiserror::Error)]
#[error("this clusterd cannot run beside {0}: {TooOld}")]
pub struct OlderMember(String);

/// Whether the store has a recorded feature version, at which older members stop.
pub(crate) fn is_recorded(log: &LogStore, machine: &StateMachine) -> bool {
    let is_record = |command: &Command| {
        matches!(command, Command::Security(command)
            if matches!(**command, SecurityCommand::Peers(PeersCommand::RecordFeatureVersion { .. })))
    };
    machine
        .lock()
        .state
        .security
        .peers
        .feature_version
        .is_some()
        || log.last_command(|it| is_record(it).then_some(())).is_some()
}

/// Fails if one of the `others` is too old, unless the rest are a majority that will stop it.
pub(crate) async fn require_supported(
    client: &JoinClient,
    others: &[&PeerNode],
) -> Result<(), OlderMember> {
    let probes = others.iter().map(|it| client.probe(&it.name, &it.address));
    let answers = join_all(probes).await;
    let supported = 1 + answers.iter().flatten().count();
    let older = answers
        .iter()
        .position(|it| matches!(it, Err(JoinError::TooOld(_))));
    match older {
        Some(index) if 2 * supported <= 1 + others.len() => {
            Err(OlderMember(others[index].name.clone()))
        }
        Some(_) | None => Ok(()),
    }
}
