//! Runs pgbench in pairs, alternating between the two clusters.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::host::Host;
use cluster_tests::measure::usage;
use cluster_tests::measure::usage::DAEMON_PROCESSES;
use cluster_tests::{Cluster, WAIT_TIMEOUT};

use super::plain::Plain;
use super::{Arguments, Mode};

/// The result of one pgbench run, or of its combined slices.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    /// Transactions per second, excluding connection time.
    pub tps: f64,
    /// Mean latency, milliseconds.
    pub latency_ms: f64,
}

impl Run {
    /// Combines slices of equal length; latency is weighted by transactions.
    fn of(slices: &[Run]) -> Run {
        let total: f64 = slices.iter().map(|slice| slice.tps).sum();
        let waited: f64 = slices
            .iter()
            .map(|slice| slice.tps * slice.latency_ms)
            .sum();
        Run {
            tps: total / slices.len() as f64,
            latency_ms: waited / total,
        }
    }
}

/// One run on each cluster.
#[derive(Clone, Debug)]
pub struct Pair {
    /// On plain PostgreSQL.
    pub plain: Run,
    /// On Matriarch.
    pub ours: Run,
}

/// All pairs of a mode.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// The durability mode.
    pub mode: Mode,
    /// The pairs.
    pub pairs: Vec<Pair>,
    /// The share of one core that the idle daemons and guards used while plain PostgreSQL was
    /// measured.
    pub idle_share: f64,
    /// File system of the data directories.
    pub volume: String,
}

/// Both sides of a campaign.
struct Sides<'a> {
    arguments: &'a Arguments,
    mode: Mode,
    ours: Cluster,
    plain: Plain,
    /// The daemons' CPU time while plain PostgreSQL was measured, and the elapsed time.
    idle: (Duration, Duration),
}

/// Creates both clusters and measures all pairs of a mode.
pub fn run(mode: Mode, arguments: &Arguments) -> Result<Campaign> {
    let k = arguments.num_sync(mode);
    let builder = arguments.builder("bench-ours").mode(mode.as_str());
    let builder = match mode {
        Mode::Async => builder,
        Mode::Sync => builder.setting(&format!("k = {k}")),
    };
    let ours = builder.start().context("start the Matriarch cluster")?;
    let primary = wait_ready(mode, arguments, &ours)?;
    let plain = Plain::start(arguments, &ours, primary, k)?;
    let mut campaign = Campaign {
        mode,
        pairs: Vec::new(),
        idle_share: 0.0,
        volume: volume_of(&ours)?,
    };
    for (side, index) in [(&plain.hosts, 0), (&ours, primary)] {
        let scale = arguments.scale.to_string();
        pgbench(side, index, &["-i", "-q", "-s", &scale]).context("fill")?;
        measure(side, index, arguments, arguments.warm)?;
    }
    let mut sides = Sides {
        arguments,
        mode,
        ours,
        plain,
        idle: Default::default(),
    };
    if arguments.alone {
        sides.stop_ours()?;
        sides.plain.stop()?;
    }
    for number in 0..arguments.pairs {
        let pair = sides.pair(number % 2 == 1)?;
        let (mode_name, total) = (mode.as_str(), arguments.pairs);
        eprintln!("{mode_name} {}/{total}: {pair:?}", number + 1);
        campaign.pairs.push(pair);
    }
    campaign.idle_share = sides.idle.0.as_secs_f64() / sides.idle.1.as_secs_f64();
    sides.ours.expect_error("");
    sides.ours.remove()?;
    sides.plain.hosts.remove()?;
    Ok(campaign)
}

/// Waits until both standbys stream and, in `sync` mode, are in the sync quorum, which the second
/// joins after 30 seconds. Returns the primary.
fn wait_ready(mode: Mode, arguments: &Arguments, ours: &Cluster) -> Result<usize> {
    let standbys = ours.database_count() - 1;
    match arguments.num_sync(mode) {
        0 => ours.wait_replicating(WAIT_TIMEOUT),
        k => ours.wait_synchronous(k, standbys, 2 * WAIT_TIMEOUT),
    }
}

