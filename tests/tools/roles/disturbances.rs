//! Measures what a disturbance costs, in which nothing is broken and no role needs to change.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use cluster_tests::faults::disturbance::Disturbance;
use cluster_tests::measure::commits::median;

use super::clients::{self, Clients, Commit, now};
use super::deployment::Deployment;
use super::method::{System, WRITERS};
use super::session::poll;

/// The time for all writers to connect. Throughput is not measured.
const WARM_UP: Duration = Duration::from_secs(1);
/// How long writes are watched after they have resumed; longer than Matriarch's lease.
const AFTERMATH: Duration = Duration::from_secs(4);
/// A shorter gap between commits is latency. Longer ones add up, because a manager's late reaction
/// can cause a second outage.
const SHORTEST_OUTAGE: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A disturbance with its length. The comments are also the row titles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Case {
    /// All links between members down for 2.5 s.
    #[value(name = "links-2.5")]
    LinksShort,
    /// All links between members down for 5 s.
    #[value(name = "links-5")]
    LinksMedium,
    /// All links between members down for 8 s.
    #[value(name = "links-8")]
    LinksLong,
    /// All hosts stall for 5 s.
    #[value(name = "stall-5")]
    StallMedium,
    /// All hosts stall for 8 s.
    #[value(name = "stall-8")]
    StallLong,
    /// CPU starvation for 10 s, with a reload.
    CpuStarvation,
    /// Slow logins for 10 s, with a reload.
    SlowLogins,
    /// No DNS for 10 s, with all links down for 1.5 s.
    DnsFailure,
}

impl Case {
    fn disturbance(self) -> (Disturbance, Duration) {
        let (disturbance, millis) = match self {
            Case::LinksShort => (Disturbance::LinksDown, 2500),
            Case::LinksMedium => (Disturbance::LinksDown, 5000),
            Case::LinksLong => (Disturbance::LinksDown, 8000),
            Case::StallMedium => (Disturbance::HostsStall, 5000),
            Case::StallLong => (Disturbance::HostsStall, 8000),
            Case::CpuStarvation => (Disturbance::CpuStarvation, 10_000),
            Case::SlowLogins => (Disturbance::SlowLogins, 10_000),
            Case::DnsFailure => (Disturbance::DnsFailure, 10_000),
        };
        (disturbance, Duration::from_millis(millis))
    }

    /// The row title in the report.
    pub fn title(self) -> String {
        let value = self.to_possible_value();
        let help = value.and_then(|value| value.get_help().map(ToString::to_string));
        help.unwrap_or_default()
    }
}

/// The result of one disturbance.
pub struct Cost {
    system: System,
    case: Case,
    /// The total time without a commit.
    pub outage: Duration,
    /// Whether a writer had to reconnect.
    pub has_lost_session: bool,
}

/// Disturbs a ready cluster under load. Fails if an acknowledged row is lost.
pub fn measure(deployment: &Deployment, case: Case, client_program: &Path) -> Result<Cost> {
    let (cluster, size) = (&deployment.cluster, deployment.size);
    let primary = deployment.prepare()?;
    let clients = Clients::start(cluster, size, WRITERS, client_program)?;
    let commit_after = |time: Duration| {
        poll("a commit", POLL_INTERVAL, || {
            Ok(clients.latest()?.filter(|commit| commit.at > time))
        })
    };
    let began = commit_after(commit_after(now())?.at + WARM_UP)?.at;
    let (disturbance, length) = case.disturbance();
    disturbance.run(cluster, primary, length)?;
    let resumed = commit_after(now()).context("writes did not resume")?;
    let last = commit_after(resumed.at + AFTERMATH)?;

    let times = clients.times(|commit| commit.is_writer() && commit.at >= began);
    let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
    let commits = clients.stop()?;
    let missing = clients::count_missing(cluster, last.member, size, &commits)?;
    ensure!(missing == 0, "{missing} acknowledged rows are missing");
    let is_reconnected = |commit: &Commit| commit.is_writer() && commit.connected > began;
    Ok(Cost {
        system: deployment.system,
        case,
        outage: gaps.filter(|gap| *gap >= SHORTEST_OUTAGE).sum(),
        has_lost_session: commits.iter().any(is_reconnected),
    })
}

/// Renders the results, with a column for each system.
pub fn table(cases: &[Case], systems: &[System], costs: &[Cost]) -> String {
    let titles: Vec<&str> = systems.iter().map(|system| system.title()).collect();
    let mut text = format!(
        "Median seconds without writes, and the rounds in which a session on the primary was lost:\n\n\
         | Event | {} |\n|---|{}\n",
        titles.join(" | "),
        "---|".repeat(systems.len())
    );
    for &case in cases {
        let cells: Vec<String> = systems
            .iter()
            .map(|system| cell(case, *system, costs))
            .collect();
        text.push_str(&format!("| {} | {} |\n", case.title(), cells.join(" | ")));
    }
    text
}

fn cell(case: Case, system: System, costs: &[Cost]) -> String {
    let rounds = || {
        costs
            .iter()
            .filter(|cost| cost.case == case && cost.system == system)
    };
    let Some(outage) = median(rounds().map(|cost| Some(cost.outage))) else {
        return "not measured".to_owned();
    };
    let seconds = outage.as_secs_f64();
    match rounds().filter(|cost| cost.has_lost_session).count() {
        0 => format!("{seconds:.1}"),
        lost => format!("{seconds:.1}, **lost in {lost} of {}**", rounds().count()),
    }
}
