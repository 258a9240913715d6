//! The archive, scheduled job and recovery objective lines of `status`.

use std::fmt::Write as _;

use cluster_proto::json::non_empty;
use cluster_proto::v1;

use super::Screen;
use crate::features::drills;
use crate::units::{format_duration, format_timestamp};

impl Screen {
    /// Shows how far WAL has been archived, and any archiving failure.
    pub(super) fn archive(&mut self, status: &v1::Status, now: u64) {
        let primary = status.members.iter().find(|member| member.is_primary());
        let Some(archive) = primary.and_then(|member| member.archive.as_ref()) else {
            return;
        };
        let age = |at: u64| format_duration(now.saturating_sub(at));
        let mut text = match archive.recoverable_unix_ms {
            Some(at) => format!(
                "all commits up to {} ({} ago) are archived",
                format_timestamp(at),
                age(at)
            ),
            None => archive.newest.as_ref().map_or_else(
                || "no WAL from this primary is known to be archived yet".to_owned(),
                |file| format!("the latest archived file is {file}"),
            ),
        };
        if let Some(error) = non_empty(&archive.failure) {
            let since = archive.failing_since_unix_ms.map(age);
            let _ = write!(
                text,
                "; FAILING for {}, {} files waiting: {error}",
                since.unwrap_or_default(),
                archive.waiting
            );
            text = self.paint.bad(&text);
        } else if archive.waiting > 1 {
            let _ = write!(text, "; {} files waiting", archive.waiting);
        }
        self.line("Archive", &text);
    }

    /// Shows the scheduled jobs and the recovery objectives.
    pub(super) fn backups(&mut self, status: &v1::Status, now: u64) {
        if let Some(audit) = &status.audit {
            let (is_good, text) = drills::status::describe_recovery_window(status, audit, now);
            // Show only problems here; `dr status` also shows a clean audit.
            if !is_good {
                self.line("Restorable", &self.paint.bad(&text));
            }
        }
        for (name, job) in drills::status::schedules(status) {
            let (is_good, text) = drills::status::describe_job(status, name, job, now);
            let text = if is_good { text } else { self.paint.bad(&text) };
            self.line(name, &text);
        }
        if status
            .objectives
            .iter()
            .any(|objective| objective.limit_ms.is_some())
        {
            let (is_met, text) = drills::status::summarize_objectives(&status.objectives, now);
            let text = if is_met { text } else { self.paint.bad(&text) };
            self.line("Objectives", &text);
        }
    }
}
