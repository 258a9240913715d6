//! Runs PostgreSQL's command-line tools.

use std::process::{Output, Stdio};

use anyhow::{Context, Result};
use tokio::process::Command;

/// The number of output lines that an error repeats.
pub const LINES: usize = 20;

/// Runs a command to completion, and kills it if cancelled.
pub async fn output(command: &mut Command) -> Result<Output> {
    let program = command.as_std().get_program().to_owned();
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await;
    output.with_context(|| format!("could not run {}", program.display()))
}

pub fn require_success(program: &str, result: &Output) -> Result<()> {
    anyhow::ensure!(result.status.success(), lines(program, result).join("; "));
    Ok(())
}

/// A command's output, as one problem per line.
pub fn lines(program: &str, result: &Output) -> Vec<String> {
    let text = [&result.stdout[..], &result.stderr[..]].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    let all: Vec<&str> = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    let mut found: Vec<String> = all
        .iter()
        .take(LINES)
        .map(|line| format!("{program}: {line}"))
        .collect();
    if all.len() > LINES {
        found.push(format!("{program}: and {} more lines", all.len() - LINES));
    }
    if found.is_empty() {
        found.push(format!("{program}: failed with {}", result.status));
    }
    found
}
