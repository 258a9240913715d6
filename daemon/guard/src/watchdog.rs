//! The kernel or hardware watchdog, which resets the host if even the guard cannot run.
//!
//! The device is opened at the first lease and fed only when the deadline moves forward. It is
//! disarmed (magic close `V`) only after a kill or a suspension is verified, which happens shortly
//! before the lease ends. The timeout should therefore equal the lease, rounded up. A shorter one resets
//! the host in a network outage, and a longer one lets PostgreSQL outlive its lease if the guard hangs.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use nix::libc;

use crate::log_line;
use crate::protocol::Granted;
use crate::sys;

/// The watchdog device, which is open only while a lease is held.
#[derive(Debug)]
pub struct Watchdog {
    path: Option<PathBuf>,
    timeout_seconds: i32,
    device: Option<File>,
    problem: Option<String>,
}

impl Watchdog {
    /// Creates the watchdog without opening the device.
    pub fn new(path: Option<PathBuf>, timeout_seconds: i32) -> Self {
        let problem = path
            .as_ref()
            .filter(|path| !path.exists())
            .map(|path| format!("{} does not exist", path.display()));
        Self {
            path,
            timeout_seconds,
            device: None,
            problem,
        }
    }

    /// The watchdog's status as reported to clients.
    pub fn granted(&self) -> Granted {
        match (&self.path, &self.problem) {
            (None, _) => Granted::NotWanted,
            (Some(_), None) => Granted::Yes,
            (Some(_), Some(problem)) => Granted::No(problem.clone()),
        }
    }

    /// Feeds the watchdog after a lease extension, opening the device if necessary.
    pub fn feed(&mut self) {
        let Some(path) = &self.path else { return };
        if self.device.is_none() {
            let opened = OpenOptions::new()
                .write(true)
                .custom_flags(libc::O_NONBLOCK)
                .open(path);
            match opened {
                Ok(device) => self.device = Some(self.prepared(device)),
                Err(error) => {
                    return self.record_problem(format!("could not open the device: {error}"));
                }
            }
        }
        if let Some(device) = &mut self.device {
            match device.write_all(b"\0") {
                Ok(()) => self.problem = None,
                Err(error) => self.record_problem(format!("could not feed the device: {error}")),
            }
        }
    }

    /// Disarms the watchdog. Call this only when no process can accept a write.
    pub fn disarm(&mut self) {
        if let Some(mut device) = self.device.take()
            && let Err(error) = device.write_all(b"V")
        {
            self.record_problem(format!("could not disarm the device: {error}"));
        }
    }

    fn prepared(&self, device: File) -> File {
        if self.timeout_seconds > 0
            && !sys::set_watchdog_timeout(device.as_fd(), self.timeout_seconds)
        {
            log_line!(
                Warning,
                "watchdog: could not set the timeout; the device keeps its current one"
            );
        }
        device
    }

    /// Logs a problem only when it changes, because the device is fed many times a second.
    fn record_problem(&mut self, problem: String) {
        if self.problem.as_ref() != Some(&problem) {
            log_line!(Warning, "watchdog: {problem}");
            self.problem = Some(problem);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_opens_on_first_feed_and_closes_cleanly() {
        let directory = tempfile::tempdir().expect("a scratch directory");
        let path = directory.path().join("watchdog");
        std::fs::write(&path, "").expect("a fake device");
        let mut watchdog = Watchdog::new(Some(path.clone()), 0);
        let fed = || std::fs::read(&path).expect("the fake device");
        watchdog.disarm();
        assert_eq!(fed(), b"");
        watchdog.feed();
        watchdog.feed();
        assert_eq!(fed(), b"\0\0");
        watchdog.disarm();
        assert_eq!(fed(), b"\0\0V");
        assert_eq!(watchdog.granted(), Granted::Yes);
    }

    #[test]
    fn missing_device_is_reported() {
        let mut watchdog = Watchdog::new(Some("/no/such/device".into()), 0);
        std::assert_matches!(watchdog.granted(), Granted::No(_));
        watchdog.feed();
        std::assert_matches!(watchdog.granted(), Granted::No(_));
    }
}
