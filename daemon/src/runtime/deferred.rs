//! A placeholder for the backend, which exists only after the Raft group has formed.
//!
//! The listeners open earlier, because the members form the group through them.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::base::wal::tail::WalTail;
use cluster_core::features::sites::state::RemoteProbe;
use cluster_core::{Command, MemberName, MemberReport, Settings};

use crate::peer::messages::{
    MergedView, NotLeader, PeerBackend, ProposeError, RefusalCode, RenewAnswer, RenewRequest,
};
use crate::reconcile::backend::Backend;
use crate::reconcile::local_status::{Propose, SettingsValidation, ValidateSettings};

const NOT_JOINED: &str = "this member has not joined a cluster yet";

/// Forwards calls to the backend once it is set. Clones share the backend.
#[derive(Clone, Default)]
pub struct DeferredBackend {
    inner: Arc<OnceLock<Arc<Backend>>>,
}

impl DeferredBackend {
    /// Forwards all further calls to `backend`.
    pub fn set(&self, backend: Arc<Backend>) {
        // The runtime calls this once; a second call has no effect.
        let _ = self.inner.set(backend);
    }
}

#[async_trait]
impl Propose for DeferredBackend {
    async fn propose(&self, command: Command) -> Result<(), ProposeError> {
        match self.inner.get() {
            Some(backend) => Propose::propose(backend.as_ref(), command).await,
            None => Err(ProposeError::NoLeader(NOT_JOINED.to_owned())),
        }
    }
}

#[async_trait]
impl ValidateSettings for DeferredBackend {
    async fn probe_source(&self, source: &RemotePrimary) -> Option<RemoteProbe> {
        self.inner.get()?.probe_source(source).await
    }

    async fn host_rules(&self) -> Vec<String> {
        match self.inner.get() {
            Some(backend) => backend.host_rules().await,
            None => Vec::new(),
        }
    }

    async fn validate_settings(&self, settings: &Settings) -> SettingsValidation {
        match self.inner.get() {
            Some(backend) => backend.validate_settings(settings).await,
            None => SettingsValidation::default(),
        }
    }
}

#[async_trait]
impl PeerBackend for DeferredBackend {
    async fn report(&self, report: MemberReport) -> Result<MergedView, NotLeader> {
        match self.inner.get() {
            Some(backend) => backend.report(report).await,
            None => Err(NotLeader {
                leader: None,
                why: NOT_JOINED.to_owned(),
            }),
        }
    }

    async fn propose(&self, from: MemberName, command: Command) -> Result<(), ProposeError> {
        match self.inner.get() {
            Some(backend) => PeerBackend::propose(backend.as_ref(), from, command).await,
            None => Err(ProposeError::NoLeader(NOT_JOINED.to_owned())),
        }
    }

    async fn compare_files(&self, request: Vec<u8>) -> Result<Vec<u8>, String> {
        let backend = self.inner.get().ok_or(NOT_JOINED)?;
        backend.compare_files(request).await
    }

    async fn read_upgrade_package(&self, from: MemberName, offset: u64) -> Result<Vec<u8>, String> {
        self.inner
            .get()
            .ok_or(NOT_JOINED)?
            .read_upgrade_package(from, offset)
            .await
    }

    async fn read_wal(&self, from: MemberName, tail: WalTail) -> Result<Vec<u8>, String> {
        self.inner
            .get()
            .ok_or(NOT_JOINED)?
            .read_wal(from, tail)
            .await
    }

    async fn try_parameters(&self, settings: Settings) -> Vec<String> {
        match self.inner.get() {
            Some(backend) => backend.try_parameters(settings).await,
            None => Vec::new(),
        }
    }

    async fn renew(&self, request: RenewRequest) -> RenewAnswer {
        match self.inner.get() {
            Some(backend) => backend.renew(request).await,
            None => RenewAnswer::Refused {
                code: RefusalCode::NotLeader,
                newer_epoch: None,
                leader: None,
            },
        }
    }
}
