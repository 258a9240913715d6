//! Measures the CPU time and resident memory of a host's processes.

use std::time::Duration;

use anyhow::{Context, Result};

use crate::host::Host;

/// The names of a member's Matriarch processes.
pub const OURS: &[&str] = &["clusterd", "clusterd-guard"];

/// The total resource usage of a set of processes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// CPU time.
    pub busy: Duration,
    /// Resident memory, in bytes.
    pub resident: u64,
}

/// The usage so far of the processes with these names. Fails if one exits meanwhile.
pub fn of_host(host: &Host, names: &[&str]) -> Result<Cost> {
    let mut sum = Cost::default();
    for (pid, name) in host.processes() {
        if names.contains(&name.as_str()) {
            let usage =
                of_process(pid).with_context(|| format!("read the resource usage of {name}"))?;
            sum.busy += usage.busy;
            sum.resident += usage.resident;
        }
    }
    Ok(sum)
}

fn of_process(pid: i32) -> Result<Cost> {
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
    Ok(Cost {
        busy: Duration::from_millis(10 * ticks),
        resident: 4096 * pages,
    })
}
