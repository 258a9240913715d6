//! Waits for an unmanaged PostgreSQL server that ran in the data directory before this member took
//! it over.
//!
//! A new guard normally kills any server in its directory, assuming that a previous guard left it.
//! Before a takeover, that would kill a healthy primary. A guard started with `--member-record`
//! therefore waits while the record names no data directory and a postmaster is running. `clusterd
//! --take-over` stops that server.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use crate::log_line;
use crate::processes::{self, DirectoryId};

/// The polling interval. It is short because it adds to the downtime of a takeover.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Blocks while an unmanaged postmaster is running in the directory. Returns immediately if the
/// member already manages the directory. `on_wait` is called once, before the first sleep.
pub fn wait_until_gone(record: &Path, data_dir: &Path, on_wait: impl FnOnce()) {
    let Some(pid) = unmanaged_postmaster(record, data_dir) else {
        return;
    };
    log_line!(
        Warning,
        "an unmanaged PostgreSQL server is running in {} (process {pid}); the guard will not \
         kill it and waits for it to stop (see clusterd --take-over --dry-run)",
        data_dir.display()
    );
    on_wait();
    while unmanaged_postmaster(record, data_dir).is_some() {
        std::thread::sleep(POLL_INTERVAL);
    }
    log_line!("unmanaged postmaster {pid} has exited");
}

fn unmanaged_postmaster(record: &Path, data_dir: &Path) -> Option<i32> {
    if is_managed(record) {
        return None;
    }
    let text = fs::read_to_string(data_dir.join("postmaster.pid")).ok()?;
    // A negative pid denotes a single-user backend, not a postmaster.
    let pid: i32 = text.lines().next()?.trim().parse().ok()?;
    let is_running = pid > 1 && processes::read(pid).is_some();
    let cwd = DirectoryId::of(Path::new(&format!("/proc/{pid}/cwd")));
    let is_in_data_dir = match (cwd, DirectoryId::of(data_dir)) {
        (Ok(process_dir), Ok(own_dir)) => process_dir == own_dir,
        (Err(error), _) if error.kind() == io::ErrorKind::NotFound => false,
        // If the directory cannot be inspected, waiting too long is safer than killing.
        (Err(_), _) | (_, Err(_)) => true,
    };
    (is_running && is_in_data_dir).then_some(pid)
}

/// Whether the record has an incarnation, or the marker of an operation that creates one. An
/// unreadable record counts as managed, because this member must have written it.
fn is_managed(record: &Path) -> bool {
    let text = match fs::read_to_string(record) {
        Ok(text) => text,
        Err(error) => return error.kind() != io::ErrorKind::NotFound,
    };
    let Ok(record) = serde_json::from_str::<serde_json::Value>(&text) else {
        return true;
    };
    ["incarnation", "marker"]
        .iter()
        .any(|key| record.get(key).is_some_and(|value| !value.is_null()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_unmanaged_postmaster_but_not_managed_one() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let (data, record) = (directory.path(), directory.path().join("member.json"));
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .current_dir(data)
            .spawn()
            .expect("child process");
        fs::write(data.join("postmaster.pid"), child.id().to_string()).expect("written");
        for managed in [r#"{"incarnation":7}"#, r#"{"marker":"Initdb"}"#, "damaged"] {
            fs::write(&record, managed).expect("written");
            assert_eq!(unmanaged_postmaster(&record, data), None, "{managed}");
        }
        fs::write(&record, r#"{"incarnation":null,"marker":null}"#).expect("written");
        assert!(unmanaged_postmaster(&record, data).is_some());
        fs::remove_file(&record).expect("removed");
        let end = || {
            child.kill().expect("ours");
            child.wait().expect("ours");
        };
        wait_until_gone(&record, data, end);
        assert_eq!(unmanaged_postmaster(&record, data), None);
        let waited = std::cell::Cell::new(false);
        wait_until_gone(&record, data, || waited.set(true));
        assert!(!waited.get(), "there is no server to wait for");
    }
}
