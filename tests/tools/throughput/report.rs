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
        "`pgbench -c {} -j {} -T {}` at scale {}, against Matriarch and against plain \
         PostgreSQL with the same version, parameters and `initdb` options, two unmanaged \
         standbys with replication slots, and in mode `sync` the same `ANY k`. Runs are \
         paired and interleaved in {} slices in alternating order, with a checkpoint before \
         each pair and {} s of warm-up; {}. The ratio is Matriarch to plain within a pair, \
         given as the median with its 95 % confidence interval (order statistics). The \
         clusters differ in paths and names, the standbys' slots for each other, the \
         daemon's marker and probe writes, and the resources that clusterd and its guard \
         use.\n",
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
        "| mode | pairs | tps plain | tps ours | ratio of tps (95 %) | ratio of latency (95 %) |\n\
         |---|---|---|---|---|---|"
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
    format!(
        "| `{}` | {} | {} | {} | {} | {} |",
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
    let loads: Vec<&str> = campaign
        .pairs
        .iter()
        .map(|pair| pair.load.as_str())
        .collect();
    let runs: Vec<String> = campaign
        .pairs
        .iter()
        .map(|pair| {
            let (plain, ours) = (pair.plain, pair.ours);
            if pair.ours_first {
                format!("←{:.0}/{:.0}", plain.tps, ours.tps)
            } else {
                format!("{:.0}/{:.0}", plain.tps, ours.tps)
            }
        })
        .collect();
    let names = match campaign.names.as_str() {
        "" => "empty".to_owned(),
        names => format!("`{names}`"),
    };
    format!(
        "`{}`: `synchronous_standby_names` {names}; {} identical parameters; data \
         directories on {}. While plain PostgreSQL was measured, the idle daemons and guards \
         used {:.1} % of one core, which favours the ratio by at most that much. Load \
         average before each pair: {}. Transactions per second, plain/Matriarch, ← where \
         Matriarch ran first: {}.",
        campaign.mode.as_str(),
        campaign.parameters,
        campaign.volume,
        100.0 * campaign.idle_share,
        loads.join(" "),
        runs.join(", ")
    )
}

/// Replaces the section with the same heading in `docs/internals/benchmarks.md`.
pub fn write(arguments: &Arguments, text: &str) -> Result<()> {
    benchmarks::write_section(&heading(arguments), text)
}
