//! `postmaster.pid`, and a socket's lock file, which has the same first lines. Source: `pidfile.h`.

use std::io;
use std::path::{Path, PathBuf};

use crate::files::{self, if_exists, if_resolves};
use crate::process;

/// The file's name in the data directory.
pub const PID_FILE: &str = "postmaster.pid";

/// What the postmaster says about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerStatus {
    /// It is starting or recovering.
    Starting,
    /// It accepts connections.
    Ready,
    /// It is in recovery with `hot_standby` off.
    Standby,
    /// It is shutting down.
    Stopping,
}

/// The content of the file. A starting server adds the later lines one by one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PidFile {
    /// The process ID, always positive.
    pub pid: i32,
    /// The process is a backend in single-user mode, not a postmaster.
    pub is_single_user: bool,
    /// The data directory, as the server named it.
    pub data_dir: PathBuf,
    /// The start time, rounded down to seconds. Valid if there is a `status`.
    pub started_unix_ms: u64,
    /// The port.
    pub port: u16,
    /// The first socket directory. A leading `@` names an abstract socket.
    pub socket_dir: Option<PathBuf>,
    /// `None` while the file is incomplete.
    pub status: Option<ServerStatus>,
}

impl PidFile {
    /// Parses the file in `directory`. `None` if it has no process ID.
    pub fn parse(text: &str, directory: &Path) -> Option<PidFile> {
        let line = |index| text.lines().nth(index).unwrap_or_default();
        let pid: i32 = line(0).trim().parse().ok()?;
        let started = line(2).parse::<u64>().ok();
        Some(PidFile {
            pid: pid.checked_abs().filter(|pid| *pid > 0)?,
            is_single_user: pid < 0,
            data_dir: line(1).into(),
            started_unix_ms: started.unwrap_or(0).saturating_mul(1000),
            port: line(3).parse().unwrap_or(5432),
            socket_dir: match line(4) {
                "" => None,
                name if name.starts_with('@') => Some(name.into()),
                // Patroni's samples use a relative path.
                path => Some(directory.join(path)),
            },
            status: started.and(match line(7).trim() {
                "starting" => Some(ServerStatus::Starting),
                "ready" => Some(ServerStatus::Ready),
                "standby" => Some(ServerStatus::Standby),
                "stopping" => Some(ServerStatus::Stopping),
                _ => None,
            }),
        })
    }

    /// The file of a data directory, if it exists and has a process ID. It may be stale.
    pub fn read(data_dir: &Path) -> io::Result<Option<PidFile>> {
        let text = if_resolves(files::read_lossy(&data_dir.join(PID_FILE)))?;
        Ok(text.and_then(|text| PidFile::parse(&text, data_dir)))
    }

    /// Like [`PidFile::read`], unless the process has exited or its ID was reused. A process that
    /// may not be inspected counts as running.
    pub fn of_running(data_dir: &Path) -> io::Result<Option<PidFile>> {
        Ok(PidFile::read(data_dir)?.filter(|file| {
            let is_there = if_exists(process::runs_in(file.pid, data_dir));
            matches!(is_there, Ok(Some(true)) | Err(_))
        }))
    }

    /// Whether the server accepts connections.
    pub fn is_ready(&self) -> bool {
        self.status == Some(ServerStatus::Ready)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<PidFile> {
        PidFile::parse(text, Path::new("/data"))
    }

    #[test]
    fn complete_and_partial_files_are_parsed() {
        let file = parse("41\n/x\n17\n5433\n/run\n*\n 1 2\nready   \n").unwrap();
        assert_eq!(
            (file.pid, file.started_unix_ms, file.port),
            (41, 17_000, 5433)
        );
        assert!(file.is_ready() && !file.is_single_user);
        let file = parse("-41\n/x\n17\n").unwrap();
        assert_eq!(
            (file.pid, file.is_single_user, file.status),
            (41, true, None)
        );
        for text in ["", "\0\0\0", "0\n", "-2147483648\n", "pid\n"] {
            assert_eq!(parse(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_relative_socket_directory_is_in_the_data_directory() {
        let socket = |line| parse(&format!("1\n/x\n1\n1\n{line}\n")).unwrap().socket_dir;
        assert_eq!(socket(".."), Some("/data/..".into()));
        assert_eq!(socket("/run/x"), Some("/run/x".into()));
        assert_eq!(socket("@x"), Some("@x".into()));
        assert_eq!(socket(""), None);
    }

    #[test]
    fn the_file_of_an_ended_or_unrelated_process_is_stale() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        for pid in [std::process::id(), 999_999_999] {
            let text = [pid.to_string().as_bytes(), b"\n/not-utf-8-\xE9\n"].concat();
            std::fs::write(data.join(PID_FILE), text).unwrap();
            assert!(PidFile::read(data).unwrap().is_some());
            assert_eq!(PidFile::of_running(data).unwrap(), None);
        }
    }
}
