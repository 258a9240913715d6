//! Formats the report of `bench failover`.

use std::fmt::Write as _;
use std::time::Duration;

use cluster_tests::measure::benchmarks;

use super::Arguments;
use super::measure::Measured;
use crate::roles::event::Event;

/// One row of the table.
fn line(event: Event, measured: &Measured) -> String {
    let rounds = &measured.rounds;
    let direct = spread(rounds.iter().map(|round| round.direct).collect());
    let proxied = spread(rounds.iter().map(|round| round.proxied).collect());
    let rejoin = spread(rounds.iter().map(|round| round.rejoin).collect());
    let missing: usize = rounds.iter().map(|round| round.missing).sum();
    let overlap = rounds
        .iter()
        .map(|round| round.overlap)
        .max()
        .unwrap_or_default();
    let late: usize = rounds.iter().map(|round| round.late).sum();
    let overlap = match late {
        0 => "0 ms".to_owned(),
        rows => format!("**{} ms**, {rows} rows", overlap.as_millis()),
    };
    let failure = measured.failure.as_ref().map(|error| {
        // A table cell cannot contain pipes or newlines.
        format!(" (stopped: {})", error.replace(['|', '\n'], " "))
    });
    format!(
        "| {}{} | {} | {direct} | {proxied} | {rejoin} | {missing} | {overlap} |",
        event.title(),
        failure.unwrap_or_default(),
        rounds.len()
    )
}

/// A percentile by the nearest-rank method: with few rounds, p99 equals the maximum.
pub fn percentile(times: &[Duration], percent: usize) -> Option<Duration> {
    let mut times = times.to_vec();
    times.sort();
    let rank = (times.len() * percent).div_ceil(100).max(1);
    times.get(rank - 1).copied()
}

/// p50, p99 and maximum, in milliseconds.
pub fn spread(times: Vec<Duration>) -> String {
    match [50, 99, 100].map(|percent| percentile(&times, percent).map(|time| time.as_millis())) {
        [Some(median), Some(p99), Some(max)] => format!("{median} / {p99} / {max}"),
        _ => "–".to_owned(),
    }
}

fn heading(arguments: &Arguments) -> String {
    let (preset, mode) = (&arguments.preset, &arguments.mode);
    let mode = match mode.as_str() {
        "async" => String::new(),
        other => format!(", mode `{other}`"),
    };
    format!(
        "## Failover, preset `{preset}`{mode}{}\n",
        arguments.variant()
    )
}

/// Renders the section.
pub fn table(arguments: &Arguments, all: &[(Event, Measured)], idle: Option<&str>) -> String {
    let mut text = String::new();
    let _ = writeln!(text, "{}", heading(arguments));
    let _ = writeln!(
        text,
        "Milliseconds, p50 / p99 / max, with {} writers in each group and the \
         [role-change method](testing.md#role-change-benchmark).\n",
        arguments.writers
    );
    let machine = benchmarks::machine("all members, writers and HAProxy", arguments.major);

    let _ = writeln!(text, "Machine: {machine}.\n");
    let _ = writeln!(
        text,
        "| event | rounds | direct | through HAProxy | streaming | missing | overlap |"
    );
    let _ = writeln!(text, "|---|---|---|---|---|---|---|");
    for (event, measured) in all {
        let _ = writeln!(text, "{}", line(*event, measured));
    }
    let starts = all.iter().map(|(_, measured)| measured.bootstrap);
    let starts = spread(starts.filter(|time| !time.is_zero()).collect());
    let _ = writeln!(
        text,
        "\nThree empty hosts to a primary with two streaming standbys, milliseconds: {starts}."
    );
    let rounds = all.iter().flat_map(|(_, measured)| &measured.rounds);
    let renewals: Vec<_> = rounds.filter_map(|round| round.first_renewal).collect();
    if !renewals.is_empty() {
        let _ = writeln!(
            text,
            "\nTime from a restart of the primary's daemon to its first lease renewal, \
             milliseconds: {}.",
            spread(renewals)
        );
    }
    if let Some(idle) = idle {
        let _ = writeln!(text, "\n{idle}");
    }
    text
}
