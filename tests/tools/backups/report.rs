//! Formats the backup section of `docs/internals/benchmarks.md`.

use std::fmt::Write as _;

use anyhow::Result;
use cluster_tests::measure::benchmarks;

use super::fixture::Fixture;
use super::tool::{LEVEL, Tool};
use super::{Arguments, Campaign, Run};

const HEADING: &str = "## Backup and restore\n";

/// Renders the section.
pub fn text(
    arguments: &Arguments,
    fixture: &Fixture,
    campaigns: &[Campaign],
    archives: &[(Tool, Vec<f64>)],
) -> Result<String> {
    let mut text = String::new();
    let _ = writeln!(text, "{HEADING}");
    let _ = writeln!(
        text,
        "Full backup of a running primary with {} MB, and restore until the first query \
         result, in seconds: median (minimum to maximum) of {} rounds after one warm-up \
         round. The order of the tools rotates. All use the same server and volume, zstd \
         level {LEVEL} (Matriarch uses level 1 where that compresses as well) and no \
         encryption; pgBackRest uses {} processes. Matriarch and pgBackRest replay all WAL \
         from the same archive; `pg_basebackup` includes its own WAL and is unpacked with \
         `zstd` and `tar`.\n",
        fixture.bytes >> 20,
        arguments.rounds,
        arguments.processes
    );
    let machine = benchmarks::machine("the server and one tool at a time", None);
    let _ = writeln!(text, "Machine: {machine}.\n");
    let _ = writeln!(
        text,
        "| tool | backup | restore | stored, MB |\n|---|---|---|---|"
    );
    for campaign in campaigns {
        let of = |value: fn(&Run) -> f64| spread(campaign.runs.iter().map(value).collect());
        let _ = writeln!(
            text,
            "| {} | {} | {} | {} |",
            campaign.tool.name(),
            of(|run| run.backup),
            of(|run| run.restore),
            campaign.runs.last().map_or(0, |run| run.stored >> 20)
        );
    }
    for (tool, rates) in archives {
        let _ = writeln!(
            text,
            "\n{} archives a WAL backlog at {} MB/s, measured before compression.",
            tool.name(),
            spread(rates.clone())
        );
    }
    if campaigns
        .iter()
        .any(|campaign| campaign.tool == Tool::Matriarch)
    {
        let peak = fixture.peak_memory()? >> 20;
        let _ = writeln!(text, "\nPeak memory of `clusterd`: {peak} MiB.");
    }
    Ok(text)
}

fn spread(mut values: Vec<f64>) -> String {
    values.sort_by(f64::total_cmp);
    match values.as_slice() {
        [] => "–".to_owned(),
        [min, ..] => {
            let median = values[values.len() / 2];
            let max = values[values.len() - 1];
            format!("{median:.1} ({min:.1} to {max:.1})")
        }
    }
}

/// Replaces the section in `docs/internals/benchmarks.md`.
pub fn write(text: &str) -> Result<()> {
    benchmarks::write_section(HEADING, text)
}
