//! `doctor`: every failover readiness check, with a remedy for each problem.

use std::fmt::Write as _;

use cluster_core::model::cluster::check::is_advisory;
use cluster_proto::v1;

use crate::commands::Context;
use crate::exit::{CliError, ExitKind};
use crate::output::view::{CheckView, StatusView};
use crate::output::{Paint, Report};

/// Prints the checks.
///
/// # Errors
/// No member responds, or a check that is not advisory does not pass.
pub async fn run(context: &Context) -> Result<(), CliError> {
    let mut status = context.status().await?;
    if status.checks.is_empty() {
        status.checks.push(CheckView::from(&v1::Check {
            name: "daemon".to_owned(),
            member: status.answered_by.clone(),
            result: v1::CheckResult::Unknown.into(),
            message: "this release of clusterd does not run checks".to_owned(),
            remedy: "upgrade it, or name an upgraded member with --endpoints".to_owned(),
        }));
    }
    context.write(&render(&status, context.paint))?;
    let all = &status.checks;
    match all.iter().filter(|check| !is_ready(check)).count() {
        0 => Ok(()),
        count => Err(CliError::new(
            ExitKind::NotReady,
            format!("{count} of {} checks did not pass", all.len()),
        )),
    }
}

fn is_ready(check: &CheckView) -> bool {
    check.has_passed() || is_advisory(&check.name)
}

/// Renders the checks in every output format.
pub fn render(status: &StatusView, paint: Paint) -> Report {
    let title = format!("Failover readiness, as reported by {}", status.answered_by);
    let mut human = format!("{}\n", paint.heading(&title));
    let columns = ["member", "name", "result", "message", "remedy"];
    let mut rows = vec![columns.map(str::to_owned).to_vec()];
    for check in &status.checks {
        let result = format!("{:<8}", check.result);
        let result = if check.has_passed() {
            paint.good(&result)
        } else if check.has_failed() {
            paint.bad(&result)
        } else {
            paint.warn(&result)
        };
        let _ = writeln!(
            human,
            "  {result} {:<12} {}",
            check.subject(),
            check.summary()
        );
        if let Some(remedy) = &check.remedy {
            let _ = writeln!(human, "{:24}Next step: {remedy}", "");
        }
        rows.push(vec![
            check.member.clone().unwrap_or_default(),
            check.name.clone(),
            check.result.to_owned(),
            check.message.clone().unwrap_or_default(),
            check.remedy.clone().unwrap_or_default(),
        ]);
    }
    let data = serde_json::json!({
        "answered_by": status.answered_by,
        "is_stale": status.is_stale,
        "is_ready": status.checks.iter().all(is_ready),
        "checks": status.checks,
    });
    Report { human, data, rows }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_advisory_warning_leaves_the_cluster_ready() {
        let warning = |name: &str| {
            CheckView::from(&v1::Check {
                name: name.to_owned(),
                result: v1::CheckResult::Warning.into(),
                ..v1::Check::default()
            })
        };
        assert!(is_ready(&warning("hba-order")));
        assert!(!is_ready(&warning("quorum")));
    }
}
