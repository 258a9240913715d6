//! `cargo xtask bench calls`: times every command, HTTP route and kind of restore on installed hosts,
//! at a usual size and at ten times that.

mod hosts;
mod report;
mod script;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use cluster_tests::debian::Machines;
use cluster_tests::debian::admin::install_package;
use cluster_tests::debian::majors::share_postgres;
use cluster_tests::measure::benchmarks;

use hosts::Hosts;
use report::Samples;
use script::{Script, Section};

/// The version that the script upgrades to.
const NEXT_MAJOR: u32 = 18;
/// A line that takes longer is shown as progress.
const SLOW_LINE: Duration = Duration::from_secs(1);
/// The numbers of objects at the usual size. Each is a placeholder of the script.
const USUAL: [(&str, u32); 7] = [
    ("databases", 2),
    ("tables", 50),
    ("slots", 2),
    ("sessions", 8),
    ("backups", 2),
    ("timelines", 2),
    ("changes", 20),
];

/// Time every command, HTTP route and kind of restore at two sizes.
#[derive(Debug, Parser)]
#[command(override_usage = "cargo xtask bench calls [OPTIONS]")]
pub struct Arguments {
    /// Time only the calls that contain this text, such as "backup list" or "GET /cluster"; repeatable.
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Measure these multiples of the usual size.
    #[arg(long, value_delimiter = ',', default_value = "1,10")]
    scale: Vec<u32>,
    /// Repeat each size this many times, on new hosts.
    #[arg(long, default_value_t = 1)]
    rounds: u32,
}

/// Prints the table, and then fails if any line of the script has.
pub fn run(arguments: &Arguments) -> Result<()> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tools/calls");
    let read = |name| std::fs::read_to_string(folder.join(name)).context(name);
    let (text, data) = (read("calls.txt")?, read("data.sql")?);
    let script = Script::parse(&text)?;
    let is_wanted =
        |call: &str| arguments.only.is_empty() || arguments.only.iter().any(|it| call.contains(it));
    let sections = script.select(is_wanted);
    ensure!(!sections.is_empty(), "no call matches --only");

    let machines = Machines::debian_13(&format!("{} pgbouncer keepalived", install_package()))?;
    let link_next_major = share_postgres(&machines, NEXT_MAJOR)?;
    let (mut samples, mut failures) = (Samples::default(), Vec::new());
    let scales = (0..arguments.rounds).flat_map(|_| &arguments.scale);
    for (number, &scale) in scales.enumerate() {
        let mut hosts = Hosts::new(&machines, number)?;
        std::fs::write(hosts.folder().join("data.sql"), &data)?;
        hosts.set("link_next_major", &link_next_major);
        hosts.set("next_major", &NEXT_MAJOR.to_string());
        for (name, count) in USUAL {
            hosts.set(name, &(count * scale).to_string());
        }
        for section in &sections {
            failures.extend(run_section(&mut hosts, section, scale, &mut samples));
        }
        hosts.remove()?;
    }
    machines.remove();

    println!("{}", samples.table(&arguments.scale, is_wanted));
    let server = "Debian 13's PostgreSQL";
    println!("{}", benchmarks::machine_with_server("all hosts", server));
    ensure!(failures.is_empty(), "failed:\n{}", failures.join("\n"));
    Ok(())
}

/// Runs every line, even after one has failed, and returns the failures.
fn run_section<'a>(
    hosts: &mut Hosts,
    section: &Section<'a>,
    scale: u32,
    samples: &mut Samples<'a>,
) -> Vec<String> {
    let (began, mut failures) = (Instant::now(), Vec::new());
    for _ in 0..section.repeats {
        for line in &section.lines {
            let started = Instant::now();
            let result = hosts.run(line);
            if started.elapsed() > SLOW_LINE {
                let (number, command) = (line.number, line.command);
                eprintln!("  {:.1?} line {number} {command:.60}", started.elapsed());
            }
            if let Some(call) = line.call() {
                samples.add(call, scale, result.as_ref().ok().copied());
            }
            if let Err(error) = result {
                let failure = format!("{scale}x, line {}: {error:#}", line.number);
                eprintln!("{failure}");
                failures.push(failure);
            }
        }
        if !failures.is_empty() {
            break;
        }
    }
    eprintln!("{scale}x {}: {:.1?}", section.name, began.elapsed());
    failures
}
