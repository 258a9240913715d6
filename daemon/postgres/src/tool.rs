//! Runs PostgreSQL's tools: long-running ones through the supervisor, short read-only ones
//! directly.
//!
//! The environment is built from scratch, so that no variable of the daemon (a password, a locale)
//! leaks into a tool. Long-running tools write to a file, so they never block on a pipe.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use cluster_host::user::Owner;
use tokio::process::Command;

use crate::supervisor::{Program, ToolExit};
use crate::{Error, Postgres};

/// The result of a short tool.
#[derive(Clone, Debug)]
pub struct ToolOutput {
    /// Whether it exited with code 0.
    pub success: bool,
    /// stdout.
    pub stdout: String,
    /// stderr.
    pub stderr: String,
}

/// The environment of every tool.
pub fn environment(extra: &[(&str, &str)]) -> Vec<(String, String)> {
    let mut env: Vec<(String, String)> = [
        ("PATH", "/usr/local/bin:/usr/bin:/bin"),
        ("LC_ALL", "C"),
        ("TZ", "UTC"),
        ("HOME", "/nonexistent"),
    ]
    .iter()
    .chain(extra)
    .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
    .collect();
    // A manually installed PostgreSQL may need the operator's library path.
    if let Ok(path) = std::env::var("LD_LIBRARY_PATH") {
        env.push(("LD_LIBRARY_PATH".to_owned(), path));
    }
    env
}

/// A command prepared to run as PostgreSQL's user.
pub fn command(program: &Path, owner: Owner) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .envs(environment(&[]))
        .current_dir("/")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    if owner.is_other_user {
        command.gid(owner.gid).uid(owner.uid);
    }
    command
}

impl Postgres {
    /// The path of a PostgreSQL binary.
    pub(crate) fn program(&self, name: &str) -> PathBuf {
        self.options().bin_dir.join(name)
    }

    /// Runs a short read-only tool and returns its output.
    pub(crate) async fn read_tool(&self, name: &str, args: &[String]) -> Result<ToolOutput, Error> {
        let limit = self.limits().short_tool;
        let mut command = command(&self.program(name), self.owner());
        command
            .args(args)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let output = tokio::time::timeout(limit, command.output())
            .await
            .map_err(|_| Error::ToolTimedOut {
                tool: name.to_owned(),
                limit,
            })?
            .map_err(|source| Error::RunTool {
                tool: name.to_owned(),
                source,
            })?;
        Ok(ToolOutput {
            success: output.status.success(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// Runs a long-running tool through the supervisor. Returns its output if it exits with code 0.
    pub(crate) async fn run_tool(
        &self,
        name: &str,
        args: Vec<String>,
        limit: Option<Duration>,
    ) -> Result<String, Error> {
        self.run_program(name, self.program(name), args, limit)
            .await
    }

    /// Like `run_tool`, for any executable. `name` is used in messages and for the log file.
    pub(crate) async fn run_program(
        &self,
        name: &str,
        program: PathBuf,
        args: Vec<String>,
        limit: Option<Duration>,
    ) -> Result<String, Error> {
        let output = self.state_path(&format!("{name}.log"));
        crate::durable_file::write(&output, b"", 0o600, self.owner())?;
        let mut env = environment(&[]);
        if name == "initdb" {
            // initdb chooses the cluster's time zone, which should be the host's.
            env.retain(|(key, _)| key != "TZ");
        }
        let program = Program {
            program,
            args,
            env,
            output: output.clone(),
        };
        let exit = self.supervisor().run_tool(program, limit).await?;
        let log = crate::durable_file::read_lossy(&output)?.unwrap_or_default();
        match exit {
            ToolExit::Code(0) => Ok(log),
            ToolExit::TimedOut => Err(Error::ToolTimedOut {
                tool: name.to_owned(),
                limit: limit.unwrap_or_default(),
            }),
            ToolExit::Code(_) | ToolExit::Signal(_) => Err(Error::ToolFailed {
                tool: name.to_owned(),
                exit,
                output: tail(&log),
            }),
        }
    }
}

/// The last lines of a program's output, preceded by its first error if that came earlier.
pub fn tail(text: &str) -> String {
    const LINES: usize = 6;
    let lines = text.split(['\n', '\r']).map(str::trim);
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    let (earlier, last) = lines.split_at(lines.len().saturating_sub(LINES));
    let severities = ["PANIC: ", "FATAL: ", "ERROR: ", ": error: ", ": fatal: "];
    let cause = earlier
        .iter()
        .find(|line| severities.iter().any(|word| line.contains(word)));
    let shown: Vec<&str> = cause.into_iter().chain(last).copied().collect();
    shown.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_output_does_not_hide_the_error() {
        let output = "start\nFATAL:  no space\n1\r2\r3\r4\r5\r6\r7\n";
        assert_eq!(tail(output), "FATAL:  no space; 2; 3; 4; 5; 6; 7");
    }
}
