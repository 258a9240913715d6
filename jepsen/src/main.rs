//! Jepsen-style chaos test: injects random faults under load and checks the acknowledged
//! operations. A seed reproduces the same faults on the same roles in the same order, as far as
//! real processes allow.
//!
//! A run warms up, injects faults, heals them, waits for recovery, and finally reads from every
//! member.

mod application;
mod archive;
mod arguments;
mod checker;
mod client;
mod coverage;
mod history;
mod hosts;
mod nemesis;
mod observer;
mod page;
mod report;
mod resource_usage;
mod results;
mod sites;
mod workload;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use cluster_tests::clients::writer::clock;
use cluster_tests::production::Application;
use cluster_tests::{Baseline, Cluster, wait_until};

use crate::arguments::{Arguments, Campaign};
use crate::checker::{Mode, Staleness};
use crate::nemesis::{Injection, Nemesis};
use crate::page::Page;
use crate::report::Report;
use crate::resource_usage::ResourceUsage;
use crate::workload::Workloads;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match &arguments.campaign {
        Some(Campaign::Sites(options)) => return sites::main(options),
        Some(Campaign::Hosts(options)) => return hosts::main(options),
        None => {}
    }
    if let Some(folder) = &arguments.check {
        return results::recheck(folder, arguments.stale_bound());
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
        // A harness failure is never a pass; see OUTCOMES.md.
        Err(error) => {
            eprintln!(
                "harness failure: {error:#}\nrepeat: {}",
                arguments.repeat_command()
            );
            ExitCode::from(2)
        }
    }
}

/// The results of the fault injection phase.
struct FaultPhase {
    injections: Vec<Injection>,
    usage: ResourceUsage,
}

/// Runs rounds of faults until the time or round limit is reached.
fn inject_faults(
    arguments: &Arguments,
    cluster: &mut Cluster,
    workload: &Workloads,
    application: Option<&Application>,
    nemesis: &mut Nemesis,
) -> Result<FaultPhase> {
    let mut usage = ResourceUsage::begin(cluster);
    let (began, mut injections) = (clock(), Vec::new());
    let is_over = |injections: usize| match arguments.rounds {
        Some(rounds) => injections >= rounds as usize,
        None => clock() - began >= Duration::from_secs(arguments.seconds),
    };
    while !is_over(injections.len()) && !nemesis.has_failed() {
        for injection in nemesis.run_round(cluster)? {
            let (at, number) = ((injection.at - began).as_secs_f64(), injections.len() + 1);
            eprintln!(
                "{at:7.2} s  {number}: {injection}; {} rows",
                workload.count()
            );
            injections.push(injection);
        }
        usage.sample(cluster);
        if let Some(Err(error)) = application.map(|running| running.replace_lost_slot(cluster)) {
            // The next round retries, and the final check requires a working consumer.
            eprintln!("           could not check the logical slot: {error:#}");
        }
    }
    Ok(FaultPhase { injections, usage })
}

fn run(arguments: &Arguments) -> Result<Report> {
    arguments.validate()?;
    let mut cluster = arguments
        .cluster_spec()
        .start()
        .context("could not start the cluster")?;
    let versions = results::versions(&cluster, arguments.control())?;
    let application = application::start(&cluster)?;
    let workload = Workloads::start(&cluster, arguments.workload, arguments.workload_options())?;
    wait_until(
        "the workloads to warm up",
        Duration::from_secs(60),
        || match (workload.count(), workload.min_ok()) {
            (rows, least)
                if rows > 500 && least.is_none_or(|count| count > 20 || workload.has_bulk()) =>
            {
                Ok(())
            }
            (rows, least) => Err(format!("{rows} rows, {least:?} operations")),
        },
    )?;
    let backup = archive::back_up(&cluster)?;
    let folder = results::folder(arguments)?;
    let mut rounds = Nemesis::new(arguments, &cluster, &workload, &folder);
    let warmed_up = clock();
    let FaultPhase { injections, usage } = inject_faults(
        arguments,
        &mut cluster,
        &workload,
        application.as_ref(),
        &mut rounds,
    )?;
    let broken_for = clock() - warmed_up;
    nemesis::heal_all(&mut cluster)?;
    let healed = clock();
    // A cluster that failed to recover has had its time.
    let timeout = Duration::from_secs(if rounds.has_failed() { 5 } else { 90 });
    let primary = cluster.wait_replicating(timeout);
    let recovery = clock() - healed;
    let verdicts = rounds.finish(&cluster)?;
    let mode = arguments.judge_as.unwrap_or(arguments.mode);
    let audited = application.map(|running| application::check(running, &cluster, mode));
    let least_ok = workload.min_ok();
    let recorded = workload.stop(&cluster, primary.as_ref().ok().copied())?;
    let nemesis: Vec<_> = injections
        .iter()
        .flat_map(|injection| injection.events())
        .collect();
    folder.write_histories(&recorded.histories, &nemesis)?;
    let (set, least) = (&recorded.set, arguments.minimums());
    let mut report = Report::new(arguments.repeat_command(), injections, set, recovery, least);
    report.operations = least_ok;
    report.fault_time = broken_for;
    report.must_fail = arguments.control() == Some(Baseline::Patroni);
    if arguments.instead.is_none() {
        let (summary, excess) = usage.end();
        report.note(summary.clone());
        report.usage = summary;
        excess.into_iter().for_each(|text| report.violation(text));
    }
    verdicts.into_iter().for_each(|verdict| report.add(verdict));
    if let Some((verdict, profile)) = audited.zip(cluster.profile()) {
        report.add(verdict);
        report.note(format!("{profile:?}"));
    }
    checker::check_single_primary(&cluster, set, &mut report);
    let has_recovered = primary.is_ok();
    match primary {
        Err(error) => {
            report.violation(format!(
                "the cluster did not recover after all faults were healed: {error:#}"
            ));
            // The members cannot all be compared, but rows missing on the primary still count as
            // lost.
            if let [sole] = cluster.primaries()[..] {
                report.missing = cluster.missing(sole, set)?.len();
            }
        }
        Ok(primary) => {
            let is_control = arguments.control().is_some();
            checker::check_members(mode, is_control, &cluster, primary, set, &mut report)?;
        }
    }
    if let Some(backup) = backup.filter(|_| has_recovered && mode != Mode::Async) {
        report.add(archive::check(&cluster, &backup, set)?);
    }
    let staleness = Staleness::outside(arguments.stale_bound(), warmed_up, healed + recovery);
    for (name, events) in &recorded.histories {
        let verdict = checker::check_history(name, events, &staleness);
        let is_forgiven = checker::is_loss_allowed(mode, name, set.timelines().len());
        match verdict {
            Some(verdict) if is_forgiven => report.add(verdict.allow_all()),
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
        cluster.remove()?;
    }
    Ok(report)
}
