//! The verdict, the problems and the short form of `status`.

use std::fmt::Write as _;

use cluster_core::base::finding::Code;
use cluster_proto::v1;

use super::Screen;

/// Adds the name under which the manual lists a check, unless the member is simply down.
fn title(status: &v1::Status, found: &v1::Problem) -> String {
    let is_check = !found.member.is_empty() && status.checks.iter().any(|it| it.name == found.code);
    match Code::of(&found.code) {
        Code::Daemon | Code::Postgres => found.summary.clone(),
        _ if is_check && !found.summary.contains(&found.code) => {
            format!("{} [{}]", found.summary, found.code)
        }
        _ => found.summary.clone(),
    }
}

impl Screen {
    /// Shows the verdict, each problem with its cause and remedy, and the warnings.
    pub(super) fn summary(&mut self, status: &v1::Status, summary: &v1::Summary) {
        let verdict = summary.verdict.to_uppercase();
        let verdict = match summary.verdict.as_str() {
            "healthy" => self.paint.good(&verdict),
            "degraded" => self.paint.warn(&verdict),
            _ => self.paint.bad(&verdict),
        };
        let subject = match status.cluster.as_str() {
            "" => "The cluster".to_owned(),
            name => format!("Cluster {name}"),
        };
        let _ = writeln!(self.text, "{subject} is {verdict}: {}", summary.headline);
        for problem in &summary.problems {
            let _ = writeln!(self.text, "\n{}", self.paint.bad(&title(status, problem)));
            self.item(&format!("Cause:  {}", problem.cause));
            self.item(&format!("Remedy: {}", problem.remedy));
        }
        if !summary.expected.is_empty() {
            self.heading("Routine work is in progress");
        }
        // One entry for each member is enough, since none of them needs an operator.
        for effects in summary
            .expected
            .chunk_by(|one, other| one.member == other.member)
        {
            self.item(&format!("{} (expected)", effects[0].summary));
        }
        if !summary.warnings.is_empty() {
            self.heading("Warnings");
        }
        for warning in &summary.warnings {
            let title = self.paint.warn(&title(status, warning));
            self.item(&format!(
                "{title} ({}). Remedy: {}",
                warning.cause, warning.remedy
            ));
        }
    }

    /// Shows the members and the few facts that matter from day to day.
    pub(super) fn essentials(&mut self, status: &v1::Status, since: Option<u64>, now: u64) {
        self.heading(&format!("Members, as reported by {}", status.answered_by));
        for member in &status.members {
            let line = self.member(member);
            self.item(&line);
        }
        self.text.push('\n');
        let primary = self.primary(status, since, now);
        self.line("Primary", &primary);
        self.last_change(status);
        if status.primary().is_some() && !status.is_stale() {
            self.durability_mode(status);
        }
        self.archive(status, now);
        self.planned_work(status);
        self.joiners(status);
        self.operations(status);
    }
}
