//! Runs the trials of one event, beside writers through HAProxy and on each member.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::clients::writer::clock;
use cluster_tests::services::haproxy::{Proxy, WRITE_PORT};
use cluster_tests::{Cluster, WAIT_TIMEOUT, wait_until};

use super::Arguments;
use crate::roles::deployment::{self, Deployment, Variant};
use crate::roles::event::Event;
use crate::roles::method::{RETRY_DELAY, Size};
use crate::roles::{clients, trial};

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
    /// The time until every standby streams again.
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
        _ => Variant::default().lease,
    }
}

/// Runs all rounds of an event. Rounds completed before a failure are kept.
pub fn measure(event: Event, arguments: &Arguments) -> Result<Measured> {
    let mut builder = arguments.builder("bench");
    if event.affects_standby() {
        builder = builder.setting("k = 2");
    }
    let client_program = clients::compile()?;
    let from = clock();
    let cluster = deployment::start_matriarch(builder, Size::Small)?;
    cluster
        .wait_replicating(WAIT_TIMEOUT)
        .context("start the cluster")?;
    let mut measured = Measured {
        bootstrap: clock() - from,
        ..Measured::default()
    };
    let proxy = Proxy::start(&cluster)?;
    let variant = Variant {
        writers: arguments.writers,
        sync_standbys: match arguments.mode.as_str() {
            "async" => 0,
            _ if event.affects_standby() => 2,
            _ => 1,
        },
        lease: lease_of(&arguments.preset),
    };
    let mut deployment = Deployment::with_variant(cluster, variant)?;
    for number in 1..=arguments.rounds {
        match one_round(event, &mut deployment, &client_program) {
            Ok(round) => {
                eprintln!("{event:?} {number}/{}: {round:?}", arguments.rounds);
                measured.rounds.push(round);
            }
            Err(error) => {
                eprintln!("{event:?} {number}: {error:#}");
                let message: String = error.to_string().chars().take(80).collect();
                measured.failure = Some(format!("round {number}: {message}"));
                break;
            }
        }
    }
    drop(proxy);
    deployment.close(arguments.keep_logs || measured.failure.is_some())?;
    Ok(measured)
}

fn one_round(event: Event, deployment: &mut Deployment, client_program: &Path) -> Result<Round> {
    let primary = deployment.prepare()?;
    let (cluster, writers) = (&deployment.cluster, deployment.variant.writers);
    let mut options = cluster.writer_options(writers);
    options.servers = vec![("127.0.0.1".to_owned(), WRITE_PORT)];
    options.first = writers;
    options.retry_delay = RETRY_DELAY;
    let proxied = cluster.writers(&options);
    let pinned: Vec<_> = (0..cluster.members.len())
        .map(|member| cluster.pinned_writers(member, 1))
        .collect();
    let from = clock() + deployment.size.warm_up();
    let trial = trial::run(deployment, event, primary, client_program, false)?;
    let cluster = &deployment.cluster;
    let ended = clock();
    wait_until("a write through HAProxy", WAIT_TIMEOUT, || {
        proxied
            .newest_after(ended)
            .ok_or_else(|| cluster.describe())
    })?;
    let to = clock();
    let mut history = proxied.stop();
    let proxied = history.outage(from, to);
    for group in pinned {
        history.merge(group.stop());
    }
    let missing = cluster.missing(cluster.wait_replicating(WAIT_TIMEOUT)?, &history)?;
    let (overlap, late) = history.overlap();
    Ok(Round {
        direct: trial.outage,
        proxied,
        missing: trial.missing + missing.len(),
        overlap,
        late: late.len(),
        rejoin: trial.rejoin,
        first_renewal: match event {
            Event::DaemonKilled => Some(first_renewal(cluster, primary)?),
            _ => None,
        },
    })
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
