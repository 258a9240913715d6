//! Checks that a standby has the WAL that the primary has yet to archive, so that it could take over
//! without leaving a gap in the archive.

use std::time::Duration;

use cluster_core::model::cluster::check::CheckResult;
use cluster_core::model::cluster::finding::Code;
use cluster_core::model::{Lsn, PostgresStatus};
use cluster_postgres::Error;

use super::BackgroundTasks;
use crate::sys::timers::interval;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl BackgroundTasks {
    pub(super) async fn check_unarchived_wal(self) {
        let mut tick = interval(CHECK_INTERVAL);
        loop {
            tick.tick().await;
            let Some(needed) = self.start_of_backlog() else {
                self.findings.set_check(Code::UnarchivedWal, None);
                continue;
            };
            let problem = match self.start_of_own_wal().await {
                Ok(Some(own)) if own <= needed => None,
                Ok(Some(own)) => Some(format!(
                    "its WAL starts at {own}, but the primary has archived only up to {needed}"
                )),
                Ok(None) | Err(_) => Some("could not find the start of its WAL".to_owned()),
            };
            let remedy = "repair archiving; until then, a failover to this member leaves a gap in the archive";
            let result = problem.map(|problem| CheckResult::failed(problem, remedy));
            self.findings.set_check(Code::UnarchivedWal, result);
        }
    }

    /// On a standby: where the WAL starts that the primary is late in archiving.
    fn start_of_backlog(&self) -> Option<Lsn> {
        let holder = self.state.borrow().state.granted()?.holder.clone();
        let position = self
            .merged
            .borrow()
            .get(&holder)?
            .report
            .health
            .archive_position?;
        let is_standby = matches!(*self.postgres_status.borrow(), PostgresStatus::Standby(_));
        (is_standby && position.is_late).then_some(position.start)
    }

    async fn start_of_own_wal(&self) -> Result<Option<Lsn>, Error> {
        let segment_bytes = self.postgres.control().segment_bytes().await?;
        self.postgres.start_of_wal(segment_bytes).await
    }
}
