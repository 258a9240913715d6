//! Copies the new catalogs of a major upgrade from the source to the standbys that link their files.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::MemberName;
use cluster_core::features::upgrade::state::UpgradeStage;
use cluster_host::error_chain;
use cluster_postgres::DataDir;
use tokio::time::timeout;

use crate::peer::client::Target;
use crate::raft::AppliedState;
use crate::reconcile::backend::Backend;

/// Timeout for one part of the package.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

impl Backend {
    /// Stores the package of `source` beside `data`.
    pub(crate) async fn fetch_package(
        &self,
        source: &MemberName,
        data: &DataDir,
    ) -> Result<(), String> {
        let state = Arc::clone(&self.store.state().state);
        let found = state.identity.as_ref().zip(state.members.get(source));
        let (identity, member) = found.ok_or_else(|| format!("{source} is not a member"))?;
        let target = Target {
            identity,
            name: source,
            address: &member.addresses.peer,
        };
        let (peers, mut offset) = (self.peers.for_bulk_calls(), 0);
        loop {
            let part = peers
                .read_upgrade_package(target, offset, READ_TIMEOUT)
                .await;
            let part = part.map_err(|error| error_chain(&error))?;
            if part.is_empty() {
                return Ok(());
            }
            let next = offset + part.len() as u64;
            data.write_package(offset, part)
                .await
                .map_err(|error| error_chain(&error))?;
            offset = next;
        }
    }

    /// Answers only the standbys of the plan, so that a witness cannot read the catalogs.
    pub(crate) async fn serve_package(
        &self,
        caller: &MemberName,
        offset: u64,
    ) -> Result<Vec<u8>, String> {
        let is_planned = |applied: &Arc<AppliedState>| {
            let upgrade = applied.state.upgrade_in(UpgradeStage::Relinking);
            upgrade.is_some_and(|it| it.spec.source == self.me && it.spec.relinked.contains(caller))
        };
        // The caller may have applied the command first.
        let mut applied = self.store.watch();
        if !matches!(
            timeout(READ_TIMEOUT / 2, applied.wait_for(is_planned)).await,
            Ok(Ok(_))
        ) {
            return Err(format!(
                "{caller} is not relinking for an upgrade of this member"
            ));
        }
        let (postgres, io_runtime) = self.postgres.clone().ok_or("this member is a witness")?;
        let read = io_runtime.spawn(async move { postgres.data().read_package(offset).await });
        let part = read.await.map_err(|error| error_chain(&error))?;
        part.map_err(|error| error_chain(&error))
    }
}
