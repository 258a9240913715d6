//! Measures one event on one cluster, the same way for every system.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::measure::commits::{self, WINDOW};
use cluster_tests::measure::timeline::Timeline;
use cluster_tests::{Cluster, wait_until};

use super::clients::{self, Clients, Commit, now};
use super::deployment::Deployment;
use super::event::Event;
use super::method::{SETTLING, Size, System, TIMEOUT};
use super::session::{Session, poll};

/// The polling interval for commits and for the rejoin, and so the resolution of the rejoin time.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How far the timeline extends beyond the outage.
const TIMELINE_TAIL: Duration = Duration::from_millis(200);

/// Returns a row once both standbys have caught up. A clone's WAL stream does not count.
const BOTH_STREAM: &str = "SELECT 1 FROM pg_stat_replication \
     WHERE state = 'streaming' AND application_name <> 'pg_basebackup' \
     HAVING count(DISTINCT client_addr) = 2";

/// The result of one event.
#[derive(Debug)]
pub struct Trial {
    /// What was measured.
    pub system: System,
    /// What happened.
    pub event: Event,
    /// The longest gap between the writers' commits.
    pub outage: Duration,
    /// From the start of the outage until throughput was back; `None` if not within the limit.
    pub recovery: Option<Duration>,
    /// From the start of the outage, or from the repair of a lasting fault, until both standbys stream.
    pub rejoin: Duration,
    /// Commits per second before the event.
    pub rate_before: f64,
    /// Whether the old primary was restarted instead of replaced.
    pub is_restart: bool,
    /// Acknowledged rows that the primary lacks.
    pub missing: usize,
    /// The length of each phase of the outage; empty except for Matriarch.
    pub phases: Vec<Option<Duration>>,
}

/// Warms up, causes the event, and follows the cluster until it is complete again. `old` is the
/// primary that [`Deployment::prepare`] returned.
pub fn run(
    deployment: &mut Deployment,
    event: Event,
    old: usize,
    client_program: &Path,
    shows_timeline: bool,
) -> Result<Trial> {
    let (system, size) = (deployment.system, deployment.size);

    let clients = Clients::start(
        &deployment.cluster,
        size,
        deployment.variant.writers,
        client_program,
    )?;
    poll("the first commit", POLL_INTERVAL, || clients.latest())?;
    std::thread::sleep(size.warm_up());
    ensure!(
        primary(&clients)? == old,
        "the primary changed during the warm-up"
    );

    let fault = now();
    let request = deployment.inject(event, old)?;
    let mut rejoin_time = None;
    let mut repaired = None;
    if let Some(duration) = event.duration(deployment.variant.lease) {
        std::thread::sleep(duration);
        let at = now();
        deployment.repair(event, old, primary(&clients)?)?;
        deployment.cluster.wait_replicating(TIMEOUT)?;
        (repaired, rejoin_time) = (Some(at), Some(now().saturating_sub(at)));
    }
    // Sessions may outlive a fault with a duration, so a commit after its repair counts instead.
    let is_resumed =
        |commit: &Commit| repaired.map_or(commit.connected > fault, |at| commit.at > at);
    let new = wait_for_writes(&clients, is_resumed, &request)?;
    ensure!(
        new != old || !matches!(event, Event::Switchover | Event::HostLost),
        "the primary did not change"
    );
    // A lost host stays away until throughput has recovered. Otherwise both proceed together.
    let mut rejoined = None;
    if repaired.is_none() && event != Event::HostLost {
        rejoined = Some(rejoin(deployment, &clients, event, old)?);
    }
    let outage = find_outage(&clients, fault, is_resumed)?;
    let reference = fault - size.reference_period()..fault;
    let rate_before = commits::rate(&load_times(&clients, size), &reference);
    ensure!(rate_before > 0.0, "no commits before the event");
    let recovered = wait_for_throughput(&clients, size, outage.end, rate_before)?;
    let rejoin_time = match (rejoin_time, rejoined) {
        (Some(time), _) => time,
        (None, Some(at)) => at.saturating_sub(outage.start),
        (None, None) => {
            let returned = now();
            rejoin(deployment, &clients, event, old)?.saturating_sub(returned)
        }
    };
    match request.recv_timeout(TIMEOUT) {
        Ok(error) => return Err(error),
        Err(RecvTimeoutError::Timeout) => bail!("the switchover request did not return"),
        Err(RecvTimeoutError::Disconnected) => {}
    }

    let (cluster, last_primary) = (&deployment.cluster, primary(&clients)?);
    let missing = clients::count_missing(cluster, last_primary, size, &clients.stop()?)?;
    let mut phases = Vec::new();
    if system == System::Matriarch {
        let timeline = read_logs(cluster, &(fault..outage.end + TIMELINE_TAIL))?;
        phases = timeline.phases(&outage);
        if shows_timeline {
            let (title, lines) = (event.title(), timeline.render(outage.start));
            println!("{title}, in milliseconds from the start of the outage:\n{lines}");
        }
    }
    Ok(Trial {
        system,
        event,
        outage: outage.end - outage.start,
        recovery: recovered.map(|at| at - outage.start),
        rejoin: rejoin_time,
        rate_before,
        is_restart: new == old,
        missing,
        phases,
    })
}

