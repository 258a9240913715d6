//! `dr status`: shows the recovery objectives and whether they are met, as evaluated by the
//! responding member.

use std::fmt::Write as _;

use cluster_core::features::backups::state::job::JobKind;
use cluster_core::features::drills::state::DrillKind;
use cluster_host::clock::now_unix_ms;
use cluster_proto::json::non_empty;
use cluster_proto::v1;
use serde_json::json;

use super::records::{self, Records};
use crate::client::is_stopped;
use crate::context::Context;
use crate::exit::CliError;
use crate::features::status::jobs;
use crate::output::{Align, Paint, Report, table, text};
use crate::units::{format_bytes, format_duration, format_timestamp};

/// Five times the default `archive_timeout`.
const RECENT_ARCHIVING_MS: u64 = 300_000;

const COLUMNS: [(&str, Align); 6] = [
    ("Objective", Align::Left),
    ("At most", Align::Right),
    ("Measured", Align::Right),
    ("When", Align::Left),
    ("Verdict", Align::Left),
    ("What", Align::Left),
];

/// Fetches and renders the objectives, the latest drills and the test restore of a handoff.
///
/// # Errors
/// No member responds.
pub async fn status(context: &Context) -> Result<Report, CliError> {
    let records = records::fetch(&context.client, false).await?;
    let (now, paint) = (now_unix_ms(), context.paint);
    let mut report = report(&records.status, now, paint);
    add_rehearsals(&mut report, &records, now, paint);
    add_verdict(&mut report, &records.status, paint);
    report.human += &jobs::render(&records.status.jobs, true, now, paint);
    Ok(report)
}

/// A problem of a member, such as one that could not archive, also limits what can be restored.
fn add_verdict(report: &mut Report, status: &v1::Status, paint: Paint) {
    let Some(summary) = &status.summary else {
        return;
    };
    let _ = writeln!(
        report.human,
        "{:<13}{}",
        "Cluster",
        summary.verdict.to_uppercase()
    );
    for problem in &summary.problems {
        let _ = writeln!(
            report.human,
            "{:<13}{}",
            "Problem",
            paint.bad(&problem.summary)
        );
    }
    report.data["cluster_verdict"] = json!(summary.verdict);
}

fn add_rehearsals(report: &mut Report, records: &Records, now: u64, paint: Paint) {
    let age = |at: u64| format_duration(now.saturating_sub(at));
    let mut lines: Vec<(&str, String, bool)> = Vec::new();
    let mut steps = records.handoff.steps.iter();
    let protection = steps.find(|step| step.step == "protection");
    if let Some(step) = protection.filter(|step| matches!(&*step.state, "done" | "failed")) {
        let (state, ago) = (&step.state, age(step.at_unix_ms()));
        let text = format!("protection {state} {ago} ago: {}", step.detail());
        lines.push(("Handoff", text, state == "failed"));
        report.data["handoff_protection"] =
            json!({ "state": state, "at_unix_ms": step.at_unix_ms, "detail": step.detail });
    }
    let latest = latest_drills(&records.drills);
    if latest.is_empty() {
        lines.push(("Drills", "none has run".to_owned(), false));
    }
    for drill in &latest {
        lines.push((
            "Drill",
            describe_drill(drill, now),
            drill.outcome == "failed",
        ));
    }
    let drill_json = |drill: &&v1::Drill| {
        json!({
            "id": drill.id,
            "kind": drill.kind,
            "outcome": drill.outcome,
            "began_unix_ms": drill.began_unix_ms,
            "ended_unix_ms": drill.ended_unix_ms,
            "rto_ms": drill.rto_ms,
            "rpo_ms": drill.rpo_ms,
            "detail": drill.detail,
        })
    };
    report.data["drills"] = latest.iter().map(drill_json).collect();
    for (label, text, is_bad) in lines {
        let text = if is_bad { paint.bad(&text) } else { text };
        let _ = writeln!(report.human, "{label:<13}{text}");
    }
}

/// For each kind, the latest drill that passed or failed, and then a later one that did neither.
fn latest_drills(drills: &[v1::Drill]) -> Vec<&v1::Drill> {
    let mut latest = Vec::new();
    for kind in DrillKind::ALL {
        let newest = || drills.iter().rev().filter(|it| it.kind == kind.as_str());
        let has_result = |drill: &&v1::Drill| matches!(&*drill.outcome, "passed" | "failed");
        latest.extend(newest().find(has_result));
        latest.extend(newest().next().filter(|drill| !has_result(drill)));
    }
    latest
}

