//! Metrics of the latest drill of each kind.

use cluster_core::features::drills::state::{Drill, DrillKind, DrillOutcome, Drills};

use crate::api::scrape::{Scrape, seconds};

pub(crate) fn drills(scrape: &mut Scrape, drills: &Drills) {
    // One series per kind, from the latest drill with one of these outcomes.
    let rows = |outcomes: &[DrillOutcome], value: fn(&Drill) -> Option<f64>| {
        let row = |kind: DrillKind| {
            let mut newest = drills.ended.iter().rev();
            let drill = newest.find(|drill| {
                let has_outcome = drill.outcome().is_some_and(|it| outcomes.contains(&it));
                drill.request.kind == kind && has_outcome
            })?;
            Some((vec![kind.as_str()], value(drill)?))
        };
        let all = DrillKind::ALL.into_iter();
        all.filter_map(row).collect::<Vec<_>>()
    };
    let (passed, failed) = (DrillOutcome::Passed, DrillOutcome::Failed);
    scrape.gauges(
        "clusterd_drill_failed",
        "1 if the latest drill that was not skipped failed.",
        &["kind"],
        &rows(&[passed, failed], |drill| {
            Some(has_outcome(drill, DrillOutcome::Failed))
        }),
    );
    scrape.gauges(
        "clusterd_drill_skipped",
        "1 if the latest drill was skipped.",
        &["kind"],
        &rows(&[passed, failed, DrillOutcome::Skipped], |drill| {
            Some(has_outcome(drill, DrillOutcome::Skipped))
        }),
    );
    scrape.gauges(
        "clusterd_drill_last_success_time",
        "End of the latest drill that passed, Unix seconds.",
        &["kind"],
        &rows(&[passed], |drill| drill.ended_unix_ms.map(seconds)),
    );
    scrape.gauges(
        "clusterd_drill_rto_seconds",
        "Recovery time in the latest drill that was not skipped. Absent if unknown.",
        &["kind"],
        &rows(&[passed, failed], |drill| {
            drill.result.as_ref()?.rto_ms.map(seconds)
        }),
    );
    scrape.gauges(
        "clusterd_drill_rpo_seconds",
        "Data loss in the latest drill that was not skipped. Absent if unknown.",
        &["kind"],
        &rows(&[passed, failed], |drill| {
            drill.result.as_ref()?.rpo_ms.map(seconds)
        }),
    );
}

fn has_outcome(drill: &Drill, outcome: DrillOutcome) -> f64 {
    f64::from(u8::from(drill.outcome() == Some(outcome)))
}
