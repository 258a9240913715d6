//! Finds, connects to, stops and restarts a PostgreSQL server that clusterd did not start.
//!
//! Nothing here uses the guard. The guard kills any server in the data directory that it did not
//! start, so a takeover must stop this server before the guard starts.

use std::fs;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_host::pid_file::{PID_FILE, PidFile, ServerStatus};
use cluster_host::user::Owner;
use cluster_host::{installation, process};
use clusterd_guard::sys::without_inherited_priority;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{Instant, sleep};
use tokio_postgres::Config;

use crate::server::processes;
use crate::session::{Session, superuser_options};
use crate::{Error, Major, durable_file, limits, logging, tool, version};

/// The polling interval. It adds to the downtime that clients see.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The timeout of one connection attempt.
const CONNECT_LIMIT: Duration = crate::limits::LOGIN;

/// The timeout of one statement; summing the sizes of many databases can be slow.
pub(super) const QUERY_LIMIT: Duration = Duration::from_secs(60);

/// A running postmaster in our data directory that clusterd did not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnmanagedServer {
    /// Its process id.
    pub pid: i32,
    /// Its port.
    pub port: u16,
    /// The directory of its Unix socket, if it has one.
    pub socket_dir: Option<PathBuf>,
    /// The command line it was started with.
    pub command_line: Vec<String>,
    /// The systemd unit it runs in, if any.
    pub unit: Option<String>,
    data_dir: PathBuf,
    start_time: u64,
}

impl UnmanagedServer {
    /// Finds a running postmaster in a data directory. Reads only small files.
    ///
    /// `postmaster.pid` is stale if its process has exited or has another working directory. A
    /// process that we are not permitted to inspect counts as running.
    ///
    /// # Errors
    /// `postmaster.pid` exists but cannot be read.
    pub fn find(data_dir: &Path) -> Result<Option<UnmanagedServer>, Error> {
        let file = PidFile::of_running(data_dir);
        let file = file.map_err(Error::file("read", &data_dir.join(PID_FILE)))?;
        let Some(file) = file.filter(|file| !file.is_single_user && file.pid > 1) else {
            return Ok(None);
        };
        let unit = process::service(file.pid).ok().flatten();
        Ok(start_time(file.pid).map(|start_time| UnmanagedServer {
            pid: file.pid,
            port: file.port,
            socket_dir: file.socket_dir,
            command_line: read_command_line(data_dir),
            unit: unit.map(|unit| unit.replace("\\x2d", "-")),
            data_dir: data_dir.to_owned(),
            start_time,
        }))
    }

    /// Whether `other` describes the same process.
    pub fn is_same_process(&self, other: &UnmanagedServer) -> bool {
        (self.pid, self.start_time) == (other.pid, other.start_time)
    }