fn describe_drill(drill: &v1::Drill, now: u64) -> String {
    let at = drill.ended_unix_ms.unwrap_or(drill.began_unix_ms);
    let age = format_duration(now.saturating_sub(at));
    let time = |ms: Option<u64>| ms.map_or_else(|| "unknown".to_owned(), format_duration);
    let (kind, detail) = (&drill.kind, &drill.detail);
    let values = format!("RTO {}, RPO {}", time(drill.rto_ms), time(drill.rpo_ms));
    match drill.outcome.as_str() {
        "running" => format!("{kind}: running for {age}"),
        "passed" => format!("{kind}: passed {age} ago, {values}"),
        "failed" => format!("{kind}: FAILED {age} ago, {values}: {detail}"),
        outcome => format!("{kind}: {outcome} {age} ago: {detail}"),
    }
}

/// Renders the objectives and the scheduled jobs.
pub fn report(status: &v1::Status, now: u64, paint: Paint) -> Report {
    let cells: Vec<Vec<String>> = status.objectives.iter().map(cells).collect();
    let mut rows = vec![COLUMNS.iter().map(|(name, _)| (*name).to_owned()).collect()];
    rows.extend(cells.clone());
    let mut human = table("", &COLUMNS, &cells, paint);
    let (is_met, text) = summarize_objectives(&status.objectives, now);
    human.push_str(&if is_met {
        paint.good(&text)
    } else {
        paint.bad(&text)
    });
    human.push('\n');
    if let Some(audit) = &status.audit {
        let (is_good, text) = describe_recovery_window(status, audit, now);
        let line = if is_good { text } else { paint.bad(&text) };
        let _ = writeln!(human, "{:<13}{line}", "Restorable");
    } else if find_job(status, JobKind::Archive.as_str()).is_some() {
        let line = "unknown: no member that can read the repository has audited it";
        let _ = writeln!(human, "{:<13}{line}", "Restorable");
    }
    for (name, job) in schedules(status) {
        let (is_good, text) = describe_job(status, name, job, now);
        let line = if is_good { text } else { paint.bad(&text) };
        let _ = writeln!(human, "{name:<13}{line}");
    }
    let mut data = json!({
        "summary": text,
        "is_kept": is_met,
        "objectives": status.objectives,
        "audit": status.audit,
        "backups": status.backups,
        "verifications": status.verifications,
        "prunings": status.prunings,
        "jobs": status.jobs,
    });
    if let Some(lag) = status.site.as_ref().and_then(|site| site.lag.as_ref()) {
        let line = if lag.is_unknown() {
            paint.bad(&text::site_lag(lag))
        } else {
            text::site_lag(lag)
        };
        let _ = writeln!(human, "{:<13}{line}", "Site lag");
        data["site_lag"] = json!(lag);
    }
    Report { human, data, rows }
}

fn find_job<'a>(status: &'a v1::Status, kind: &str) -> Option<&'a v1::Job> {
    status
        .jobs
        .iter()
        .find(|job| job.kind.eq_ignore_ascii_case(kind))
}

/// The range is open-ended only with recent evidence that the primary archives its WAL.
fn describe_range(status: &v1::Status, start: &str, now: u64) -> String {
    let primary = status
        .members
        .iter()
        .find(|member| member.name == status.primary);
    let archive = primary.and_then(|member| member.archive.as_ref());
    let is_working = archive.is_some_and(|archive| archive.failure.is_empty())
        && find_job(status, JobKind::Archive.as_str()).is_none_or(|job| job.problem.is_none());
    let verification = find_job(status, JobKind::Verification.as_str());
    if verification.is_some_and(|job| job.state == "failing") {
        return format!("UNCERTAIN since {start}: verification is failing");
    }
    let mut audit = status.audit.iter();
    let is_audited = audit.all(|audit| audit.failure.is_empty() && audit.problems.is_empty());
    // Without a primary, this objective is measured only after a stop that archived everything.
    let mut objectives = status.objectives.iter();
    let is_complete = is_stopped(status)
        && status.standby_cluster.is_none()
        && objectives.any(|it| it.name == "rpo-archive" && it.measured_ms.is_some());
    match archive.and_then(|archive| archive.recoverable_unix_ms) {
        _ if is_complete && is_audited => format!("any point from {start} until the stop"),
        _ if is_complete => format!("UNCERTAIN since {start}"),
        Some(_) if is_working && !is_audited => format!("UNCERTAIN since {start}"),
        Some(end) if is_working && now.saturating_sub(end) < RECENT_ARCHIVING_MS => {
            format!("any point since {start}")
        }
        Some(end) => format!("from {start} only until {}", format_timestamp(end)),
        None => format!("from {start} to an unknown end: no current WAL is known to be archived"),
    }
}

