//! Archives the segments that this member has kept because the primary lacks them.

use std::time::Duration;

use anyhow::{Context as _, Result};
use cluster_backup::format::names::WalName;
use cluster_backup::wal;
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_postgres::StrandedSegment;
use futures_util::{StreamExt as _, stream};

use super::jobs::base_backup::Backups;
use crate::reconcile::background::BackgroundTasks;
use crate::sys::timers::interval;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How many segments are uploaded to the repository at a time.
const CONCURRENCY: usize = 4;
const REMEDY: &str =
    "repair archiving, and keep this host's disk until the member has archived them";

impl Backups {
    /// Succeeds also if the repository already has the segment.
    async fn push(&self, segment: StrandedSegment) -> Result<()> {
        let database = self.status.borrow().state.database_of(segment.epoch);
        let database = database.context("the database that wrote it is not known")?;
        let (verifier, name) = (
            self.verifier.clone(),
            WalName::parse(&segment.name.to_string())?,
        );
        let upload = self.runtime.spawn(async move {
            let repository = verifier.repository().await?;
            if let Some(stanza) = repository.stanza() {
                let data_dir = &verifier.postgres.options().data_dir;
                return Ok(stanza.push(data_dir, &segment.path).await?);
            }
            wal::push(&repository, database, segment.epoch, &name, &segment.path).await?;
            Ok(())
        });
        upload.await?
    }
}

impl BackgroundTasks {
    /// Runs until the runtime ends.
    pub async fn deliver_stranded_wal(self, repository: Option<Backups>) {
        let mut tick = interval(RETRY_INTERVAL);
        let report = |problem: Option<String>| {
            let result = problem.map(|problem| CheckResult::failed(problem, REMEDY));
            self.findings.set_check(Code::UnarchivedWal, result);
        };
        let mut failure = None;
        loop {
            tick.tick().await;
            let segments = match self.postgres.stranded_segments().await {
                Ok(segments) => segments,
                Err(error) => {
                    tracing::debug!(%error, "could not list the WAL that this member has to archive");
                    continue;
                }
            };
            let Some(first) = segments.first() else {
                report(None);
                failure = None;
                continue;
            };
            let (count, first) = (segments.len(), first.path.display());
            let kept = format!("{count} WAL segments, from {first} on");
            if failure.is_none() {
                report(Some(format!("it is archiving {kept}")));
            }
            let delivered = self.deliver(segments, repository.as_ref()).await;
            let why = delivered.err().map(|error| format!("{error:#}"));
            if why.is_some() && why != failure {
                tracing::warn!(why, "could not archive WAL that the primary lacks");
            }
            failure = why;
            report(
                failure
                    .as_ref()
                    .map(|why| format!("could not archive {kept}: {why}")),
            );
        }
    }

    /// Keeps track of the other members that have such segments, also after they have stopped.
    pub(crate) async fn remember_wal_holders(self) {
        let mut tick = interval(RETRY_INTERVAL);
        loop {
            tick.tick().await;
            let (state, reports) = (
                self.state.borrow().state.clone(),
                self.merged.borrow().clone(),
            );
            let holders = &mut self.findings.lock().health.backups.wal_holders;
            let others = state.members.keys().filter(|name| **name != self.me);
            let holds = |name: &&_| match reports.get(*name) {
                Some(seen) => seen.report.health.fails(Code::UnarchivedWal),
                None => holders.contains(name),
            };
            *holders = others.filter(holds).cloned().collect();
        }
    }

    /// Goes in order and stops at the first failure, as PostgreSQL does.
    async fn deliver(
        &self,
        segments: Vec<StrandedSegment>,
        repository: Option<&Backups>,
    ) -> Result<()> {
        let has_archive = self.postgres.options().archive_command.is_some();
        anyhow::ensure!(has_archive, "this member has no archive");
        let mut pushed = stream::iter(segments)
            .map(|segment| async move {
                if let Some(repository) = repository {
                    repository.push(segment.clone()).await?;
                }
                anyhow::Ok(segment)
            })
            .buffered(CONCURRENCY)
            .boxed();
        while let Some(segment) = pushed.next().await.transpose()? {
            if !self.is_delivered(&segment) {
                self.postgres.archive_externally(&segment).await?;
            }
            {
                let delivered = &mut self.findings.lock().health.backups.delivered_wal;
                *delivered = Some(segment.wal.after(*delivered));
            }
            self.postgres.remove_stranded(&segment).await?;
        }
        Ok(())
    }

    fn is_delivered(&self, segment: &StrandedSegment) -> bool {
        let reports = self.merged.borrow();
        let mut delivered = reports
            .values()
            .filter_map(|it| it.report.health.backups.delivered_wal);
        delivered.any(|it| it.includes(&segment.wal))
    }
}
