//! Runs PostgreSQL's tools: long-running ones through the supervisor, short read-only ones
//! directly.
//!
//! The environment is built from scratch, so that no variable of the daemon (a password, a locale)
//! leaks into a tool. Long-running tools write to a file, so they never block on a pipe.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cluster_backup::format::restore_messages::RestoreMessage;
use cluster_host::user::Owner;
use parking_lot::Mutex;
use tokio::process::Command;

use crate::supervisor::{Program, ToolExit};
use crate::{
    Binaries, Error, PostgresOptions, StateDir, Supervisor, durable_file, limits, version,
};

/// The programs that run the user's SQL. Their output can quote rows and passwords.
const QUOTING_PROGRAMS: [&str; 5] = ["psql", "pg_dump", "pg_dumpall", "pg_restore", "vacuumdb"];

/// The operator's own programs, whose output can quote anything.
const OWN_COMMANDS: [&str; 3] = [
    "clone_command",
    "bootstrap.command",
    "bootstrap.post_command",
];

/// A cleanly stopped server has nothing to recover; this allows for a slow disk.
const SINGLE_USER_LIMIT: Duration = Duration::from_secs(300);

/// A manually installed PostgreSQL may need the library path. Restores and `restore_command` must
/// reach the repository in the same way as the daemon.
const INHERITED: &[&str] = &[
    "LD_LIBRARY_PATH",
    "ALL_PROXY",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "all_proxy",
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
];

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
pub fn environment() -> Vec<(String, String)> {
    let mut env: Vec<(String, String)> = [
        ("PATH", "/usr/local/bin:/usr/bin:/bin"),
        ("LC_ALL", "C"),
        ("TZ", "UTC"),
        ("HOME", "/nonexistent"),
    ]
    .iter()
    .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
    .collect();
    let inherited = |name: &&str| Some(((*name).to_owned(), std::env::var(name).ok()?));
    env.extend(INHERITED.iter().filter_map(inherited));
    env
}

/// A command prepared to run as PostgreSQL's user.
pub fn command(program: &Path, owner: Owner) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .envs(environment())
        .current_dir("/")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    if owner.is_other_user {
        command.gid(owner.gid).uid(owner.uid);
    }
    command
}

/// Runs PostgreSQL's programs as its user.
#[derive(Clone)]
pub struct Tools {
    pub(crate) options: Arc<PostgresOptions>,
    pub(crate) binaries: Binaries,
    pub(crate) owner: Owner,
    supervisor: Arc<dyn Supervisor>,
    pub(crate) state_dir: StateDir,
    /// The modification time and version of the installed `postgres` binary.
    installed: Arc<Mutex<Option<(SystemTime, String)>>>,
}

impl Tools {
    pub(crate) fn new(
        options: &Arc<PostgresOptions>,
        binaries: &Binaries,
        owner: Owner,
        supervisor: &Arc<dyn Supervisor>,
        state_dir: &StateDir,
    ) -> Self {
        Self {
            options: Arc::clone(options),
            binaries: binaries.clone(),
            owner,
            supervisor: Arc::clone(supervisor),
            state_dir: state_dir.clone(),
            installed: Arc::default(),
        }
    }

    /// The path of a PostgreSQL binary.
    pub(crate) fn program(&self, name: &str) -> PathBuf {
        self.binaries.dir().join(name)
    }

    /// The same, for other binaries.
    pub(crate) fn using(&self, binaries: Binaries) -> Tools {
        Tools {
            binaries,
            installed: Arc::default(),
            ..self.clone()
        }
    }

    /// Runs a tool without a time limit, in a working directory and with additional variables.
    pub(crate) async fn run_in(
        &self,
        directory: &Path,
        env: &[(&str, &str)],
        name: &str,
        args: Vec<String>,
    ) -> Result<(), Error> {
        let mut all = vec![format!("--chdir={}", directory.display())];
        all.extend(env.iter().map(|(key, value)| format!("{key}={value}")));
        all.push(self.program(name).display().to_string());
        all.extend(args);
        self.run_program(name, "/usr/bin/env".into(), all, None)
            .await
            .map(drop)
    }

    /// Runs a short read-only tool and returns its output.
    pub(crate) async fn read(
        &self,
        name: &str,
        args: &[impl AsRef<OsStr>],
    ) -> Result<ToolOutput, Error> {
        output_of(name, command(&self.program(name), self.owner).args(args)).await
    }

