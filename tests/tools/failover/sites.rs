//! Compares the write outage of site switchovers with that of local switchovers in the same run.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer::{clock, require_no_overlap};
use cluster_tests::measure::benchmarks;
use cluster_tests::{Cluster, Sites, WAIT_TIMEOUT, wait_until};

use super::Arguments;
use super::report::{percentile, spread};

/// The rows that the writers insert before and after each switchover.
const WARM_UP_ROWS: usize = 200;

/// Alternates local and site switchovers. Returns the report.
pub fn measure(arguments: &Arguments) -> Result<String> {
    let (first, second) = (arguments.builder("bench-a"), arguments.builder("bench-b"));
    let mut sites = Sites::paired(first, second)?;
    let (mut local, mut site) = (Vec::new(), Vec::new());
    for round in 0..arguments.rounds as usize {
        let (active, passive) = sites.by_role(round % 2);
        let number = round + 1;
        let within = outage(arguments, active, passive, false);
        let within = within.with_context(|| format!("local switchover {number}"))?;
        let across = outage(arguments, active, passive, true);
        let across = across.with_context(|| format!("site switchover {number}"))?;
        eprintln!("round {number}: local {within:?}, site {across:?}");
        local.push(within);
        site.push(across);
    }
    if !arguments.keep_logs {
        sites.first.expect_error("");
        sites.second.expect_error("");
        sites.remove()?;
    }
    section(arguments, local, site)
}

/// Runs one switchover under writers that try the servers of both sites. A lost row or an overlap
/// is an error.
fn outage(
    arguments: &Arguments,
    active: &Cluster,
    passive: &Cluster,
    is_site_switchover: bool,
) -> Result<Duration> {
    arguments.wait_failover_ready(active)?;
    Sites::wait_switchable(active, passive)?;
    active.make_table()?;
    let mut options = active.writer_options(arguments.writers);
    options.servers.extend(passive.writer_options(0).servers);
    let writers = active.writers(&options);
    let wait_for_rows = || {
        let wanted = writers.count() + WARM_UP_ROWS;
        wait_until("more rows", WAIT_TIMEOUT, || match writers.count() {
            count if count >= wanted => Ok(()),
            count => Err(format!("{count} of {wanted} rows")),
        })
    };
    wait_for_rows()?;
    let from = clock();
    let target = if is_site_switchover {
        active.ctl(&["site", "switchover", "--yes"])?;
        passive
    } else {
        active.ctl(&["switchover", "--yes"])?;
        active
    };
    wait_for_rows()?;
    let to = clock();
    let history = writers.stop();
    require_no_overlap(&history)?;
    let missing = target.missing(target.wait_primary(WAIT_TIMEOUT)?, &history)?;
    ensure!(missing.is_empty(), "{} rows are lost", missing.len());
    Ok(history.outage(from, to))
}

fn section(arguments: &Arguments, local: Vec<Duration>, site: Vec<Duration>) -> Result<String> {
    let medians = percentile(&site, 50).zip(percentile(&local, 50));
    let (across, within) = medians.context("no round was run")?;
    let heading = format!(
        "## Site switchover, preset `{}`, mode `{}`{}\n",
        arguments.preset,
        arguments.mode,
        arguments.variant()
    );
    let text = format!(
        "{heading}\n\
         Write outage in milliseconds, p50 / p99 / max, seen by {writers} writers that try the \
         servers of two paired sites with three members each. Local and site switchovers alternate. \
         The link between the sites adds no latency.\n\n\
         Machine: {machine}.\n\n\
         | event | rounds | direct |\n\
         |---|---|---|\n\
         | local switchover | {rounds} | {local} |\n\
         | site switchover | {rounds} | {site} |\n\n\
         The median outage of a site switchover is {ratio:.1} times that of a local one.\n",
        writers = arguments.writers,
        machine = benchmarks::machine("all members and writers", arguments.major),
        rounds = arguments.rounds,
        local = spread(local),
        site = spread(site),
        ratio = across.as_secs_f64() / within.as_secs_f64(),
    );
    Ok(text)
}
