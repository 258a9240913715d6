//! The section of `docs/internals/benchmarks.md`.

use std::fmt::Write as _;

use anyhow::Result;
use cluster_tests::benchmarks;

use crate::room::Room;
use crate::tool::{LEVEL, Tool};
use crate::{Arguments, Campaign, Run};

const HEADING: &str = "## Backup and restore\n";

/// The whole section.
pub fn text(
    arguments: &Arguments,
    room: &Room,
    campaigns: &[Campaign],
    archives: &[(Tool, Vec<f64>)],
) -> Result<String> {
    let mut text = String::new();
    let _ = writeln!(text, "{HEADING}");
    let _ = writeln!(
        text,
        "A full backup of one running primary with {} MB, and a restore of it until the first answer, seconds: median (least to \
         most) of {} rounds after one that warmed the caches; the tools take turns, in an order that changes from round to \
         round. The same server, the same volume, zstd at level {LEVEL} (ours takes level 1 where that makes it as small), no \
         encryption; pgBackRest with {} processes. \
         Ours and pgBackRest replay all WAL that is archived, from the same archive; \
         `pg_basebackup` brings its own, and is unpacked with `zstd` and `tar`.\n",
        room.bytes >> 20,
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
            "\n{} archives WAL that has waited at {} MB/s, as it was before compression.",
            tool.name(),
            spread(rates.clone())
        );
    }
    if campaigns.iter().any(|it| it.tool == Tool::Matriarch) {
        let peak = room.peak_memory()? >> 20;
        let _ = writeln!(
            text,
            "\nMost memory of `clusterd` in all of it: {peak} MiB."
        );
    }
    Ok(text)
}

fn spread(mut values: Vec<f64>) -> String {
    values.sort_by(f64::total_cmp);
    match values.as_slice() {
        [] => "–".to_owned(),
        [least, ..] => {
            let median = values[values.len() / 2];
            let most = values[values.len() - 1];
            format!("{median:.1} ({least:.1} to {most:.1})")
        }
    }
}

/// Puts the section into `docs/internals/benchmarks.md`, in place of the one before.
pub fn write(text: &str) -> Result<()> {
    benchmarks::write_section(HEADING, text)
}