    /// Runs a long-running tool through the supervisor. Returns its output if it exits with code 0.
    pub(crate) async fn run(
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
        let output = self.state_dir.join(&format!("{name}.log"));
        durable_file::write(&output, b"", self.owner)?;
        let mut env = environment();
        if name == "initdb" {
            // initdb chooses the cluster's time zone, which should be the host's.
            env.retain(|(key, _)| key != "TZ");
        } else if OWN_COMMANDS.contains(&name) {
            env = cluster_host::user::command_environment(self.owner.uid, env);
        }
        let program = Program {
            program,
            args,
            env,
            output: output.clone(),
        };
        let exit = self.supervisor.run_tool(program, limit).await?;
        let log = durable_file::read_lossy(&output)?.unwrap_or_default();
        match exit {
            ToolExit::Code(0) => Ok(log),
            ToolExit::TimedOut => Err(Error::ToolTimedOut {
                tool: name.to_owned(),
                limit: limit.unwrap_or_default(),
            }),
            ToolExit::Code(_) | ToolExit::Signal(_) => Err(Error::ToolFailed {
                tool: name.to_owned(),
                exit,
                output: if QUOTING_PROGRAMS.contains(&name) || OWN_COMMANDS.contains(&name) {
                    format!("its output is in {}", output.display())
                } else {
                    tail(&log)
                },
            }),
        }
    }

    /// Runs one command on the server of `conninfo`, with unaligned output and no headings.
    pub(crate) async fn psql(&self, conninfo: &str, command: &str) -> Result<ToolOutput, Error> {
        let args = ["-XAtqw", "-d", conninfo, "-c", command];
        self.read("psql", &args).await
    }

    /// The version of the installed binary, in the format of `server_version`. `None` if the binary
    /// does not report one, for example during a package upgrade.
    pub(crate) async fn installed_version(&self) -> Option<String> {
        let program = self.program("postgres");
        let modified = tokio::task::spawn_blocking(move || program.metadata()?.modified());
        let modified = modified.await.ok()?.ok()?;
        if let Some((cached_at, version)) = &*self.installed.lock()
            && *cached_at == modified
        {
            return Some(version.clone());
        }
        let output = self.read("postgres", &["-V"]).await.ok()?;
        let version = version::from_version_output(&output.stdout)?;
        *self.installed.lock() = Some((modified, version.clone()));
        Some(version)
    }

    /// Kills all running tools, which makes a clone or rewind in progress fail.
    pub async fn cancel(&self) -> Result<(), Error> {
        Ok(self.supervisor.kill_tools().await?)
    }

    /// Starts a single-user server, which does not archive and shuts down at once for lack of input.
    pub(crate) async fn run_single_user(&self, mut args: Vec<String>) -> Result<(), Error> {
        args.insert(0, "--single".to_owned());
        // With archiving on, shutdown switches to a new segment, which the standbys would have to
        // fetch.
        args.extend(["-c", "archive_mode=off", "template1"].map(str::to_owned));
        self.run("postgres", args, Some(SINGLE_USER_LIMIT)).await?;
        Ok(())
    }
}

/// The last lines of a program's output, preceded by its first error if that came earlier.
pub fn tail(text: &str) -> String {
    const LINES: usize = 6;
    let lines = text.split(['\n', '\r']).map(str::trim);
    let is_for_people =
        |line: &&str| !line.is_empty() && serde_json::from_str::<RestoreMessage>(line).is_err();
    let lines: Vec<&str> = lines.filter(is_for_people).collect();
    let (earlier, last) = lines.split_at(lines.len().saturating_sub(LINES));
    let severities = ["PANIC: ", "FATAL: ", "ERROR: ", ": error: ", ": fatal: "];
    let cause = earlier
        .iter()
        .find(|line| severities.iter().any(|word| line.contains(word)));
    let shown: Vec<&str> = cause.into_iter().chain(last).copied().collect();
    shown.join("; ")
}

/// Runs a short command to its end. Errors call it `name`.
pub async fn output_of(name: &str, command: &mut Command) -> Result<ToolOutput, Error> {
    let (tool, limit) = (name.to_owned(), limits::SHORT_TOOL);
    match tokio::time::timeout(limit, command.output()).await {
        Ok(Ok(output)) => Ok(ToolOutput {
            success: output.status.success(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }),
        Ok(Err(source)) => Err(Error::RunTool { tool, source }),
        Err(_elapsed) => Err(Error::ToolTimedOut { tool, limit }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_output_does_not_hide_the_error() {
        let output = "start\nFATAL:  no space\n1\r2\r3\r4\r5\r6\r7\n";
        assert_eq!(tail(output), "FATAL:  no space; 2; 3; 4; 5; 6; 7");
    }

    #[test]
    fn messages_of_a_restore_to_the_daemon_are_left_out() {
        let step = RestoreMessage::Step("checking the WAL".to_owned());
        let [step, last] =
            [step, RestoreMessage::Interrupted].map(|it| serde_json::to_string(&it).unwrap());
        let output = format!("{step}\n{last}\nclusterd-backup: the store does not answer\n");
        assert_eq!(tail(&output), "clusterd-backup: the store does not answer");
    }
}
