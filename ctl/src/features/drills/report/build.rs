//! Builds the report from a member's records. It does no I/O and reads no clock.

use cluster_core::features::drills::state::{DRILLS_KEPT, DrillKind};
use cluster_core::features::history::entry::HISTORY_KEPT;
use cluster_core::features::sites::state::TestRestore;
use cluster_core::legacy::stored_text;
use cluster_core::{Detail, Estimate, EventKind};
use cluster_proto::v1;

use super::changes;
use super::model::{Entry, FAILED, Objectives, Occurrence, PASSED, RecoveryReport};
use crate::features::drills::records::Records;
use crate::units::format_timestamp;

/// The requested period, in Unix milliseconds. Both ends are included.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Period {
    pub since: Option<u64>,
    pub until: Option<u64>,
}

pub(super) fn build(records: &Records, period: Period, now_unix_ms: u64) -> RecoveryReport {
    let status = &records.status;
    let limit = |name: &str| {
        let mut all = status.objectives.iter();
        all.find(|objective| objective.name == name)?.limit_ms
    };
    let objectives = Objectives {
        rto_ms: limit("rto-failover"),
        rpo_ms: limit("rpo-archive"),
    };
    let requested = period.since.unwrap_or(0)..=period.until.unwrap_or(u64::MAX);
    let select = |mut entries: Vec<Entry>| {
        entries.retain(|entry| requested.contains(&entry.what.at_unix_ms));
        entries.sort_by_key(|entry| entry.what.at_unix_ms);
        entries
    };
    let changes = changes::find(records, objectives, now_unix_ms);
    let mut report = RecoveryReport {
        cluster: status.cluster.clone(),
        cluster_id: status.cluster_id.clone(),
        generated_unix_ms: now_unix_ms,
        answered_by: status.answered_by.clone(),
        is_stale: status.is_stale(),
        since_unix_ms: 0,
        until_unix_ms: 0,
        is_complete: false,
        caveats: Vec::new(),
        objectives,
        current: status.objectives.clone(),
        failovers: select(changes.failovers),
        site_operations: select(changes.site_operations),
        drills: select(records.drills.iter().map(drill).collect()),
        restore_tests: select(restore_tests(records, objectives)),
    };
    (report.since_unix_ms, report.until_unix_ms) = covered(&report, records, period);
    report.caveats = caveats(records, period.since.unwrap_or(0));
    report.is_complete = report.caveats.is_empty();
    report
}

/// An open end of the period extends to the oldest or the newest record, whose clock may be ahead.
fn covered(report: &RecoveryReport, records: &Records, period: Period) -> (u64, u64) {
    let sections = report.sections().into_iter();
    let entries = sections.flat_map(|(_, entries)| entries);
    let times: Vec<u64> = entries.map(|entry| entry.what.at_unix_ms).collect();
    let latest = times
        .iter()
        .copied()
        .fold(report.generated_unix_ms, u64::max);
    let until = period.until.map_or(latest, |until| until.min(latest));
    let first_event = records.events.first().map(|event| event.at_unix_ms);
    let earliest = times.into_iter().chain(first_event).fold(until, u64::min);
    (period.since.unwrap_or(earliest).min(until), until)
}

fn caveats(records: &Records, since_unix_ms: u64) -> Vec<String> {
    let (status, mut caveats) = (&records.status, Vec::new());
    let member = &status.answered_by;
    if status.is_stale() {
        caveats.push(format!(
            "The view is stale: {member} reached only {} of {} voters, so recent records may be \
             missing.",
            status.voters_up, status.voters_total
        ));
    }
    if let Some(first) = records.events.first()
        && since_unix_ms <= first.at_unix_ms
    {
        let time = format_timestamp(first.at_unix_ms);
        if records.events.len() >= HISTORY_KEPT {
            caveats.push(format!(
                "Older records have been dropped: the cluster retains {HISTORY_KEPT} events, so \
                 failovers, site operations and restore tests before {time} may be missing."
            ));
        } else if since_unix_ms > 0 {
            caveats.push(format!("The history of this cluster begins at {time}."));
        }
    }
    let drills = &records.drills;
    for kind in DrillKind::ALL.map(DrillKind::as_str) {
        for (outcomes, name) in [([PASSED, FAILED], "completed"), (["skipped"; 2], "skipped")] {
            let is_same = |drill: &&v1::Drill| {
                drill.kind == kind && outcomes.iter().any(|outcome| drill.outcome == *outcome)
            };
            let same: Vec<&v1::Drill> = drills.iter().filter(is_same).collect();
            if same.len() >= DRILLS_KEPT && since_unix_ms <= same[0].began_unix_ms {
                caveats.push(format!(
                    "Older records have been dropped: the cluster retains {DRILLS_KEPT} {name} \
                     {kind} drills, so those before {} may be missing.",
                    format_timestamp(same[0].began_unix_ms)
                ));
            }
        }
    }
    caveats
}