/// The member that acknowledged the newest commit.
fn primary(clients: &Clients) -> Result<usize> {
    Ok(clients.latest()?.context("no commit")?.member)
}

/// Waits for a commit that shows that writes have resumed, and returns its server.
fn wait_for_writes(
    clients: &Clients,
    is_resumed: impl Fn(&Commit) -> bool,
    request: &Receiver<anyhow::Error>,
) -> Result<usize> {
    poll("writes to resume", POLL_INTERVAL, || {
        if let Ok(error) = request.try_recv() {
            return Err(error);
        }
        let resumed = clients.latest()?.filter(&is_resumed);
        Ok(resumed.map(|commit| commit.member))
    })
}

/// Waits until writes have settled after resuming, and returns the longest gap since the fault.
fn find_outage(
    clients: &Clients,
    fault: Duration,
    is_resumed: impl Fn(&Commit) -> bool,
) -> Result<Range<Duration>> {
    let resumed = clients.times(|commit| commit.is_writer() && is_resumed(commit));
    let settled = *resumed.first().context("writes did not resume")? + SETTLING;
    poll("writes to continue", POLL_INTERVAL, || {
        Ok(clients.latest()?.filter(|commit| commit.at > settled))
    })?;
    let times = clients.times(Commit::is_writer);
    commits::longest_gap(&times, &(fault..settled)).context("no commit before the event")
}

/// The commits that count as throughput: those of the pgbench clients if there are any.
fn load_times(clients: &Clients, size: Size) -> Vec<Duration> {
    clients.times(|commit| size != Size::Large || !commit.is_writer())
}

/// Returns the time at which throughput recovered, or `None` if it did not within the limit.
fn wait_for_throughput(
    clients: &Clients,
    size: Size,
    resumed: Duration,
    rate_before: f64,
) -> Result<Option<Duration>> {
    let deadline = resumed + size.recovery_limit();
    let recovered = poll("throughput to recover", WINDOW, || {
        let is_over = now() > deadline + WINDOW;
        let found = commits::recovered_at(&load_times(clients, size), resumed, rate_before);
        Ok((is_over || found.is_some()).then_some(found))
    })?;
    Ok(recovered.filter(|at| *at <= deadline))
}

/// Repairs the `old` primary, and returns the time at which both standbys stream.
fn rejoin(
    deployment: &mut Deployment,
    clients: &Clients,
    event: Event,
    old: usize,
) -> Result<Duration> {
    let new = primary(clients)?;
    deployment.repair(event, old, new)?;
    let cluster = &deployment.cluster;
    // A session that was starting during the promotion can commit before new ones are admitted.
    let session = wait_until("a session on the new primary", TIMEOUT, || {
        Session::open(cluster, new).map_err(|error| format!("{error:#}"))
    })?;
    session.wait_for_row(cluster, BOTH_STREAM, POLL_INTERVAL)?;
    Ok(now())
}

/// Merges the logs of the first writer, the daemons and the servers.
fn read_logs(cluster: &Cluster, period: &Range<Duration>) -> Result<Timeline> {
    let mut files = vec![("client".to_owned(), clients::log(cluster))];
    for member in &cluster.members {
        let server_log = member.state_dir().join("postgres/postgresql.log");
        files.push((format!("{} clusterd", member.name), member.log()));
        files.push((format!("{} postgres", member.name), server_log));
    }
    let mut timeline = Timeline::default();
    for (source, file) in files {
        let bytes = fs::read(&file).with_context(|| format!("read {}", file.display()))?;
        timeline.add(&source, &String::from_utf8_lossy(&bytes), period);
    }
    Ok(timeline)
}
