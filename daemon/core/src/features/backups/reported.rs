//! The operations that members run without a record in Raft, and name in their reports.

use super::state::job::{JobFailure, JobId, JobKind, JobRecord};
use crate::base::operation::{Operation, OperationKind as Kind};
use crate::cluster::report::MemberReport;
use crate::cluster::view::ClusterView;

impl MemberReport {
    /// What the member knows about a job, including its own manual runs.
    pub fn job_record(&self, id: &JobId) -> JobRecord {
        let manual = self.health.backups.jobs.iter().filter_map(|job| {
            id.target(JobKind::from(job.what))?;
            let failure = job
                .failure
                .as_ref()
                .map(|why| JobFailure::on(&self.member, why));
            Some(JobRecord::of(job.ended_unix_ms?, failure))
        });
        manual
            .chain(self.health.backups.job_records.get(id).cloned())
            .collect()
    }
}

impl ClusterView<'_> {
    /// The open operations of the replicated state, followed by those of reachable members.
    pub fn operations(&self) -> Vec<Operation> {
        let mut open = self.state.operations();
        let reports = self.reports.iter();
        for (name, seen) in reports.filter(|(_, seen)| seen.age <= self.times.lease) {
            let running = |kind: Kind| {
                let id = format!("{}-{name}", kind.as_str());
                let text = format!("{} run on {name}", kind.as_str());
                Operation::new(kind, id, text, "running", "wait for it to end").on([name])
            };
            let health = &seen.report.health;
            for job in health
                .backups
                .jobs
                .iter()
                .filter(|job| job.ended_unix_ms.is_none())
            {
                open.push(running(job.what.into()).started(&job.by, job.began_unix_ms));
            }
            if let Some(progress) = &health.backups.backing_up {
                let is_own =
                    |it: &&mut Operation| it.kind == Kind::Backup && it.members.contains(name);
                for backup in open.iter_mut().filter(is_own) {
                    backup.next_step = format!("wait for it to end ({progress})");
                    backup.can_cancel = true;
                }
            }
            if health
                .scrubs
                .integrity
                .as_ref()
                .is_some_and(|it| it.is_scrubbing)
            {
                open.push(running(Kind::Scrub));
            }
        }
        open
    }
}
