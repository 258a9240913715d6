//! Measures the CPU time and resident memory of a host's processes.

use std::time::Duration;

use anyhow::{Context, Result};

use crate::cluster::host::Host;

/// The names of a member's Matriarch processes.
pub const DAEMON_PROCESSES: &[&str] = &["clusterd", "clusterd-guard"];

/// The total resource usage of a set of processes.
#[derive(Clone, Copy, Debug, Default)]
pub struct ResourceUsage {
    /// CPU time.
    pub cpu_time: Duration,
    /// Resident memory, in bytes.
    pub resident: u64,
}

/// The usage so far of the processes with these names. Fails if one exits meanwhile.
pub fn of_host(host: &Host, names: &[&str]) -> Result<ResourceUsage> {
    let mut sum = ResourceUsage::default();
    for (pid, name) in host.processes() {
        if names.contains(&name.as_str()) {
            let usage =
                of_process(pid).with_context(|| format!("read the resource usage of {name}"))?;
            sum.cpu_time += usage.cpu_time;
            sum.resident += usage.resident;
        }
    }
    Ok(sum)
}

/// The CPU time so far of all processes of a host, including those that have exited.
pub fn total_cpu_time(host: &Host) -> Result<Duration> {
    let stat = std::fs::read_to_string(host.cgroup.join("cpu.stat")).context("read cpu.stat")?;
    let usage = stat
        .lines()
        .find_map(|line| line.strip_prefix("usage_usec "));
    Ok(Duration::from_micros(
        usage.context("no usage in cpu.stat")?.parse()?,
    ))
}

fn of_process(pid: i32) -> Result<ResourceUsage> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields: Vec<&str> = stat
        .rsplit_once(')')
        .context("no process name in /proc/PID/stat")?
        .1
        .split_whitespace()
        .collect();
    let number = |index: usize| fields.get(index).and_then(|text| text.parse::<u64>().ok());
    // Fields 14 and 15 of proc(5), in ticks of 10 ms; 24 is pages of 4 KiB.
    let ticks = number(11)
        .zip(number(12))
        .map(|(user, system)| user + system)
        .context("times")?;
    let pages = number(21).context("resident pages")?;
    Ok(ResourceUsage {
        cpu_time: Duration::from_millis(10 * ticks),
        resident: 4096 * pages,
    })
}
