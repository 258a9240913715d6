//! Copies the last WAL of a sealed member to a failover candidate.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::wal::tail::WalTail;
use cluster_core::{Lsn, MemberName};
use cluster_host::error_chain;
use tokio::time::timeout;

use crate::peer::client::Target;
use crate::raft::AppliedState;
use crate::reconcile::backend::Backend;

/// Timeout for one part of the WAL, including its flush on the source.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

impl Backend {
    /// Reads `tail` from the files of `source`.
    pub(crate) async fn fetch_wal(
        &self,
        source: &MemberName,
        tail: WalTail,
    ) -> Result<Vec<u8>, String> {
        let state = Arc::clone(&self.store.state().state);
        let (identity, member) = state
            .identity
            .as_ref()
            .zip(state.members.get(source))
            .ok_or_else(|| format!("{source} is not a member"))?;
        let target = Target {
            identity,
            name: source,
            address: &member.addresses.peer,
        };
        let (mut bytes, mut rest) = (Vec::new(), tail);
        while rest.from < rest.until {
            let part = self
                .peers
                .read_wal(target, rest, READ_TIMEOUT)
                .await
                .map_err(|error| error_chain(&error))?;
            rest.from = Lsn(rest.from.0 + part.len() as u64);
            if part.is_empty() || rest.from > rest.until {
                return Err(format!("{source} sent WAL of the wrong length"));
            }
            bytes.extend_from_slice(&part);
        }
        Ok(bytes)
    }

    /// Answers only the candidate of the current fast-forward, so that a witness cannot read data.
    pub(crate) async fn serve_wal(
        &self,
        caller: &MemberName,
        tail: WalTail,
    ) -> Result<Vec<u8>, String> {
        let is_directed = |applied: &Arc<AppliedState>| {
            applied.state.fast_forward.as_ref().is_some_and(|wanted| {
                wanted.member == *caller
                    && wanted.from == self.me
                    && WalTail::between((tail.timeline, tail.from), (wanted.timeline, wanted.until))
                        == Some(tail)
            })
        };
        // The caller may have applied the leader's command first.
        let mut applied = self.store.watch();
        if !matches!(
            timeout(READ_TIMEOUT / 2, applied.wait_for(is_directed)).await,
            Ok(Ok(_))
        ) {
            return Err(format!("{caller} was not directed to fetch this WAL"));
        }
        let (postgres, io_runtime) = self.postgres.clone().ok_or("this member is a witness")?;
        let read = io_runtime
            .spawn(async move { postgres.read_wal(tail).await })
            .await;
        read.map_err(|error| error_chain(&error))?
            .map_err(|error| error_chain(&error))
    }
}