    /// Whether this process, and not just its PID, still exists.
    pub fn is_alive(&self) -> bool {
        start_time(self.pid) == Some(self.start_time)
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Opens a superuser session over the server's socket, with no statement timeout.
    pub(crate) async fn connect(&self, superuser: &str) -> Result<Session, Error> {
        match self.connect_to(superuser, "postgres").await {
            // The database `postgres` may have been dropped or closed.
            Err(error) => self.connect_to(superuser, "template1").await.or(Err(error)),
            session => session,
        }
    }

    /// Opens a superuser session in `database`.
    pub(crate) async fn connect_to(
        &self,
        superuser: &str,
        database: &str,
    ) -> Result<Session, Error> {
        // The session options of the oldest version are valid in all.
        let major = installation::data_major(&self.data_dir).map_or(version::OLDEST, Major);
        let mut config = Config::new();
        match &self.socket_dir {
            Some(directory) => config.host_path(directory),
            None => config.host("localhost"),
        };
        config
            .port(self.port)
            .user(superuser)
            .dbname(database)
            .application_name("clusterd")
            .connect_timeout(CONNECT_LIMIT)
            .options(superuser_options(major, Duration::ZERO));
        Session::open(&config, CONNECT_LIMIT).await
    }

    /// Runs a checkpoint so that the shutdown checkpoint has little to write. Returns its duration.
    ///
    /// # Errors
    /// The connection failed, or the checkpoint did not finish within `limit`.
    pub async fn checkpoint(&self, superuser: &str, limit: Duration) -> Result<Duration, Error> {
        let session = self.connect(superuser).await?;
        let begin = Instant::now();
        session.batch(limit, "CHECKPOINT").await?;
        Ok(begin.elapsed())
    }

    /// Starts the stopped server with its former command line, and waits until it is ready.
    ///
    /// # Errors
    /// It exited, or was not ready within `limit`.
    pub async fn restart(
        &self,
        os_user: &str,
        config_file: &Path,
        log: &Path,
        limit: Duration,
    ) -> Result<(), Error> {
        let program = self.command_line.first().map_or("", String::as_str);
        let mut command = tool::command(Path::new(program), Owner::look_up(os_user)?);
        // These may have come from its environment, or have been relative to its working directory.
        command
            .args(self.command_line.iter().skip(1))
            .arg("-D")
            .arg(&self.data_dir)
            .arg(format!("--config_file={}", config_file.display()))
            .env("PGPORT", self.port.to_string())
            .process_group(0)
            .kill_on_drop(false);
        without_inherited_priority(command.as_std_mut());
        let mut child = fs::OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(log)
            .and_then(|output| command.stdout(output.try_clone()?).stderr(output).spawn())
            .map_err(|source| Error::RunTool {
                tool: program.to_owned(),
                source,
            })?;
        let pid = child.id().unwrap_or_default();
        let begin = Instant::now();
        while let Ok(None) = child.try_wait() {
            let file = PidFile::read(&self.data_dir);
            if let Some(file) = file.map_err(Error::file("read", &self.data_dir.join(PID_FILE)))?
                && file.pid == pid.cast_signed()
                && (file.is_ready() || file.status == Some(ServerStatus::Standby))
            {
                return Ok(());
            }
            limits::check(begin, limit, "restarting the old server")?;
            sleep(POLL_INTERVAL).await;
        }
        let cause =
            logging::cause_in_stderr(&String::from_utf8_lossy(&fs::read(log).unwrap_or_default()));
        Err(Error::not_running(
            cause.unwrap_or_else(|| format!("see {}", log.display())),
        ))
    }

    /// Requests a fast shutdown and waits until no process is left in the data directory.
    ///
    /// # Errors
    /// The signal could not be sent, or processes remain after `limit`. In the latter case the
    /// shutdown continues.
    pub async fn stop(&self, limit: Duration) -> Result<(), Error> {
        if self.is_alive() {
            kill(Pid::from_raw(self.pid), Signal::SIGINT).map_err(|error| Error::File {
                verb: "send SIGINT to the process in",
                path: self.data_dir.join(PID_FILE),
                source: error.into(),
            })?;
        }
        let begin = Instant::now();
        while self.is_alive() {
            limits::check(begin, limit, "stopping the old server")?;
            sleep(POLL_INTERVAL).await;
        }
        // The postmaster exits last, unless it was killed.
        while let Some(pid) = any_process_in(&self.data_dir) {
            if begin.elapsed() > limit {
                let why = format!(
                    "process {pid} is still running in {}",
                    self.data_dir.display()
                );
                return Err(Error::Unusable { why });
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Field 22 of `/proc/PID/stat`, which together with the PID identifies a process uniquely. `None`
/// if the process does not exist or is a zombie.
fn start_time(pid: i32) -> Option<u64> {
    let stat = processes::stat(pid)?;
    (!matches!(stat.state, 'Z' | 'X')).then_some(stat.starttime)
}

fn any_process_in(directory: &Path) -> Option<i32> {
    processes::all().find(|pid| process::runs_in(*pid, directory).unwrap_or(false))
}

/// Parses `postmaster.opts`: the binary, followed by its arguments in double quotes.
fn read_command_line(data_dir: &Path) -> Vec<String> {
    let text = durable_file::read(&data_dir.join("postmaster.opts"))
        .ok()
        .flatten()
        .unwrap_or_default();
    let line = text.lines().next().unwrap_or_default();
    let mut words = line.split(" \"");
    let program = words.next().unwrap_or_default().to_owned();
    std::iter::once(program)
        .chain(words.map(|word| word.trim_suffix('"').to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pid_file_of_process_in_another_directory_is_stale() {
        let directory = tempfile::tempdir().expect("temporary directory");
        assert_eq!(UnmanagedServer::find(directory.path()).expect("find"), None);
        let file = directory.path().join("postmaster.pid");
        let own = std::process::id();
        fs::write(&file, format!("{own}\n/somewhere\n1\n5433\n/tmp\n")).expect("written");
        assert_eq!(
            UnmanagedServer::find(directory.path()).expect("find"),
            None,
            "the test process has another working directory"
        );
        fs::write(&file, "999999999\n/x\n").expect("written");
        assert_eq!(UnmanagedServer::find(directory.path()).expect("find"), None);
        fs::write(&file, "-5\n/x\n").expect("written");
        assert_eq!(UnmanagedServer::find(directory.path()).expect("find"), None);
    }

    #[test]
    fn process_in_data_directory_is_found_with_port_and_socket() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .current_dir(directory.path())
            .spawn()
            .expect("spawn sleep");
        let text = format!("{}\n/x\n1\n5433\n/run/x\nlocalhost\n", child.id());
        fs::write(directory.path().join("postmaster.pid"), text).expect("written");
        fs::write(
            directory.path().join("postmaster.opts"),
            "/usr/bin/postgres \"-D\" \"/a b\" \"-c\" \"port=5433\"\n",
        )
        .expect("written");
        let found = UnmanagedServer::find(directory.path()).expect("find");
        child.kill().expect("child process");
        child.wait().expect("child process");
        let found = found.expect("the server is found");
        assert_eq!(
            (found.port, found.socket_dir.clone()),
            (5433, Some("/run/x".into()))
        );
        assert_eq!(
            found.command_line,
            ["/usr/bin/postgres", "-D", "/a b", "-c", "port=5433"]
        );
        assert!(!found.is_alive());
    }
}
