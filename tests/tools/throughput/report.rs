//! Formats the throughput section of `docs/internals/benchmarks.md`.

use std::fmt::Write as _;

use anyhow::Result;
use cluster_tests::measure::benchmarks;

use super::Arguments;
use super::pairs::{Campaign, Pair};
use super::statistics::{Estimate, estimate};

fn heading(arguments: &Arguments) -> String {
    format!("## Throughput, preset `{}`\n", arguments.preset)
}

/// Renders the section.
pub fn text(arguments: &Arguments, campaigns: &[Campaign]) -> String {
    let mut text = String::new();
    let up = if arguments.alone {
        "only one cluster runs at a time, restarted before each run"
    } else {
        "both clusters run throughout"
    };
    let _ = writeln!(text, "{}", heading(arguments));
    let _ = writeln!(
        text,
        "`cargo xtask bench throughput` runs `pgbench -c {} -j {} -T {}` at scale {}, against Matriarch and against \
         unmanaged PostgreSQL with the same version, parameters, `initdb` options, slots and synchronous standbys. \
         Each pair alternates in {} slices, after a checkpoint and {} s of warm-up; {}. Ratios are Matriarch to \
         unmanaged: the median over the pairs, with its 95 % confidence interval.\n",
        arguments.clients,
        arguments.threads,
        arguments.seconds,
        arguments.scale,
        arguments.slices(),
        arguments.warm,
        up
    );
    let machine = benchmarks::machine("all members of both clusters and pgbench", arguments.major);
    let _ = writeln!(text, "Machine: {machine}.\n");
    let _ = writeln!(
        text,
        "| mode | pairs | tps plain | tps Matriarch | ratio of tps (95 %) | worst pair | ratio of latency (95 %) |\n\
         |---|--:|--:|--:|--:|--:|--:|"
    );
    for campaign in campaigns {
        let _ = writeln!(text, "{}", line(campaign));
    }
    for campaign in campaigns {
        let _ = writeln!(text, "\n{}", notes(campaign));
    }
    text
}

fn line(campaign: &Campaign) -> String {
    let pairs = &campaign.pairs;
    let of = |value: &dyn Fn(&Pair) -> f64| estimate(&pairs.iter().map(value).collect::<Vec<_>>());
    let ratios = pairs.iter().map(|pair| pair.ours.tps / pair.plain.tps);
    let worst = ratios.fold(f64::INFINITY, f64::min);
    format!(
        "| `{}` | {} | {} | {} | {} | {worst:.3} | {} |",
        campaign.mode.as_str(),
        pairs.len(),
        whole(of(&|pair| pair.plain.tps)),
        whole(of(&|pair| pair.ours.tps)),
        ratio(of(&|pair| pair.ours.tps / pair.plain.tps)),
        ratio(of(&|pair| pair.ours.latency_ms / pair.plain.latency_ms)),
    )
}

fn whole(estimate: Option<Estimate>) -> String {
    estimate.map_or("–".to_owned(), |estimate| {
        format!("{:.0}", estimate.median)
    })
}

fn ratio(estimate: Option<Estimate>) -> String {
    match estimate {
        None => "–".to_owned(),
        Some(estimate) => match estimate.interval {
            Some((low, high)) => format!("{:.3} ({low:.3}–{high:.3})", estimate.median),
            None => format!("{:.3} (too few pairs)", estimate.median),
        },
    }
}

fn notes(campaign: &Campaign) -> String {
    format!(
        "In `{}`, the data was on {}. The idle daemons and guards took {:.1} % of one core from the unmanaged side.",
        campaign.mode.as_str(),
        campaign.volume,
        100.0 * campaign.idle_share,
    )
}

/// Replaces the section with the same heading in `docs/internals/benchmarks.md`.
pub fn write(arguments: &Arguments, text: &str) -> Result<()> {
    benchmarks::write_section(&heading(arguments), text)
}
