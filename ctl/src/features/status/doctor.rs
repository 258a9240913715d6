//! `doctor`: the failover readiness checks that do not pass, with their remedies, and advice on weak
//! security settings.

use std::fmt::Write as _;
use std::time::Duration;

use cluster_core::base::finding::Code;
use cluster_host::clock::now_unix_ms;
use cluster_proto::json::{extend, non_empty};
use cluster_proto::v1;

use super::jobs;
use crate::client::Client;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::options::Format;
use crate::output::{Paint, Report, WIDTH, text, wrap};

/// Advice must not hold up `doctor` for long while a member is down.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints the checks.
///
/// # Errors
/// No member responds, or a check that is not advisory does not pass.
pub async fn run(context: &Context, verbose: bool) -> Result<(), CliError> {
    let mut status = context.status().await?;
    if status.checks.is_empty() {
        status.checks.push(v1::Check {
            name: "daemon".to_owned(),
            member: status.answered_by.clone(),
            result: v1::CheckResult::Unknown.into(),
            message: "this release of clusterd does not run checks".to_owned(),
            remedy: "upgrade it, or name an upgraded member with --endpoints".to_owned(),
        });
    }
    add_other_problems(&mut status);
    let mut report = render(&status, verbose, context.paint);
    // A TSV row could not be told from a check.
    if context.global.output != Format::Tsv {
        let advice = collect_advice(&context.client, &status).await;
        add_advice(&mut report, &advice, context.paint);
    }
    context.write(&report)?;
    let all = &status.checks;
    match all.iter().filter(|check| !is_ready(check)).count() {
        0 => Ok(()),
        count => Err(CliError::new(
            ExitKind::NotReady,
            format!("{count} of {} checks did not pass", all.len()),
        )),
    }
}

/// Lists each finding of the verdict that no check reports, such as a failed backup, as a check.
fn add_other_problems(status: &mut v1::Status) {
    let is_listed = |problem: &v1::Problem| {
        let mut checks = status
            .checks
            .iter()
            .filter(|check| check.result() != v1::CheckResult::Passed);
        checks.any(|check| check.name == problem.code && check.member == problem.member)
    };
    let summary = status.summary.clone().unwrap_or_default();
    let problems = summary
        .problems
        .iter()
        .map(|it| (it, v1::CheckResult::Failed));
    let warnings = summary
        .warnings
        .iter()
        .filter(|it| Code::of(&it.code).is_advisory());
    let others: Vec<v1::Check> = problems
        .chain(warnings.map(|it| (it, v1::CheckResult::Warning)))
        .filter(|(problem, _)| !is_listed(problem))
        .map(|(problem, result)| v1::Check {
            name: problem.code.clone(),
            member: problem.member.clone(),
            result: result.into(),
            message: format!("{}: {}", problem.summary, problem.cause),
            remedy: problem.remedy.clone(),
        })
        .collect();
    status.checks.extend(others);
}

/// The security advice of the members. Each judges its own configuration file.
#[derive(Default)]
struct Advice {
    /// Each finding, with the members that report it.
    findings: Vec<(v1::Advisory, Vec<String>)>,
    /// The members that did not answer, or whose release gives no advice.
    unchecked: Vec<String>,
}

impl Advice {
    fn add(&mut self, member: &str, status: Option<&v1::Status>) {
        let Some(advice) = status.and_then(|status| status.security_advice.as_ref()) else {
            self.unchecked.push(member.to_owned());
            return;
        };
        for advisory in &advice.advisories {
            match self
                .findings
                .iter_mut()
                .find(|(known, _)| known == advisory)
            {
                Some((_, members)) => members.push(member.to_owned()),
                None => self
                    .findings
                    .push((advisory.clone(), vec![member.to_owned()])),
            }
        }
    }
}

async fn collect_advice(client: &Client, status: &v1::Status) -> Advice {
    let mut advice = Advice::default();
    advice.add(&status.answered_by, Some(status));
    let others = status.members.iter();
    let mut requests = Vec::new();
    for member in others.filter(|member| member.name != status.answered_by) {
        let client = client.clone();
        let address = member.addresses().peer.clone();
        let request = tokio::spawn(async move {
            let reply = tokio::time::timeout(ADVICE_TIMEOUT, client.status_of(&address)).await;
            reply.ok().and_then(Result::ok)
        });
        requests.push((&member.name, request));
    }
    for (name, request) in requests {
        advice.add(name, request.await.ok().flatten().as_ref());
    }
    advice
}

fn add_advice(report: &mut Report, advice: &Advice, paint: Paint) {
    let human = &mut report.human;
    if !advice.findings.is_empty() || !advice.unchecked.is_empty() {
        let title = paint.heading("Security advice (does not affect readiness)");
        let _ = writeln!(human, "\n{title}");
    }
    let mut advisories = Vec::new();
    for (advisory, members) in &advice.findings {
        let (name, on) = (paint.warn(&advisory.name), members.join(", "));
        *human += &item("  ", &format!("{name} ({on}): {}", advisory.message));
        *human += &item("    Fix: ", &advisory.remedy);
        advisories.push(extend(advisory, serde_json::json!({ "members": members })));
    }
    if !advice.unchecked.is_empty() {
        let _ = writeln!(human, "  Not checked: {}", advice.unchecked.join(", "));
    }
    report.data["security"] = serde_json::json!({
        "advisories": advisories,
        "unchecked": advice.unchecked,
    });
}