impl Sides<'_> {
    fn pair(&mut self, ours_first: bool) -> Result<Pair> {
        let (mut plain, mut ours) = (Vec::new(), Vec::new());
        let ready = if self.arguments.alone {
            None
        } else {
            let ready = self.ready()?;
            checkpoint(&self.ours, ready.0)?;
            checkpoint(&self.plain.hosts, 0)?;
            Some(ready)
        };
        for slice in 0..self.arguments.slices() {
            // Swap the order in each slice, so that drift affects both sides equally.
            let ours_now = ours_first == (slice % 2 == 0);
            if ours_now {
                ours.push(self.on_ours(ready.as_ref())?);
            }
            plain.push(self.on_plain()?);
            if !ours_now {
                ours.push(self.on_ours(ready.as_ref())?);
            }
        }
        if let Some(before) = &ready {
            self.require_unchanged(before)?;
        }
        Ok(Pair {
            plain: Run::of(&plain),
            ours: Run::of(&ours),
        })
    }

    /// Waits until the Matriarch cluster is ready; returns its primary and
    /// `synchronous_standby_names`.
    fn ready(&self) -> Result<(usize, String)> {
        let primary = wait_ready(self.mode, self.arguments, &self.ours)?;
        Ok((primary, self.ours.sync_standby_names(primary)?.text))
    }

    /// A change of primary or sync quorum would invalidate the measurement.
    fn require_unchanged(&self, before: &(usize, String)) -> Result<()> {
        let now = self.ours.sync_standby_names(before.0)?.text;
        ensure!(
            self.ours.primaries() == [before.0] && now == before.1,
            "the primary or the sync quorum changed: {now:?}, {}",
            self.ours.describe()
        );
        Ok(())
    }

    fn on_plain(&mut self) -> Result<Run> {
        if self.arguments.alone {
            self.plain.start_again(self.arguments.num_sync(self.mode))?;
            measure(&self.plain.hosts, 0, self.arguments, self.arguments.warm)?;
            checkpoint(&self.plain.hosts, 0)?;
        }
        let (from, before) = (clock(), busy(&self.ours)?);
        let run = measure(&self.plain.hosts, 0, self.arguments, self.arguments.slice())?;
        self.idle.0 += busy(&self.ours)?.saturating_sub(before);
        self.idle.1 += clock() - from;
        if self.arguments.alone {
            self.plain.stop()?;
        }
        Ok(run)
    }

    /// Runs no status queries around a slice, because the plain cluster gets none either.
    fn on_ours(&mut self, ready: Option<&(usize, String)>) -> Result<Run> {
        if let Some((primary, _)) = ready {
            return measure(&self.ours, *primary, self.arguments, self.arguments.slice());
        }
        self.ours.start_all()?;
        let before = self.ready()?;
        measure(&self.ours, before.0, self.arguments, self.arguments.warm)?;
        checkpoint(&self.ours, before.0)?;
        let run = measure(&self.ours, before.0, self.arguments, self.arguments.slice())?;
        self.require_unchanged(&before)?;
        self.stop_ours()?;
        Ok(run)
    }

    /// Kills all hosts.
    fn stop_ours(&mut self) -> Result<()> {
        self.ours.members.iter_mut().try_for_each(|m| m.kill_host())
    }
}

/// Keeps a run from paying for the previous run's checkpoint.
fn checkpoint(side: &Cluster, index: usize) -> Result<()> {
    side.sql(index, "CHECKPOINT").map(|_| ())
}

fn measure(side: &Cluster, index: usize, arguments: &Arguments, seconds: u64) -> Result<Run> {
    let options = [
        "-c".to_owned(),
        arguments.clients.to_string(),
        "-j".to_owned(),
        arguments.threads.to_string(),
        "-T".to_owned(),
        seconds.to_string(),
    ];
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    parse(&pgbench(side, index, &options)?)
}

fn pgbench(side: &Cluster, index: usize, options: &[&str]) -> Result<String> {
    let member = &side.members[index];
    let mut command = side.clients.command(&member.bin.join("pgbench"));
    command.env("PGPASSWORD", cluster_tests::cluster::config::PASSWORD);
    command.args(["-h", &member.host.address, "-U", "postgres"]);
    command.args(options).arg("postgres");
    Host::run(command)
}

fn parse(output: &str) -> Result<Run> {
    let number = |label: &str| {
        let line = output.lines().find_map(|line| line.strip_prefix(label));
        let word = line.and_then(|rest| rest.split_whitespace().next());
        word.and_then(|word| word.parse::<f64>().ok())
            .with_context(|| format!("no {label:?} in: {output}"))
    };
    let failed = number("number of failed transactions: ").unwrap_or(0.0);
    ensure!(failed == 0.0, "transactions failed: {output}");
    Ok(Run {
        tps: number("tps = ")?,
        latency_ms: number("latency average = ")?,
    })
}

/// The total CPU time of the daemons and guards so far.
fn busy(ours: &Cluster) -> Result<Duration> {
    let costs = ours
        .members
        .iter()
        .map(|m| usage::of_host(&m.host, DAEMON_PROCESSES));
    costs.map(|cost| Ok(cost?.cpu_time)).sum()
}

fn volume_of(ours: &Cluster) -> Result<String> {
    let mut stat = std::process::Command::new("stat");
    stat.args(["-f", "-c", "%T"]).arg(&ours.folder);
    Ok(Host::run(stat)?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_pgbench_output_and_rejects_failed_runs() {
        let output = "number of clients: 8\nnumber of failed transactions: 0 (0.000%)\n\
                    latency average = 9.811 ms\ninitial connection time = 14.1 ms\n\
                    tps = 815.4 (without initial connection time)\n";
        let run = parse(output).expect("valid output");
        assert!((run.tps - 815.4).abs() < 1e-9 && (run.latency_ms - 9.811).abs() < 1e-9);
        assert!(parse(&output.replace("transactions: 0", "transactions: 3")).is_err());
        assert!(parse("").is_err());
    }

    #[test]
    fn slices_are_combined_into_one_run() {
        let slice = |tps, latency_ms| Run { tps, latency_ms };
        let run = Run::of(&[slice(1000.0, 8.0), slice(3000.0, 2.0)]);
        assert!((run.tps - 2000.0).abs() < 1e-9 && (run.latency_ms - 3.5).abs() < 1e-9);
    }
}
