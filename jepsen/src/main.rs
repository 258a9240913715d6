//! Chaos: writers, random faults, and a judgement of what was acknowledged. A run is repeated by its
//! seed: the same faults on the same roles in the same order, as far as real processes allow.
//!
//! Phases: calm, faults under load, heal, recovery within a limit, final reads on every member.

mod application;
mod archive;
mod arguments;
mod checker;
mod client;
mod coverage;
mod history;
mod nemesis;
mod page;
mod report;
mod results;
mod soak;
mod workload;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use cluster_tests::production::Application;
use cluster_tests::writer::clock;
use cluster_tests::{Cluster, Control, wait_until};
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::arguments::Arguments;
use crate::checker::{Mode, Staleness};
use crate::nemesis::{Blow, Deck, Round};
use crate::page::Page;
use crate::report::Report;
use crate::soak::Soak;
use crate::workload::Workloads;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(folder) = &arguments.check {
        return results::check_again(folder, arguments.stale_bound());
    }
    match run(&arguments) {
        Ok(report) => {
            println!("{report}");
            if report.is_good() {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            }
        }
        // Never a pass: see OUTCOMES.md.
        Err(error) => {
            eprintln!("harness failure: {error:#}\nrepeat: {}", arguments.repeat());
            ExitCode::from(2)
        }
    }
}

/// What was done to a cluster, and what was seen meanwhile.
struct Done {
    blows: Vec<Blow>,
    /// What must not be.
    seen: Vec<String>,
    soak: Soak,
}

/// Faults, one after the other.
fn break_things(
    arguments: &Arguments,
    cluster: &mut Cluster,
    workload: &Workloads,
    application: Option<&Application>,
) -> Result<Done> {
    let mut chance = StdRng::seed_from_u64(arguments.seed);
    let mut deck = Deck::new(arguments.menu());
    let round = Round {
        mode: arguments.mode,
        k: arguments.k,
        workload,
        control: arguments.control(),
    };
    let mut soak = Soak::begin(cluster);
    let (began, mut blows, mut seen) = (clock(), Vec::new(), Vec::new());
    let is_over = |blows: usize| match arguments.rounds {
        Some(rounds) => blows >= rounds as usize,
        None => clock() - began >= Duration::from_secs(arguments.seconds),
    };
    while !is_over(blows.len()) {
        let (done, odd) = nemesis::strike(cluster, &round, &mut deck, &mut chance)?;
        for blow in done {
            let (at, number) = ((blow.at - began).as_secs_f64(), blows.len() + 1);
            eprintln!("{at:7.2} s  {number}: {blow}; {} rows", workload.count());
            blows.push(blow);
        }
        for text in &odd {
            eprintln!("           {text}");
        }
        seen.extend(odd);
        soak.look(cluster);
        if let Some(Err(error)) = application.map(|running| running.replace_lost_slot(cluster)) {
            // The next round retries, and the final check requires a working consumer.
            eprintln!("           could not check the logical slot: {error:#}");
        }
    }
    Ok(Done { blows, seen, soak })
}

fn run(arguments: &Arguments) -> Result<Report> {
    let mut cluster = arguments.wanted().start().context("start the cluster")?;
    let versions = results::versions(&cluster, arguments.control())?;
    let application = application::start(&cluster)?;
    let workload = Workloads::start(&cluster, arguments.workload, arguments.manner())?;
    wait_until("calm work", Duration::from_secs(60), || {
        match (workload.count(), workload.least_ok()) {
            (rows, least) if rows > 500 && least.is_none_or(|it| it > 20) => Ok(()),
            (rows, least) => Err(format!("{rows} rows, {least:?} operations")),
        }
    })?;
    let has_archive = cluster.has_repository();
    if has_archive {
        cluster.ctl(&["backup", "create"])?;
    }
    let calm = clock();
    let Done { blows, seen, soak } =
        break_things(arguments, &mut cluster, &workload, application.as_ref())?;
    let broken_for = clock() - calm;
    nemesis::heal_all(&mut cluster)?;
    let healed = clock();
    let primary = cluster.wait_healthy(Duration::from_secs(90));
    let recovery = clock() - healed;
    let judged_as = arguments.judge_as.unwrap_or(arguments.mode);
    let audited = application.map(|running| application::check(running, &cluster, judged_as));
    let least_ok = workload.least_ok();
    let recorded = workload.stop(&cluster, primary.as_ref().ok().copied())?;
    let nemesis: Vec<_> = blows.iter().flat_map(|blow| blow.events()).collect();
    let folder = results::folder(arguments)?;
    folder.write_histories(&recorded.histories, &nemesis)?;
    let (set, least) = (&recorded.set, arguments.least());
    let mut report = Report::new(arguments.repeat(), blows, set, recovery, least);
    report.operations = least_ok;
    report.broken_for = broken_for;
    report.must_fail = arguments.control() == Some(Control::Patroni);
    if arguments.instead.is_none() {
        let (held, too_much) = soak.end();
        report.note(held.clone());
        report.held = held;
        too_much.into_iter().for_each(|text| report.violation(text));
    }
    seen.into_iter().for_each(|text| report.violation(text));
    if let Some((verdict, profile)) = audited.zip(cluster.profile()) {
        report.add(verdict);
        report.note(format!("{profile:?}"));
    }
    checker::judge_reigns(&cluster, set, &mut report);
    match primary {
        Err(error) => {
            report.violation(format!("not healthy again after all was healed: {error:#}"));
            // Not all members can be compared; what the one that serves lacks is lost all the same.
            if let [serves] = cluster.primaries()[..] {
                report.missing = cluster.missing(serves, set)?.len();
            }
        }
        Ok(primary) => checker::judge_members(judged_as, &cluster, primary, set, &mut report)?,
    }
    if has_archive && judged_as != Mode::Async {
        report.add(archive::check(&cluster, set)?);
    }
    let staleness = Staleness::outside(arguments.stale_bound(), calm, healed + recovery);
    for (name, events) in &recorded.histories {
        let verdict = checker::judge_history(name, events, &staleness);
        let is_forgiven = checker::is_forgiven(judged_as, name, set.timelines().len());
        match verdict {
            Some(verdict) if is_forgiven => report.add(verdict.forgiven()),
            Some(verdict) => report.add(verdict),
            None => {}
        }
    }
    for line in cluster.unexpected_errors() {
        report.note(format!("ERROR line: {line}"));
    }
    let page = Page::new(&cluster, &report, set, &versions, arguments.seed);
    results::write(&folder, &page)?;
    if report.is_good() {
        cluster.expect_error("");
        cluster.finish()?;
    }
    Ok(report)
}
