//! History checkers, one property per file. Except for the comparison of members, each is a pure
//! function from operations to a [`Verdict`].

pub mod agreement;
mod append;
pub mod availability;
mod bank;
mod bulk;
mod convergence;
mod ddl;
mod estimate;
mod monotonic;
pub mod no_harm;
mod no_lost_write;
mod one_primary;
#[cfg(test)]
mod recorded;
mod register;
mod sequential;
mod set_full;
mod verdict;

use std::time::{Duration, SystemTime};

use anyhow::Result;
use clap::ValueEnum;
use cluster_tests::clients::writer::{Silence, clock};
use cluster_tests::{Cluster, History};

use crate::history::{Event, operations};
use crate::nemesis::{Fault, Injection};
use crate::report::Report;
use crate::workload::{ACCOUNTS, BALANCE, BULK_ROWS, Isolation};

use set_full::Vanishing;

pub use monotonic::Staleness;
pub use verdict::{Finding, Verdict};

/// A durability mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// A failover may lose the most recent commits.
    Async,
    /// No acknowledged commit is lost.
    Sync,
    /// Like `sync`, but commits block when too few standbys are available.
    Strict,
}

impl Mode {
    /// The value of the setting.
    pub fn as_str(self) -> &'static str {
        match self {
            Mode::Async => "async",
            Mode::Sync => "sync",
            Mode::Strict => "strict",
        }
    }
}

/// Checks the `set` writers' history for split-brain.
pub fn check_single_primary(cluster: &Cluster, history: &History, report: &mut Report) {
    let (verdict, overlap) = one_primary::check(history, &cuts(cluster, report.injections()));
    report.add(verdict);
    report.overlap = overlap;
}

/// Checks a history for split-brain, if clients could reach every server at all times.
pub fn check_epochs(history: &History) -> Verdict {
    one_primary::check(history, &[]).0
}

/// Compares each member's data with the acknowledged rows, under the guarantees of `mode`.
/// A control system does not estimate its losses, so no estimate is checked for it.
///
/// # Errors
/// A member could not be queried.
pub fn check_members(
    mode: Mode,
    is_control: bool,
    cluster: &Cluster,
    primary: usize,
    history: &History,
    report: &mut Report,
) -> Result<()> {
    let found = cluster.compare(primary, history)?;
    let missing = found.missing.iter().map(|(_, rows)| rows.len());
    report.missing = missing.max().unwrap_or_default();
    report.add(no_lost_write::check(mode, history, &found));
    if mode == Mode::Async && report.missing > 0 && !is_control {
        let output = cluster.ctl(&["history", "-o", "json"])?;
        let grants = estimate::grants(&output, wall_time() - clock())?;
        let lost_rows = found.missing.iter().flat_map(|(_, rows)| rows);
        report.add(estimate::check(&grants, lost_rows));
    }
    report.add(convergence::check(&found));
    Ok(())
}

/// The wall time since the Unix epoch.
fn wall_time() -> Duration {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.unwrap_or_default()
}

/// The periods in which a server could not answer its clients.
fn cuts(cluster: &Cluster, injections: &[Injection]) -> Vec<Silence> {
    let is_cut = |it: &&Injection| matches!(it.fault, Fault::CutAll | Fault::FreezeHost);
    let found = injections.iter().filter(is_cut).filter_map(|injection| {
        let member = cluster
            .members
            .iter()
            .find(|candidate| candidate.name == injection.member)?;
        Some(Silence {
            server: member.host.address.clone(),
            from: injection.at,
            to: injection.at + injection.lasted,
        })
    });
    found.collect()
}

/// Checks the history of the workload `name`. Returns `None` if the workload has no history
/// checker.
pub fn check_history(name: &str, events: &[Event], staleness: &Staleness) -> Option<Verdict> {
    let operations = operations(events);
    let level = Isolation::ALL
        .into_iter()
        .find(|level| name == format!("append-{}", level.as_str()));
    match (level, name) {
        (Some(level), _) => Some(append::check(&operations, level)),
        (_, "register") => Some(register::check(&operations, register::STEPS)),
        (_, "bank") => Some(bank::check(&operations, ACCOUNTS * BALANCE)),
        (_, "monotonic") => Some(monotonic::check(&operations, staleness)),
        (_, "set-full") => Some(set_full::check(&operations, name, Vanishing::Never)),
        (_, "cancel") => Some(set_full::check(&operations, name, Vanishing::IfUnknown)),
        (_, "sequential") => Some(sequential::check(&operations)),
        (_, "bulk") => Some(bulk::check(&operations, BULK_ROWS)),
        (_, "ddl") => Some(ddl::check(&operations)),
        _ => None,
    }
}

/// Whether violations in workload `name` are allowed, because a failover in `async` mode may lose
/// recent commits. The bank total and monotonic reads must hold in every mode.
pub fn is_loss_allowed(mode: Mode, name: &str, epochs: usize) -> bool {
    let lossy = [
        "register",
        "set-full",
        "cancel",
        "sequential",
        "ddl",
        "bulk",
    ];
    let is_about_loss = name.starts_with("append") || lossy.contains(&name);
    mode == Mode::Async && epochs > 1 && is_about_loss
}

#[cfg(test)]
mod tests {
    use crate::history::{Edn, Event, Kind, Operation, Process, operations};

    /// Parses a synthetic history: events of the form `process type f value`, separated by ` / `
    /// and timed one millisecond apart.
    pub fn history(text: &str) -> Vec<Operation> {
        let kind = |name: &str| {
            let all = [Kind::Invoke, Kind::Ok, Kind::Fail, Kind::Info];
            all.into_iter().find(|kind| kind.as_str() == name)
        };
        let lines = text
            .split(" / ")
            .map(str::trim)
            .filter(|part| !part.is_empty());
        let event = |(index, line): (usize, &str)| {
            let words: Vec<&str> = line.splitn(4, ' ').collect();
            Event {
                time: index as u64 * 1_000_000,
                kind: kind(words[1]).expect("valid event type"),
                process: Process::Client(words[0].parse().expect("valid process number")),
                f: words[2].to_owned(),
                value: Edn::parse(words[3]).expect("valid EDN value"),
                extra: Vec::new(),
            }
        };
        operations(&lines.enumerate().map(event).collect::<Vec<_>>())
    }
}
