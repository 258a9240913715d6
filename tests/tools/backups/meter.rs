//! Measures the time, memory and scratch space of one operation.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cluster_tests::measure::usage::total_cpu_time;

use super::Tool;
use super::fixture::{Fixture, tree_bytes};

/// The cost of one operation. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    pub seconds: f64,
    /// Of the database host, which excludes the S3 server and the proxy.
    pub cpu_seconds: f64,
    /// The growth of the repository.
    pub stored: u64,
    pub requests: u64,
    pub worker_memory: u64,
    pub daemon_memory: u64,
    pub scratch: u64,
}

/// Runs `work` while other threads sample the host.
pub fn measure(fixture: &Fixture, tool: Tool, work: impl FnOnce() -> Result<()>) -> Result<Cost> {
    let member = fixture.member();
    let program = match tool {
        Tool::Matriarch => "clusterd-backup",
        Tool::PgBackRest => "pgbackrest",
    };
    let workers = || {
        let processes = member.host.processes().into_iter();
        processes
            .filter(move |(_, name)| name == program)
            .map(|(pid, _)| pid)
    };
    let memory = || workers().filter_map(peak_memory).sum::<u64>();
    let scratch = || {
        let unlinked: u64 = workers().map(unlinked_bytes).sum();
        tree_bytes(&member.state_dir()) + tree_bytes(&fixture.scratch()) + unlinked
    };
    let copy = || tree_bytes(&fixture.copies());
    let (stored, requests) = fixture.repository_totals(tool)?;
    let (scratch_before, copy_before) = (scratch(), copy());
    rustix::fs::syncfs(fs::File::open(&fixture.cluster.folder)?)?;
    let daemon = member.daemon_pid()?;
    fs::write(format!("/proc/{daemon}/clear_refs"), "5").context("reset the peak memory")?;
    let cpu_time = total_cpu_time(&member.host)?;

    let probes: [&(dyn Fn() -> u64 + Sync); 3] = [&memory, &scratch, &copy];
    let (elapsed, [worker_memory, scratch_peak, copy_peak]) = std::thread::scope(|scope| {
        let samplers = probes.map(|probe| {
            let (running, stop) = mpsc::channel();
            (running, scope.spawn(move || peak(probe, &stop)))
        });
        let began = Instant::now();
        let elapsed = work().map(|()| began.elapsed());
        let peaks = samplers.map(|(running, sampler)| {
            drop(running);
            sampler.join().expect("a probe does not panic")
        });
        (elapsed, peaks)
    });
    let seconds = elapsed?.as_secs_f64();
    let cpu_seconds = (total_cpu_time(&member.host)? - cpu_time).as_secs_f64();
    let (stored_after, requests_after) = fixture.repository_totals(tool)?;
    Ok(Cost {
        seconds,
        cpu_seconds,
        stored: stored_after.saturating_sub(stored),
        requests: requests_after - requests,
        worker_memory,
        daemon_memory: match tool {
            Tool::Matriarch => peak_memory(daemon).context("the daemon has exited")?,
            Tool::PgBackRest => 0,
        },
        scratch: scratch_peak.saturating_sub(scratch_before)
            + copy_peak.saturating_sub(copy_before.max(copy())),
    })
}

/// The highest value until `stop` is closed. A slow probe runs less often.
fn peak(probe: impl Fn() -> u64, stop: &Receiver<()>) -> u64 {
    let mut peak = 0;
    loop {
        let began = Instant::now();
        peak = peak.max(probe());
        let pause = (50 * began.elapsed()).clamp(Duration::from_millis(50), Duration::from_secs(1));
        if stop.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return peak.max(probe());
        }
    }
}

/// `None` if the process has exited.
fn peak_memory(pid: i32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

/// The size of a process's temporary files that have no name.
fn unlinked_bytes(pid: i32) -> u64 {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    let files = descriptors.filter_map(|entry| fs::metadata(entry.path()).ok());
    files
        .filter(|file| file.nlink() == 0)
        .map(|file| file.len())
        .sum()
}
