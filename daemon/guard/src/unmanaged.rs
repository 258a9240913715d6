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
    let Some(mut pid) = unmanaged_postmaster(record, data_dir) else {
        return;
    };
    log_line!(
        Warning,
        "an unmanaged PostgreSQL server is running in {} (process {pid}); the guard will not \
         kill it and waits for it to stop (see clusterd --take-over --dry-run)",
        data_dir.display()
    );
    on_wait();
    loop {
        match unmanaged_postmaster(record, data_dir) {
            Some(current) => pid = current,
            // A postmaster removes its pid file before it exits. If it were killed in between, a
            // unit with `Restart=on-failure` would start the old server again.
            None if !is_managed(record) && runs_in(pid, data_dir) == Some(true) => {}
            None => break,
        }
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
    // If the directory cannot be inspected, waiting too long is safer than killing.
    (pid > 1 && runs_in(pid, data_dir).unwrap_or(true)).then_some(pid)
}

/// Whether the process is running in the directory. `None` if either cannot be inspected.
fn runs_in(pid: i32, data_dir: &Path) -> Option<bool> {
    if processes::read(pid).is_none() {
        return Some(false);
    }
    match DirectoryId::of(Path::new(&format!("/proc/{pid}/cwd"))) {
        Ok(process_dir) => Some(process_dir == DirectoryId::of(data_dir).ok()?),
        Err(error) => (error.kind() == io::ErrorKind::NotFound).then_some(false),
    }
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

    #[test]
    fn waits_for_a_postmaster_that_has_removed_its_pid_file_but_not_exited() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let (data, record) = (directory.path(), directory.path().join("member.json"));
        let mut child = std::process::Command::new("sh")
            .args(["-c", "read line; sleep 0.5"])
            .stdin(std::process::Stdio::piped())
            .current_dir(data)
            .spawn()
            .expect("child process");
        let pid_file = data.join("postmaster.pid");
        fs::write(&pid_file, child.id().to_string()).expect("written");
        let shut_down = || {
            fs::remove_file(&pid_file).expect("removed");
            drop(child.stdin.take());
        };
        wait_until_gone(&record, data, shut_down);
        // What the guard does next to any server in its directory.
        child.kill().expect("ours");
        let status = child.wait().expect("ours");
        assert!(status.success(), "{status}");
    }
}
