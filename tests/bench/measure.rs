//! Runs the rounds of one event: start writers, inject the fault, recover and compare.

use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::clients::writer::{clock, require_no_overlap};
use cluster_tests::services::haproxy::{Proxy, WRITE_PORT};
use cluster_tests::{Cluster, History, WAIT_TIMEOUT, wait_until};

use crate::Arguments;
use crate::event::Event;

/// The longest wait for writes to resume after a fault.
const HORIZON: Duration = Duration::from_secs(90);

/// The result of one round.
#[derive(Clone, Debug)]
pub struct Round {
    /// The longest time without an acknowledgement for the direct writers.
    pub direct: Duration,
    /// The same for the writers through HAProxy.
    pub proxied: Duration,
    /// Acknowledged rows that the primary no longer has.
    pub missing: usize,
    /// Time during which two primaries acknowledged.
    pub overlap: Duration,
    /// Rows acknowledged too late, when there was an overlap.
    pub late: usize,
    /// From the repair until every standby streams again.
    pub rejoin: Duration,
    /// From the restart of the primary's daemon to its first successful lease renewal.
    pub first_renewal: Option<Duration>,
}

/// The results of one event.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// The completed rounds.
    pub rounds: Vec<Round>,
    /// From the start of three empty hosts to a primary with two streaming standbys.
    pub bootstrap: Duration,
    /// The error that ended the rounds early.
    pub failure: Option<String>,
}

/// The documented lease duration of a preset.
fn lease_of(preset: &str) -> Duration {
    match preset {
        "fast" => Duration::from_millis(1250),
        "wan" => Duration::from_secs(12),
        _ => Duration::from_secs(3),
    }
}

/// Runs all rounds of an event. Rounds completed before a failure are kept.
pub fn measure(event: Event, arguments: &Arguments) -> Result<Measured> {
    let mut builder = arguments.builder("bench");
    if event.affects_standby() {
        builder = builder.setting("k = 2");
    }
    let mut cluster = builder.make()?;
    let from = clock();
    cluster.start_all()?;
    cluster
        .wait_healthy(WAIT_TIMEOUT)
        .context("start the cluster")?;
    let mut measured = Measured {
        bootstrap: clock() - from,
        ..Measured::default()
    };
    let proxy = Proxy::start(&cluster)?;
    for number in 1..=arguments.rounds {
        match one_round(event, arguments, &mut cluster) {
            Ok(round) => {
                eprintln!("{event:?} {number}/{}: {round:?}", arguments.rounds);
                measured.rounds.push(round);
            }
            Err(error) => {
                eprintln!("{event:?} {number}: {error:#}");
                let message: String = error.to_string().chars().take(80).collect();
                measured.failure = Some(format!("round {number}: {message}"));
                return Ok(measured);
            }
        }
    }
    drop(proxy);
    cluster.expect_error("");
    if !arguments.keep_logs {
        cluster.finish()?;
    }
    Ok(measured)
}

fn one_round(event: Event, arguments: &Arguments, cluster: &mut Cluster) -> Result<Round> {
    let primary = arguments.wait_ready(event, cluster)?;
    let victim = event.victim(cluster, primary);
    cluster.sql(primary, "DROP TABLE IF EXISTS written")?;
    let direct = cluster.start_writers(arguments.writers)?;
    let mut options = cluster.writer_options(arguments.writers);
    options.servers = vec![("127.0.0.1".to_owned(), WRITE_PORT)];
    options.first = 500;
    let proxied = cluster.writers(&options);
    let pinned: Vec<_> = (0..cluster.members.len())
        .map(|member| cluster.pinned_writers(member, 1))
        .collect();
    let busy = clock();
    wait_until("the writers to warm up", WAIT_TIMEOUT, || {
        let (one, two) = (direct.count(), proxied.count());
        let is_warm = one > 200 && two > 200 && clock() - busy > Duration::from_secs(1);
        if is_warm {
            Ok(())
        } else {
            Err(format!("{one} and {two} rows"))
        }
    })?;
    let from = clock();
    event.inject(cluster, victim)?;
    let over = from + event.duration(lease_of(&arguments.preset));
    wait_until("direct and proxied writes after the fault", HORIZON, || {
        // The fault's duration has passed, and both groups have written within the last 500 ms.
        let settled = clock()
            .checked_sub(Duration::from_millis(500))
            .unwrap_or_default();
        let is_back = |newest: Option<cluster_tests::clients::writer::Row>| newest.is_some();
        if clock() > over
            && is_back(direct.newest_after(settled))
            && is_back(proxied.newest_after(settled))
        {
            Ok(())
        } else {
            Err(cluster.describe())
        }
    })?;
    let repaired = clock();
    event.repair(cluster, victim)?;
    let to = clock();
    let (direct, proxied) = (direct.stop(), proxied.stop());
    let mut all = History::default();
    let mut round = Round {
        direct: direct.outage(from, to),
        proxied: proxied.outage(from, to),
        missing: 0,
        overlap: Duration::ZERO,
        late: 0,
        rejoin: to - repaired,
        first_renewal: match event {
            Event::DaemonKilled => Some(first_renewal(cluster, primary)?),
            _ => None,
        },
    };
    all.merge(direct);
    all.merge(proxied);
    for group in pinned {
        all.merge(group.stop());
    }
    let primary = cluster.wait_healthy(WAIT_TIMEOUT)?;
    round.missing = cluster.missing(primary, &all)?.len();
    let (overlap, late) = all.overlap();
    (round.overlap, round.late) = (overlap, late.len());
    if let Err(error) = require_no_overlap(&all) {
        eprintln!("{error:#}");
    }
    Ok(round)
}

/// Reads the time to the first lease renewal from the member's metrics.
fn first_renewal(cluster: &Cluster, member: usize) -> Result<Duration> {
    let metrics = cluster.get(member, "/metrics")?.body;
    let seconds = metrics
        .lines()
        .find_map(|line| line.strip_prefix("clusterd_first_renewal_seconds"))
        .and_then(|rest| rest.split_whitespace().last()?.parse().ok())
        .context("the metric clusterd_first_renewal_seconds is missing")?;
    Ok(Duration::from_secs_f64(seconds))
}
