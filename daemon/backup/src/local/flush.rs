//! Syncs large files in the background while a restore writes them. PostgreSQL syncs the data
//! directory at startup, which would otherwise take as long again as the restore.

use std::collections::VecDeque;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// Smaller files are not worth an individual sync, and are synced together at the end. In bytes.
pub(crate) const LARGE: u64 = 16 << 20;

/// How often the file that is being written is synced.
const SYNC_INTERVAL: Duration = Duration::from_millis(250);

/// Files in the order they are written. The last one is still growing.
#[derive(Default)]
struct Files {
    paths: VecDeque<PathBuf>,
    is_stopped: bool,
}

#[derive(Default)]
struct Shared {
    files: Mutex<Files>,
    changed: Condvar,
}

/// Syncs files on a background thread until it is dropped.
pub(crate) struct Flush {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Flush {
    pub fn begin() -> Flush {
        let shared = Arc::new(Shared::default());
        let worker = Arc::clone(&shared);
        let thread = std::thread::spawn(move || worker.run());
        Flush {
            shared,
            thread: Some(thread),
        }
    }

    /// Registers a large file that is about to be written.
    pub fn add_file(&self, path: PathBuf) {
        self.shared.change(|files| files.paths.push_back(path));
    }
}

impl Drop for Flush {
    fn drop(&mut self) {
        self.shared.change(|files| files.is_stopped = true);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn change(&self, update: impl FnOnce(&mut Files)) {
        update(&mut self.files.lock().unwrap_or_else(PoisonError::into_inner));
        self.changed.notify_one();
    }

    fn run(&self) {
        while let Some(path) = self.next() {
            sync_file(&path);
        }
    }

    /// Waits for the next file to sync. Returns `None` after shutdown.
    fn next(&self) -> Option<PathBuf> {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            if files.is_stopped {
                return None;
            }
            if files.paths.len() > 1 {
                return files.paths.pop_front();
            }
            let waited = self.changed.wait_timeout(files, SYNC_INTERVAL);
            let (locked, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
            files = locked;
            if timeout.timed_out() && !files.is_stopped && files.paths.len() == 1 {
                return files.paths.front().cloned();
            }
        }
    }
}

/// Errors are ignored: the path may be a directory, a link or already removed.
fn sync_file(path: &Path) {
    if let Ok(file) = File::open(path) {
        let _ = file.sync_data();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flushes_finished_files_first_then_repeats_the_last() {
        let shared = Shared::default();
        for name in ["one", "two", "three"] {
            shared.change(|files| files.paths.push_back(name.into()));
        }
        let next = || shared.next().expect("one").display().to_string();
        assert_eq!(
            [next(), next(), next(), next()],
            ["one", "two", "three", "three"]
        );
        shared.change(|files| files.is_stopped = true);
        assert_eq!(shared.next(), None);
    }
}
