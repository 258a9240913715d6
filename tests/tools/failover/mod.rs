//! `cargo xtask bench failover`: runs the trials of `bench roles` on Matriarch alone, with more
//! faults and configurations, and also watches HAProxy and split-brain.
//!
//! Prints its tables. Results are meaningful only for a release build.

mod idle;
mod load;
mod measure;
mod report;
mod sites;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser;

use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};

use self::measure::Measured;
use crate::roles::event::Event;

/// Measure the write outage during failovers.
#[derive(Debug, Parser)]
#[command(override_usage = "cargo xtask bench failover [OPTIONS]")]
pub struct Arguments {
    /// Use this timing preset: `fast`, `lan` or `wan`.
    #[arg(long, default_value = "lan")]
    preset: String,
    /// Use this durability mode: `async`, `sync` or `strict`.
    #[arg(long, default_value = "sync")]
    mode: String,
    /// Run this many rounds of each event.
    #[arg(long, default_value_t = 20)]
    rounds: u32,
    /// Measure only these events.
    #[arg(long, value_enum)]
    event: Vec<Event>,
    /// Run this many direct writers, and as many through HAProxy.
    #[arg(long, default_value_t = 8)]
    writers: u32,
    /// Use this PostgreSQL major version instead of the distribution's.
    #[arg(long)]
    major: Option<u32>,
    /// Measure an idle cluster for this many seconds; 0 skips that.
    #[arg(long, default_value_t = 60)]
    idle: u64,
    /// Measure only the idle cluster.
    #[arg(long)]
    only_idle: bool,
    /// Compare the idle CPU usage with that of the binaries in this directory.
    #[arg(long, value_name = "DIR", requires = "only_idle")]
    beside: Option<PathBuf>,
    /// Alternate local and site switchovers on two paired sites instead, and compare their outages.
    #[arg(long, conflicts_with_all = ["event", "only_idle", "calm"])]
    sites: bool,
    /// Run under CPU load for this long without faults instead, and print the number of failovers.
    #[arg(long, value_name = "MINUTES")]
    calm: Option<u64>,
    /// Run the guard without a cgroup, so that it kills processes one by one.
    #[arg(long)]
    no_cgroup: bool,
    /// Run the guard without real-time priority.
    #[arg(long)]
    no_realtime: bool,
    /// Has no effect: the method never uses huge pages.
    #[arg(long = "no-huge-pages", hide = true)]
    _no_huge_pages: bool,
    /// Keep the logs of the members and servers.
    #[arg(long)]
    keep_logs: bool,
}

impl Arguments {
    /// The heading suffix that names the guard's disabled privileges.
    fn variant(&self) -> &'static str {
        match (self.no_cgroup, self.no_realtime) {
            (false, false) => "",
            (true, false) => ", guard without control group",
            (false, true) => ", guard without real-time priority",
            (true, true) => ", guard without control group and real-time priority",
        }
    }

    /// Waits until a standby can replace the primary, and returns the primary.
    fn wait_failover_ready(&self, cluster: &Cluster) -> Result<usize> {
        match self.mode.as_str() {
            "async" => cluster.wait_replicating(WAIT_TIMEOUT),
            _ => cluster.wait_synchronous(1, 1, WAIT_TIMEOUT),
        }
    }

    /// The configuration of the cluster under test.
    fn builder(&self, name: &str) -> ClusterBuilder {
        let mut guard = String::from("\n[guard]\n");
        if self.no_cgroup {
            guard.push_str("cgroup = \"none\"\n");
        }
        if self.no_realtime {
            guard.push_str("realtime_priority = 0\n");
        }
        let mut builder = ClusterBuilder::new(name)
            .preset(&self.preset)
            .mode(&self.mode);
        builder.major = self.major;
        match self.variant() {
            "" => builder,
            _ => builder.config(&guard),
        }
    }
}

/// Runs the command.
pub fn run(arguments: Arguments) -> Result<()> {
    if let Some(minutes) = arguments.calm {
        println!(
            "{}",
            load::measure(&arguments, Duration::from_secs(60 * minutes))?
        );
        return Ok(());
    }
    if arguments.sites {
        println!("{}", sites::measure(&arguments)?);
        return Ok(());
    }
    if arguments.only_idle {
        let time = Duration::from_secs(arguments.idle);
        let result = match &arguments.beside {
            Some(other) => idle::compare(arguments.builder("bench-idle"), other, time)?,
            None => watch_idle(&arguments, time)?,
        };
        println!("{result}");
        return Ok(());
    }
    let events = if arguments.event.is_empty() {
        Event::all(&arguments.mode)
    } else {
        arguments.event.clone()
    };
    let mut all = Vec::new();
    for event in events {
        match measure::measure(event, &arguments) {
            Ok(measured) => all.push((event, measured)),
            // A failed event must not discard the results of the others.
            Err(error) => {
                eprintln!("{event:?}: {error:#}");
                let failure = Some(error.to_string());
                all.push((
                    event,
                    Measured {
                        failure,
                        ..Measured::default()
                    },
                ));
            }
        }
    }
    let idle = match arguments.idle {
        0 => None,
        seconds => Some(watch_idle(&arguments, Duration::from_secs(seconds))?),
    };
    let table = report::table(&arguments, &all, idle.as_deref());
    println!("{table}");
    ensure!(
        all.iter().all(|(_, measured)| measured.failure.is_none()),
        "a round failed"
    );
    Ok(())
}

fn watch_idle(arguments: &Arguments, time: Duration) -> Result<String> {
    let mut cluster = arguments.builder("bench-idle").start()?;
    let line = idle::measure(&cluster, time)?;
    cluster.expect_error("");
    cluster.remove()?;
    Ok(line)
}
