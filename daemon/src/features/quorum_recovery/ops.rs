//! Recovers from the permanent loss of the Raft majority.
//!
//! The member that receives the request inspects every survivor, plans, and gives each the same
//! plan in name order. Two concurrent requests therefore meet at the first survivor, which refuses
//! the second plan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_core::cluster::invariants;
use cluster_core::features::quorum_recovery::plan::{
    self, RecoveryPlan, RecoveryRequest, Refusal, Survivor,
};
use cluster_core::features::quorum_recovery::state::RaftGeneration;
use cluster_core::features::quorum_recovery::survey::archive::{ArchiveContents, ArchiveState};
use cluster_core::features::quorum_recovery::survey::{Finding, Survey};
use cluster_core::features::sites::state::SiteReport;
use cluster_core::{ClusterState, Incarnation, MemberName, NodeId, PostgresStatus, WalEnd};
use cluster_postgres::{ControlData, Postgres};
use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify, watch};

use super::raft::{RaftDirectory, SurvivorClient};
use super::survey::require_consent;
use crate::api::error::OpError;
use crate::features::backups::wal_archive::WalArchive;
use crate::features::backups::wal_archive::fetch::stopped_wal_end;
use crate::features::sites::link::SiteClient;
use crate::peer::client::Peers;
use crate::raft::{ClusterStore, Identity};
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::reexec::Reexec;

/// How long an inspection waits for the data directory.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

/// Why a recovery did not complete.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// Nothing was changed.
    #[error(transparent)]
    NotStarted(#[from] OpError),
    /// Some survivors may have stored the plan.
    #[error(
        "the recovery is incomplete: could not install the plan on {member}: {cause}; repeat the \
         command to resume it"
    )]
    Interrupted {
        /// The first survivor that failed.
        member: MemberName,
        /// Its error.
        cause: String,
    },
}

/// A plan and the reports that it was checked against.
pub struct Recovery {
    /// The plan.
    pub plan: RecoveryPlan,
    /// What each survivor reported.
    pub reports: BTreeMap<MemberName, Survivor>,
    /// The WAL that survives.
    pub survey: Survey,
}

/// This member's WAL and its reading of the archive. [`Survivor`] describes the fields.
struct ReachableWal {
    data: Option<Incarnation>,
    position: Option<WalEnd>,
    archive: ArchiveState,
    contents: ArchiveContents,
}

/// This member's part in a recovery.
pub struct Recoverer {
    /// This member's name.
    pub me: MemberName,
    /// The Raft store, once it is open.
    pub store: OnceLock<ClusterStore>,
    /// Its directory.
    pub directory: RaftDirectory,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// The durable member record.
    pub durable: DurableRecord,
    /// The WAL archive, if one is configured.
    pub archive: Option<WalArchive>,
    /// The credentials for asking the paired site.
    pub peers: Peers,
    /// The local server; `None` on a witness.
    pub postgres: Option<Postgres>,
    /// Runs the work that touches PostgreSQL's files.
    pub io_runtime: Handle,
    /// Validates the configuration that the daemon restarts with.
    pub reexec: Reexec,
    /// Held while a plan is stored.
    pub staging: Mutex<()>,
    /// Notified when the daemon must restart to open the new store.
    pub restart: Notify,
}

impl Recoverer {
    /// The Raft store.
    ///
    /// # Errors
    /// This member belongs to no Raft group.
    pub fn store(&self) -> Result<&ClusterStore, OpError> {
        let unavailable = || OpError::Unavailable(format!("{} is not in a Raft group", self.me));
        self.store.get().ok_or_else(unavailable)
    }

    /// Plans a recovery and, unless `dry_run` is set, installs the plan on every survivor. The
    /// caller must not cancel it, or this member may store the plan without restarting.
    ///
    /// # Errors
    /// [`RecoveryError`].
    pub async fn recover(
        &self,
        request: RecoveryRequest,
        accepts_wal_loss: bool,
        dry_run: bool,
    ) -> Result<Recovery, RecoveryError> {
        let client = SurvivorClient::new(self.store()?);
        let (reports, failures) = self.inspect_all(&client, &request.lost).await?;
        let plan = plan::plan(&request, &reports).map_err(|refusal| match refusal {
            Refusal::Unaccounted(_) => {
                OpError::Refused(format!("{refusal} ({})", failures.join("; ")))
            }
            _ => OpError::Refused(refusal.to_string()),
        })?;
        let site = Box::pin(self.ask_paired_site(&plan.state)).await;
        let survey = plan.survey(&reports, site.as_ref().map_err(String::clone));
        require_consent(&survey, accepts_wal_loss || plan.is_resumed(&reports))?;
        if !dry_run {
            let installed = self.install_all(&client, &plan, &reports).await;
            self.restart_if_staged();
            installed?;
        }
        Ok(Recovery {
            plan,
            reports,
            survey,
        })
    }

