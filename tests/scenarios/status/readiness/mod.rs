//! Failover readiness checks, `doctor` and `status`.

mod after_change;
mod differences;
mod local;
mod new_primary;
mod preset;
mod state_volume;
mod status;
pub mod verdict;

use std::process::Command;

use anyhow::{Context, Result};
use cluster_tests::{Cluster, WAIT_TIMEOUT, orphans, wait_until};
use serde_json::Value;

/// How a command ended.
#[derive(Debug)]
struct Ended {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

fn run(mut command: Command) -> Result<Ended> {
    let output = orphans::output(&mut command)?;
    Ok(Ended {
        code: output.status.code(),
        stdout: String::from_utf8(output.stdout)?,
        stderr: String::from_utf8(output.stderr)?,
    })
}

fn ctl(cluster: &Cluster, arguments: &[&str]) -> Result<Ended> {
    run(cluster.ctl_command(arguments)?)
}

fn json(cluster: &Cluster, arguments: &[&str]) -> Result<Value> {
    let ended = ctl(cluster, &[arguments, &["-o", "json"]].concat())?;
    serde_json::from_str(&ended.stdout).with_context(|| format!("{ended:?}"))
}

fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    wait_until(what, WAIT_TIMEOUT, || {
        attempt().map_err(|error| format!("{error:#}"))
    })
}

/// Waits until `doctor` reports this result with `text` in its message. `member` is empty for the cluster.
pub(crate) fn wait_check(
    cluster: &Cluster,
    member: &str,
    name: &str,
    result: &str,
    text: &str,
) -> Result<()> {
    let start = format!("{member}\t{name}\t{result}\t");
    eventually(&format!("{start}{text}"), || {
        let ended = ctl(cluster, &["doctor", "-o", "tsv"])?;
        let mut rows = ended.stdout.lines();
        let is_there = rows.any(|row| row.starts_with(&start) && row.contains(text));
        anyhow::ensure!(
            is_there && (result == "passed" || ended.code == Some(8)),
            "{ended:?}"
        );
        Ok(())
    })
}
