//! Runs the host's tools with a time limit and a predictable environment.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use clusterd_guard::privileges::Account;
use nix::unistd::{Uid, User};
use tokio::time::Instant;

use crate::exit::{CliError, ExitKind};

/// Long enough for a shutdown checkpoint or a crash recovery.
const TIME_LIMIT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// systemd's search path. Root's own may lack `/usr/sbin` after `su`.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The result of a tool that has exited.
pub struct Finished {
    /// Whether its exit code was 0.
    pub is_success: bool,
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
}

/// A command without the operator's environment, which the services do not have either.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("PATH", PATH)
        .env("LC_ALL", "C")
        .current_dir("/");
    command
}

/// A command that runs as `user`, with that user's groups.
pub fn command_as(user: &str, program: impl AsRef<OsStr>) -> Result<Command, CliError> {
    let account = Account::by_name(user).map_err(|error| {
        let text = format!("{error}; PostgreSQL's packages create that user");
        CliError::new(ExitKind::Refused, text)
    })?;
    if account.uid == Uid::effective() {
        return Ok(command(program));
    }
    let mut command = command("setpriv");
    command
        .arg(format!("--reuid={}", account.uid))
        .arg(format!("--regid={}", account.gid))
        .args(["--init-groups", "--"])
        .arg(program);
    Ok(command)
}

/// The account that runs this process.
pub fn own_account() -> Result<Account, CliError> {
    let uid = Uid::effective();
    let user = User::from_uid(uid).map_err(CliError::unexpected)?;
    let unknown = || CliError::new(ExitKind::Refused, format!("user ID {uid} has no name"));
    Account::by_name(&user.ok_or_else(unknown)?.name).map_err(CliError::unexpected)
}

/// Runs a command, whatever its exit code.
pub fn finish(command: &mut Command) -> Result<Finished, CliError> {
    capture(command).map_err(|error| {
        CliError::unexpected(format!("could not run `{}`: {error}", describe(command)))
    })
}

/// Runs a command that must succeed, and returns its output without the final line break.
pub fn run(command: &mut Command) -> Result<String, CliError> {
    let finished = finish(command)?;
    if finished.is_success {
        return Ok(finished.stdout.trim_end().to_owned());
    }
    let output = format!("{}{}", finished.stdout, finished.stderr);
    let text = format!("`{}` failed: {}", describe(command), output.trim());
    Err(CliError::new(ExitKind::Failed, text))
}

/// Output goes to files, because a server that the tool starts would keep a pipe open.
fn capture(command: &mut Command) -> io::Result<Finished> {
    let (stdout, stderr) = (tempfile::tempfile()?, tempfile::tempfile()?);
    let mut child = command
        .stdin(Stdio::null())
        .stdout(stdout.try_clone()?)
        .stderr(stderr.try_clone()?)
        .spawn()?;
    let deadline = Instant::now() + TIME_LIMIT;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if Instant::now() >= deadline {
            child.kill()?;
            child.wait()?;
            return Err(io::ErrorKind::TimedOut.into());
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    Ok(Finished {
        is_success: status.success(),
        stdout: read_back(stdout)?,
        stderr: read_back(stderr)?,
    })
}

fn read_back(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn describe(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words: Vec<_> = words.map(OsStr::to_string_lossy).collect();
    words.join(" ")
}