    /// Uses the pairing of the plan, which this member may not have applied without a quorum.
    async fn ask_paired_site(&self, state: &ClusterState) -> Result<SiteReport, String> {
        let pairing = state.site.pairing.clone().ok_or("it is not paired")?;
        let fetched = SiteClient::new(&self.peers, pairing).fetch().await;
        fetched.or_else(|error| error.surviving_wal())
    }

    /// What this cluster's archive holds, as far as this member can tell.
    pub(crate) async fn survey_archive(&self, state: &ClusterState) -> Finding {
        if self.postgres.is_none() && self.archive.is_none() {
            return Finding::Unknown(format!("{} is a witness, which does not read it", self.me));
        }
        let own = self.read_wal(state).await;
        Finding::of_archive(state, &own.archive, &own.contents)
    }

    /// The reports of the members that answer, and the errors of the others.
    async fn inspect_all(
        &self,
        client: &SurvivorClient,
        lost: &BTreeSet<MemberName>,
    ) -> Result<(BTreeMap<MemberName, Survivor>, Vec<String>), OpError> {
        let mut reports = BTreeMap::from([(self.me.clone(), self.inspect(lost).await?)]);
        let mut skipped = lost.clone();
        skipped.insert(self.me.clone());
        let mut failures = Vec::new();
        // A more recent state may list further members.
        while let Some((name, address)) = next_member(&reports, &skipped) {
            skipped.insert(name.clone());
            match client.inspect(&name, &address, lost).await {
                Ok(report) => {
                    reports.insert(name, report);
                }
                Err(error) => failures.push(format!("{name}: {error}")),
            }
        }
        Ok((reports, failures))
    }

    async fn install_all(
        &self,
        client: &SurvivorClient,
        plan: &RecoveryPlan,
        reports: &BTreeMap<MemberName, Survivor>,
    ) -> Result<(), RecoveryError> {
        for (name, member) in &plan.state.members {
            let generation = reports.get(name).map(|report| report.generation);
            if generation.is_none_or(|generation| generation == plan.record.generation) {
                continue;
            }
            let installed = if *name == self.me {
                self.stage(plan).await.map_err(|error| error.to_string())
            } else {
                let installed = client.install(name, &member.addresses.peer, plan).await;
                installed.map_err(|error| error.to_string())
            };
            installed.map_err(|cause| RecoveryError::Interrupted {
                member: name.clone(),
                cause,
            })?;
        }
        Ok(())
    }

    /// Reports what this member knows. Changes nothing.
    ///
    /// # Errors
    /// This member has no usable Raft store, or is about to restart.
    pub async fn inspect(&self, lost: &BTreeSet<MemberName>) -> Result<Survivor, OpError> {
        let store = self.store()?;
        if self.directory.next_plan().map_err(storage)?.is_some() {
            let text = format!("{} is restarting to complete a recovery", self.me);
            return Err(OpError::Unavailable(text));
        }
        let log = store.log_end();
        let client = SurvivorClient::new(store);
        let mut probes = Vec::new();
        for (name, member) in &log.state.members {
            if lost.contains(name) {
                probes.push(probe(&client, name, &member.addresses.peer));
            }
        }
        let answering = join_all(probes).await.into_iter().flatten().collect();
        let own = self.read_wal(&log.state).await;
        Ok(Survivor {
            node: NodeId(store.identity().node_id),
            generation: RaftGeneration(store.identity().generation),
            last_entry: log.last_entry,
            state: log.state,
            voters: log.voters,
            plan: self.directory.current_plan().map_err(storage)?,
            answering,
            data: own.data,
            position: own.position,
            archive: own.archive,
            contents: own.contents,
        })
    }

    async fn read_wal(&self, state: &ClusterState) -> ReachableWal {
        let (data, position) = self.data_directory();
        let files = self.read_files().await.filter(|_| data.is_some());
        let position = position.or(files.as_ref().and_then(|(_, end)| *end));
        // A server has at least the WAL up to its last checkpoint.
        let own = files.map(|(control, _)| {
            let checkpoint = WalEnd {
                timeline: control.checkpoint_timeline,
                lsn: control.redo,
            };
            (position.unwrap_or(checkpoint), control.wal_segment_bytes)
        });
        let (archive, contents) = match &self.archive {
            Some(archive) => archive.inspect(state, own).await,
            None => (ArchiveState::Absent, ArchiveContents::default()),
        };
        ReachableWal {
            data,
            position,
            archive,
            contents,
        }
    }