/// A drill is compared with the objectives that were set when it began.
fn drill(drill: &v1::Drill) -> Entry {
    let parts = [
        drill.fault.clone(),
        drill.member.as_ref().map(|member| format!("on {member}")),
        Some(drill.detail.clone()),
        (!drill.reason.is_empty()).then(|| format!("reason: {}", drill.reason)),
    ];
    let parts = parts.into_iter().flatten();
    let parts: Vec<String> = parts.filter(|part| !part.is_empty()).collect();
    let what = Occurrence {
        kind: format!("{}-drill", drill.kind),
        at_unix_ms: drill.began_unix_ms,
        outcome: drill.outcome.clone(),
        by: drill.by.clone(),
        detail: parts.join("; "),
    };
    let objectives = Objectives {
        rto_ms: drill.rto_objective_ms,
        rpo_ms: drill.rpo_objective_ms,
    };
    let (rto, rpo) = (
        Estimate::measured(drill.rto_ms),
        Estimate::measured(drill.rpo_ms),
    );
    let mut entry = what.judge(rto, rpo, objectives);
    // Like a skipped drill, a cancelled one says nothing about recovery.
    if drill.is_cancelled || stored_text::is_cancellation(&drill.detail) {
        entry.verdict = entry.rto.verdict.max(entry.rpo.verdict);
    }
    entry
}

/// The verifications that started a server or failed. The history outlives the records of the
/// runs, but lacks their RPO.
fn restore_tests(records: &Records, objectives: Objectives) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    let jobs = records.status.verifications.iter();
    let runs = jobs.flat_map(|job| job.runs.iter().chain(&job.newest).chain(&job.newest_stored));
    let from_runs = runs.filter_map(|run| from_run(run, objectives));
    let events = records.events.iter();
    for entry in from_runs.chain(events.filter_map(|event| from_event(event, objectives))) {
        let is_test = entry.rto.value != Estimate::Unknown
            || entry.what.outcome == FAILED
            || entry.what.by == "handoff";
        let at = entry.what.at_unix_ms;
        if is_test && entries.iter().all(|known| known.what.at_unix_ms != at) {
            entries.push(entry);
        }
    }
    entries
}

fn restore_test(at_unix_ms: u64, has_passed: bool, by: &str, detail: String) -> Occurrence {
    let outcome = if has_passed { PASSED } else { FAILED };
    Occurrence {
        kind: "restore-test".to_owned(),
        at_unix_ms,
        outcome: outcome.to_owned(),
        by: by.to_owned(),
        detail,
    }
}

fn from_run(run: &v1::BackupRun, objectives: Objectives) -> Option<Entry> {
    let result = run.verification.clone().unwrap_or_default();
    let (member, has_passed) = (&run.member, run.failure.is_empty());
    let detail = if has_passed {
        let (backup, level) = (&result.backup, &result.level);
        format!("backup {backup} at level {level} on {member}")
    } else {
        format!("on {member}: {}", run.failure)
    };
    let rpo = match result.rpo_ms {
        Some(ms) if result.level == "replay" => Estimate::Measured(ms),
        // The archive may have later commits than the test replayed.
        Some(ms) => Estimate::AtMost(ms),
        None => Estimate::Unknown,
    };
    let what = restore_test(run.ended_unix_ms?, has_passed, "schedule", detail);
    Some(what.judge(Estimate::measured(result.rto_ms), rpo, objectives))
}

fn from_event(event: &v1::Event, objectives: Objectives) -> Option<Entry> {
    let entry = changes::history_entry(event);
    let (has_passed, by, rto_ms) = match (&entry.what, entry.detail()) {
        (_, Detail::RestoreTime(ms)) => (true, "schedule", Some(ms)),
        (EventKind::VerifyFailed, _) => (false, "schedule", None),
        (_, Detail::Step(_, TestRestore::Passed { rto_ms })) => (true, "handoff", rto_ms),
        (_, Detail::Step(_, TestRestore::Failed)) => (false, "handoff", None),
        _ => return None,
    };
    let what = restore_test(event.at_unix_ms, has_passed, by, entry.reason);
    Some(what.judge(Estimate::measured(rto_ms), Estimate::Unknown, objectives))
}
