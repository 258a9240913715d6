//! `demo`: runs a temporary three-member cluster on loopback addresses.

pub mod args;
mod cluster;
mod failover;
mod layout;
mod processes;
mod programs;
mod session;
mod writers;

use std::io::Write as _;

use anyhow::{Context as _, Result, bail};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use self::args::Demo;
use self::cluster::Cluster;
use self::failover::Outcome;
use self::programs::Programs;
use crate::exit::{CliError, ExitKind};
use crate::options::Format;

/// Runs `demo`, and removes the cluster however it ends.
///
/// # Errors
/// A binary is missing, the cluster does not start, the failover is interrupted or fails its
/// checks, or something could not be removed.
pub async fn run(args: &Demo, format: Format) -> Result<(), CliError> {
    let unexpected = |error: anyhow::Error| CliError::unexpected(format!("{error:#}"));
    let programs = Programs::find(args)?;
    // Installed first, so that no signal can skip the clean-up.
    let mut interrupts = Interrupts::install().map_err(unexpected)?;
    let mut cluster = Cluster::create(programs, args).map_err(unexpected)?;
    let result = Box::pin(demonstrate(&mut cluster, args, format, &mut interrupts)).await;
    progress("Stopping the cluster and removing its data.");
    let mut problems = Vec::new();
    match result {
        Ok(Some(outcome)) => {
            outcome.report().write(format)?;
            problems.extend(outcome.violation().map(str::to_owned));
        }
        Ok(None) => {}
        Err(error) => problems.push(format!("{error:#}")),
    }
    problems.extend(cluster.remove().err().map(|error| format!("{error:#}")));
    if !problems.is_empty() {
        return Err(CliError::new(ExitKind::Failed, problems.join("\n")));
    }
    if !args.keeps_running() {
        progress("For a cluster that you can connect to, run `clusterctl demo --keep`.");
    }
    Ok(())
}

/// Starts the members. Returns the outcome of the failover, unless the cluster is kept running.
async fn demonstrate(
    cluster: &mut Cluster,
    args: &Demo,
    format: Format,
    interrupts: &mut Interrupts,
) -> Result<Option<Outcome>> {
    let preset = &args.preset;
    progress(&format!("Starting three members with preset {preset}."));
    let started = Instant::now();
    tokio::select! {
        result = cluster.start() => result?,
        () = interrupts.next() => bail!("interrupted before the cluster was ready"),
    }
    let seconds = started.elapsed().as_secs_f64();
    progress(&format!(
        "One primary and two streaming standbys after {seconds:.1} s."
    ));
    if args.keeps_running() {
        tokio::select! {
            result = session::run(cluster, format) => result.map(|()| None),
            () = interrupts.next() => Ok(None),
        }
    } else {
        tokio::select! {
            result = failover::run(cluster) => result.map(Some),
            () = interrupts.next() => bail!("interrupted before the failover was checked"),
        }
    }
}

/// Writes a line to stderr. Unlike `eprintln!`, it does not panic once the terminal is closed.
fn progress(line: &str) {
    let _ = writeln!(std::io::stderr(), "{}", crate::terminal::escape(line));
}

/// The signals that end the demo.
struct Interrupts([Signal; 4]);

impl Interrupts {
    fn install() -> Result<Self> {
        let handle = |kind| signal(kind).context("could not install a signal handler");
        Ok(Self([
            handle(SignalKind::interrupt())?,
            handle(SignalKind::terminate())?,
            handle(SignalKind::hangup())?,
            handle(SignalKind::quit())?,
        ]))
    }

    async fn next(&mut self) {
        let [interrupt, terminate, hangup, quit] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
            _ = quit.recv() => {}
        }
    }
}