fn is_ready(check: &v1::Check) -> bool {
    check.result() == v1::CheckResult::Passed || Code::of(&check.name).is_advisory()
}

/// Wraps `text` beside its label. A command in backquotes stays on one line, so that it can be pasted.
fn item(label: &str, text: &str) -> String {
    const JOINED: &str = "\u{a0}";
    let indent = console::measure_text_width(label);
    let parts = text.split('`').enumerate();
    let parts: Vec<String> = parts
        .map(|(at, part)| part.replace(' ', [" ", JOINED][at % 2]))
        .collect();
    let text = wrap(&parts.join("`"), WIDTH.saturating_sub(indent)).replace(JOINED, " ");
    format!(
        "{label}{}\n",
        text.replace('\n', &format!("\n{:indent$}", ""))
    )
}

fn describe(check: &v1::Check, paint: Paint) -> String {
    let result = format!("{:<8}", check.result().name());
    let result = match check.result() {
        v1::CheckResult::Passed => paint.good(&result),
        v1::CheckResult::Failed => paint.bad(&result),
        v1::CheckResult::Warning | v1::CheckResult::Unknown => paint.warn(&result),
    };
    let summary = format!(
        "{:<12} {}",
        text::check_subject(check),
        text::check_summary(check)
    );
    let mut lines = item(&format!("  {result} "), &summary);
    if let Some(remedy) = non_empty(&check.remedy) {
        lines += &item(&" ".repeat(11), &format!("Next step: {remedy}"));
    }
    lines
}

/// Renders the checks in every output format.
pub fn render(status: &v1::Status, verbose: bool, paint: Paint) -> Report {
    let title = format!("Failover readiness, as reported by {}", status.answered_by);
    let mut human = format!("{}\n", paint.heading(&title));
    let columns = ["member", "name", "result", "message", "remedy"];
    let mut rows = vec![columns.map(str::to_owned).to_vec()];
    for check in &status.checks {
        if verbose || check.result() != v1::CheckResult::Passed {
            human += &describe(check, paint);
        }
        rows.push(vec![
            check.member.clone(),
            check.name.clone(),
            check.result().name().to_owned(),
            check.message.clone(),
            check.remedy.clone(),
        ]);
    }
    if verbose {
        human += &jobs::render(&status.jobs, false, now_unix_ms(), paint);
    } else {
        let passed = status
            .checks
            .iter()
            .filter(|it| it.result() == v1::CheckResult::Passed)
            .count();
        let _ = writeln!(
            human,
            "  {passed} of {} checks passed; --verbose lists them",
            status.checks.len()
        );
    }
    let data = serde_json::json!({
        "answered_by": status.answered_by,
        "is_stale": status.is_stale(),
        "is_ready": status.checks.iter().all(is_ready),
        "checks": status.checks,
        "jobs": status.jobs,
    });
    Report { human, data, rows }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_advisory_warning_leaves_the_cluster_ready() {
        let warning = |name: &str| v1::Check {
            name: name.to_owned(),
            result: v1::CheckResult::Warning.into(),
            ..v1::Check::default()
        };
        assert!(is_ready(&warning("hba-order")));
        assert!(!is_ready(&warning("quorum")));
    }

    #[test]
    fn every_problem_of_the_verdict_is_listed_once() {
        let problem = |code: &str| v1::Problem {
            code: code.to_owned(),
            ..v1::Problem::default()
        };
        let mut status = v1::Status {
            checks: vec![v1::Check {
                name: "quorum".to_owned(),
                ..v1::Check::default()
            }],
            summary: Some(v1::Summary {
                problems: vec![problem("quorum"), problem("wal-gap")],
                ..v1::Summary::default()
            }),
            ..v1::Status::default()
        };
        add_other_problems(&mut status);
        assert_eq!(status.checks.len(), 2);
        assert!(!status.checks.iter().any(is_ready));
    }

    #[test]
    fn advice_is_grouped_and_leaves_the_cluster_ready() {
        let advisories = vec![v1::Advisory {
            name: "no-tls".to_owned(),
            ..v1::Advisory::default()
        }];
        let status = v1::Status {
            security_advice: Some(v1::SecurityAdvice { advisories }),
            ..v1::Status::default()
        };
        let mut advice = Advice::default();
        for (member, status) in [("a", Some(&status)), ("b", Some(&status)), ("c", None)] {
            advice.add(member, status);
        }
        let mut report = render(&status, false, Paint::plain());
        add_advice(&mut report, &advice, Paint::plain());
        assert!(report.human.contains("no-tls (a, b)"), "{}", report.human);
        assert!(report.human.contains("Not checked: c"), "{}", report.human);
        assert_eq!(report.data["is_ready"], true);
    }
}