    /// The control file, and the end of WAL if the server is stopped.
    async fn read_files(&self) -> Option<(ControlData, Option<WalEnd>)> {
        let postgres = self.postgres.clone()?;
        let status = Arc::clone(&self.status.borrow());
        let is_running = matches!(
            status.own.postgres,
            PostgresStatus::Primary(_) | PostgresStatus::Standby(_)
        );
        let reading = self.io_runtime.spawn(async move {
            let control = postgres.control().read().await.ok()?;
            let end = if is_running {
                None
            } else {
                stopped_wal_end(&postgres, &control).await.ok()
            };
            Some((control, end))
        });
        tokio::time::timeout(READ_TIMEOUT, reading)
            .await
            .ok()?
            .ok()?
    }

    /// The incarnation of the data directory if it is usable, and the WAL position if it is known.
    fn data_directory(&self) -> (Option<Incarnation>, Option<WalEnd>) {
        let record = self.durable.get();
        let data = record.incarnation.filter(|_| record.marker.is_none());
        let status = Arc::clone(&self.status.borrow());
        let end = |timeline, lsn| Some(WalEnd { timeline, lsn });
        match &status.own.postgres {
            PostgresStatus::Empty | PostgresStatus::Unusable { .. } => (None, None),
            PostgresStatus::Primary(primary) => (data, end(primary.timeline, primary.flushed)),
            PostgresStatus::Standby(standby) => (data, end(standby.timeline, standby.end_of_wal())),
            _ => (data, None),
        }
    }

    /// Stores the plan of another member and restarts. Idempotent; must not be cancelled.
    ///
    /// # Errors
    /// The plan is not meant for this store, another one was stored first, or a write failed.
    pub async fn install(&self, plan: &RecoveryPlan) -> Result<(), OpError> {
        let staged = self.stage(plan).await;
        self.restart_if_staged();
        staged
    }

    async fn stage(&self, plan: &RecoveryPlan) -> Result<(), OpError> {
        let _exclusive = self.staging.lock().await;
        let own = self.store()?.identity();
        let next = self.directory.next_plan().map_err(storage)?;
        let generation = next.map_or(RaftGeneration(own.generation), |next| {
            next.record.generation
        });
        if generation == plan.record.generation {
            return Ok(());
        }
        if plan.replaces.get(&self.me) != Some(&generation) {
            return Err(OpError::Refused(format!(
                "another recovery has moved it to Raft generation {generation}"
            )));
        }
        let cluster = plan.state.identity.as_ref();
        let member = plan.state.members.get(&self.me);
        if cluster.is_none_or(|cluster| cluster.id.0 != own.cluster_id)
            || member.is_none_or(|member| member.node.0 != own.node_id)
        {
            return Err(OpError::invalid("the plan is for another Raft store"));
        }
        let violations = invariants::check(&plan.state);
        if !violations.is_empty() {
            return Err(OpError::Invalid(violations));
        }
        if self.reexec.files_changed()
            && let Err(error) = self.reexec.check().await
        {
            return Err(OpError::Refused(format!(
                "it could not restart with its edited configuration: {error}"
            )));
        }
        let identity = Identity {
            generation: plan.record.generation.0,
            founders: Vec::new(),
            ..own.clone()
        };
        let (directory, plan, me) = (self.directory.clone(), plan.clone(), self.me.clone());
        let task =
            tokio::task::spawn_blocking(move || directory.stage(&plan, &identity, me.as_str()));
        let staged = task.await.map_err(std::io::Error::other).map_err(storage)?;
        staged.map_err(storage)
    }

    fn restart_if_staged(&self) {
        if matches!(self.directory.next_plan(), Ok(Some(_))) {
            self.restart.notify_one();
        }
    }
}

/// A member of the most recent state that has not been inspected, and its address.
fn next_member(
    reports: &BTreeMap<MemberName, Survivor>,
    skipped: &BTreeSet<MemberName>,
) -> Option<(MemberName, String)> {
    let (_, source) = plan::most_recent(reports)?;
    let mut members = source.state.members.iter();
    let (name, member) = members.find(|(name, _)| !skipped.contains(*name))?;
    Some((name.clone(), member.addresses.peer.clone()))
}

async fn probe(client: &SurvivorClient, name: &MemberName, address: &str) -> Option<MemberName> {
    client.answers(name, address).await.then(|| name.clone())
}

fn storage(error: std::io::Error) -> OpError {
    OpError::Refused(format!(
        "could not access the recovery files in the state directory: {error}"
    ))
}
