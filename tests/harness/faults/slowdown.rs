//! Slows processes down, so that their work on a small database takes as long as on a large one.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::cluster::host::Host;
use crate::cluster::member::signal;

const STOPPED_FOR: Duration = Duration::from_millis(250);
const SEARCH_INTERVAL: Duration = Duration::from_millis(10);
const RUNNING_FOR: Duration = Duration::from_millis(2);

/// Work that is recognized by the command line of its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// The startup process.
    Replay,
    /// The checkpointer.
    Checkpoint,
    /// A clone, a backup, or a rebuild from a backup.
    Copy,
    /// `pg_rewind`.
    Rewind,
}

impl Work {
    /// The processes that do this work on a host.
    pub fn processes(self, host: &Host) -> Vec<i32> {
        let matches = |(pid, name): &(i32, String)| {
            let title = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let title = String::from_utf8_lossy(&title);
            let mut words = title.split([' ', '\0']);
            match (self, name.as_str()) {
                (Work::Replay, "postgres") => words.nth(2) == Some("startup"),
                (Work::Checkpoint, "postgres") => words.nth(2) == Some("checkpointer"),
                (Work::Copy, "clusterd-backup") => words.any(|word| word == "rebuild"),
                (Work::Copy, "pg_basebackup") | (Work::Rewind, "pg_rewind") => true,
                _ => false,
            }
        };
        host.processes()
            .into_iter()
            .filter(matches)
            .map(|(pid, _)| pid)
            .collect()
    }

    /// Whether such a process is runnable or waits for a disk, rather than idle or suspended.
    pub fn is_busy(self, host: &Host) -> bool {
        self.processes(host).into_iter().any(|pid| {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            stat.rsplit_once(") ")
                .is_some_and(|(_, state)| state.starts_with(['R', 'D']))
        })
    }
}

/// Lets some work run for about 1% of the time, also in processes that start later. Ends when dropped.
#[derive(Debug)]
pub struct Slowdown(Option<(Sender<()>, JoinHandle<()>)>);

impl Slowdown {
    /// Starts to slow down `work` on a host.
    pub fn start(host: &Host, work: Work) -> Self {
        let (host, (alive, ended)) = (host.clone(), channel());
        let thread = std::thread::spawn(move || {
            // On a busy machine, this thread would otherwise wake long after `RUNNING_FOR`.
            let mut raise = std::process::Command::new("chrt");
            raise.args(["--fifo", "--pid", "1", &nix::unistd::gettid().to_string()]);
            if let Err(error) = Host::run(raise) {
                eprintln!("the slowdown may be weaker than intended: {error:#}");
            }
            let mut waited = Err(RecvTimeoutError::Timeout);
            while waited == Err(RecvTimeoutError::Timeout) {
                let pids = work.processes(&host);
                // A process may have exited meanwhile.
                let send = |kind| pids.iter().for_each(|pid| drop(signal(*pid, kind)));
                send(Signal::SIGSTOP);
                // An optimized process could finish within one pause, so look for it more often.
                waited = ended.recv_timeout(if pids.is_empty() {
                    SEARCH_INTERVAL
                } else {
                    STOPPED_FOR
                });
                send(Signal::SIGCONT);
                std::thread::sleep(RUNNING_FOR);
            }
        });
        Self(Some((alive, thread)))
    }
}

impl Drop for Slowdown {
    fn drop(&mut self) {
        if let Some((alive, thread)) = self.0.take() {
            drop(alive);
            // A panic has already been printed.
            let _ = thread.join();
        }
    }
}
