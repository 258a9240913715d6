//! The list of jobs in `status`, `doctor` and `dr status`.

use std::fmt::Write as _;

use cluster_proto::v1;

use crate::output::Paint;
use crate::units::format_duration;

/// One line for each job with its last success, followed by any problem if `with_problems` is set.
pub fn render(jobs: &[v1::Job], with_problems: bool, now: u64, paint: Paint) -> String {
    if jobs.is_empty() {
        return String::new();
    }
    let mut text = format!("\n{}\n", paint.heading("Jobs"));
    for job in jobs {
        let state = format!("{:<8}", job.state);
        let state = if job.problem.is_some() {
            paint.bad(&state)
        } else {
            state
        };
        let last = match job.last_success_unix_ms {
            Some(at) => format!("{} ago", format_duration(now.saturating_sub(at))),
            None => "never".to_owned(),
        };
        let name = format!("{} {}", job.kind, job.target);
        let _ = writeln!(text, "  {state} {name:<20} last success: {last}");
        if let Some(problem) = job.problem.as_ref().filter(|_| with_problems) {
            let _ = writeln!(text, "{:11}{}: {}", "", problem.summary, problem.cause);
            let _ = writeln!(text, "{:11}Next step: {}", "", problem.remedy);
        }
    }
    text
}