/// Returns whether the WAL archive audit is clean, and a description of the recovery window.
pub fn describe_recovery_window(
    status: &v1::Status,
    audit: &v1::ArchiveAudit,
    now: u64,
) -> (bool, String) {
    let age = |at: u64| format_duration(now.saturating_sub(at));
    let mut parts = Vec::new();
    if let Some(audited_at) = audit.found_unix_ms {
        parts.push(
            match (non_empty(&audit.first_backup), audit.first_unix_ms) {
                (Some(backup), Some(at)) => describe_range(
                    status,
                    &format!("{} (backup {backup})", format_timestamp(at)),
                    now,
                ),
                _ if audit.backups == 0 => "nothing: no backup exists".to_owned(),
                _ if audit.missing == 0 => "nothing: no backup is usable".to_owned(),
                _ => "nothing after the WAL gap: take a new backup".to_owned(),
            },
        );
        if audit.missing > 0 {
            let named = audit.missing_names.len() as u64;
            let more = match audit.missing.saturating_sub(named) {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            parts.push(format!(
                "WAL GAP in the archive: {} missing: {}{more}",
                match audit.missing {
                    1 => "1 segment is".to_owned(),
                    many => format!("{many} segments are"),
                },
                audit.missing_names.join(", ")
            ));
        }
        parts.extend(
            audit
                .problems
                .iter()
                .map(|problem| format!("ERROR: {problem}")),
        );
        parts.extend(
            audit
                .warnings
                .iter()
                .map(|warning| format!("WARNING: {warning}")),
        );
        parts.push(format!(
            "{} segments checked {} ago by {}",
            audit.segments,
            age(audited_at),
            audit.member
        ));
    }
    if let Some(error) = non_empty(&audit.failure) {
        let ago = age(audit.looked_unix_ms);
        parts.push(format!(
            "audit by {} FAILED {ago} ago: {error}",
            audit.member
        ));
    }
    let is_good = audit.failure.is_empty() && audit.missing == 0 && audit.problems.is_empty();
    (is_good, parts.join("; "))
}

/// Returns the scheduled jobs (backup, verification, pruning) with their labels.
pub fn schedules(status: &v1::Status) -> Vec<(&'static str, &v1::ScheduledBackups)> {
    [
        ("Backup", &status.backups),
        ("Verification", &status.verifications),
        ("Pruning", &status.prunings),
    ]
    .into_iter()
    .filter_map(|(name, job)| Some((name, job.as_ref()?)))
    .collect()
}

/// Returns whether no objective is breached, and a one-line summary of all objectives.
pub fn summarize_objectives(objectives: &[v1::Objective], now: u64) -> (bool, String) {
    let named = |verdict: &str| -> Vec<&v1::Objective> {
        let all = objectives.iter();
        all.filter(|objective| objective.verdict == verdict)
            .collect()
    };
    let (met, breached, unknown) = (named("ok"), named("breached"), named("not measured"));
    let names = |all: &[&v1::Objective]| -> String {
        let names: Vec<&str> = all
            .iter()
            .map(|objective| objective.name.as_str())
            .collect();
        names.join(", ")
    };
    if met.is_empty() && breached.is_empty() && unknown.is_empty() {
        let text = "No recovery objectives are set; set them with `clusterctl settings set rto=10min \
         rpo=2min`";
        return (true, text.to_owned());
    }
    let mut parts = Vec::new();
    if !met.is_empty() {
        parts.push(format!("met: {}", names(&met)));
    }
    for objective in &breached {
        parts.push(match objective.since_unix_ms {
            Some(at) => format!(
                "BREACHED: {} since {} ({})",
                objective.name,
                format_timestamp(at),
                format_duration(now.saturating_sub(at))
            ),
            None => format!("BREACHED: {}, never met: {}", objective.name, objective.of),
        });
    }
    for objective in &unknown {
        parts.push(format!(
            "not measured: {}, {}",
            objective.name, objective.of
        ));
    }
    (breached.is_empty(), parts.join("; "))
}

fn cells(objective: &v1::Objective) -> Vec<String> {
    let time = |ms: Option<u64>| ms.map(format_duration).unwrap_or_default();
    vec![
        objective.name.clone(),
        time(objective.limit_ms),
        time(objective.measured_ms),
        objective
            .at_unix_ms
            .map(format_timestamp)
            .unwrap_or_default(),
        objective.verdict.clone(),
        objective.of.clone(),
    ]
}

/// Describes a scheduled job: its last success, its schedule and its latest run. The flag is false
/// if the latest run failed.
pub fn describe_job(
    status: &v1::Status,
    name: &str,
    job: &v1::ScheduledBackups,
    now: u64,
) -> (bool, String) {
    let age = |at: u64| format_duration(now.saturating_sub(at));
    // `job` has only the scheduled runs, and a manual one may have followed them.
    let overall = find_job(status, name);
    let runs = job.newest.iter().chain(&job.newest_stored);
    let scheduled = runs.filter_map(|run| run.ended_unix_ms).max();
    let manual = overall
        .and_then(|job| job.last_success_unix_ms)
        .filter(|at| Some(*at) > scheduled);
    let failure = job.newest.as_ref().and_then(|run| non_empty(&run.failure));
    let failure = failure.filter(|_| manual.is_none());
    let problem = overall
        .and_then(|job| job.problem.as_ref())
        .filter(|_| failure.is_none());
    let mut text = match (problem, manual, &job.newest_stored) {
        (Some(problem), _, _) => format!("{}: {}", problem.summary, problem.cause),
        (None, Some(at), _) => format!("last succeeded {} ago", age(at)),
        (None, None, Some(run)) => format!(
            "{} {} ago by {}{}",
            describe_result(run),
            age(run.ended_unix_ms.unwrap_or(now)),
            run.member,
            size(run)
        ),
        _ if name == "Backup" => "no scheduled backup has completed yet".to_owned(),
        _ => "no scheduled run has succeeded yet".to_owned(),
    };
    let _ = write!(text, "; schedule {}", job.schedule);
    if let Some(at) = job.next_unix_ms {
        let _ = write!(text, ", next {}", format_timestamp(at));
    }
    let Some(run) = &job.newest else {
        return (problem.is_none(), text);
    };
    if run.ended_unix_ms.is_none() {
        let activity = match name {
            "Backup" => "has been taking a backup",
            _ => "has been running it",
        };
        let _ = write!(
            text,
            "; {} {activity} for {}",
            run.member,
            age(run.began_unix_ms)
        );
        return (problem.is_none(), text);
    }
    let Some(error) = failure else {
        return (problem.is_none(), text);
    };
    let ended = age(run.ended_unix_ms.unwrap_or(now));
    let _ = write!(
        text,
        "; attempt {} on {} FAILED {ended} ago: {error}",
        run.attempt, run.member
    );
    (false, text)
}

/// Describes the result of a successful run.
fn describe_result(run: &v1::BackupRun) -> String {
    match (&run.verification, non_empty(&run.pruned)) {
        (Some(verification), _) => {
            let backup = &verification.backup;
            let rto = verification.rto_ms.map(format_duration);
            let rto = rto.map(|duration| format!(", first query after {duration}"));
            format!(
                "{} {backup}, level {}, {}{},",
                verification.verdict,
                verification.level,
                format_bytes(verification.bytes),
                rto.unwrap_or_default()
            )
        }
        (None, Some(summary)) => format!("{},", summary.trim_end_matches('.')),
        (None, None) => format!("{} completed", run.id),
    }
}

fn size(run: &v1::BackupRun) -> String {
    run.stored_bytes()
        .map_or_else(String::new, |bytes| format!(", {bytes} bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(records: &Records) -> Report {
        let mut report = Report::single("summary", "");
        add_rehearsals(&mut report, records, 60_000, Paint::plain());
        report
    }

    #[test]
    fn a_skipped_drill_does_not_hide_a_failed_one() {
        let drill = |kind: &str, outcome: &str| v1::Drill {
            kind: kind.to_owned(),
            outcome: outcome.to_owned(),
            detail: "why".to_owned(),
            rto_ms: Some(2500),
            ..v1::Drill::default()
        };
        let records = Records {
            drills: vec![
                drill("restore", "failed"),
                drill("failover", "failed"),
                drill("restore", "passed"),
                drill("failover", "skipped"),
            ],
            ..Records::default()
        };
        let expected = [
            "Drill        failover: FAILED 1 min ago, RTO 2.5 s, RPO unknown: why",
            "Drill        failover: skipped 1 min ago: why",
            "Drill        restore: passed 1 min ago, RTO 2.5 s, RPO unknown",
        ];
        assert_eq!(shown(&records).human.trim(), expected.join("\n"));
    }
}
