//! Reserves huge pages for a benchmark, as is usual on database hosts.
//!
//! PostgreSQL uses them automatically (`huge_pages = try`). Without them, every exiting backend has
//! to free a large page table for the shared memory.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

const RESERVED: &str = "/proc/sys/vm/nr_hugepages";

/// 2 MiB pages per server: 128 MiB of buffers plus the rest of its shared memory.
const PAGES_PER_SERVER: u64 = 75;

/// A reservation that is undone when this value is dropped or the process is killed.
#[derive(Debug)]
pub struct HugePages {
    /// Restores the previous reservation when its stdin closes.
    restorer: Child,
}

impl HugePages {
    /// Reserves additional pages for `servers` servers. Returns `None` if huge pages are
    /// unsupported or memory is too fragmented.
    pub fn reserve(servers: u64) -> Option<HugePages> {
        let read =
            || -> Option<u64> { std::fs::read_to_string(RESERVED).ok()?.trim().parse().ok() };
        let before = read()?;
        let required = before + servers * PAGES_PER_SERVER;
        let script = format!("cat >/dev/null; echo {before} >{RESERVED}");
        let mut restorer = Command::new("sh");
        // A separate process group keeps Ctrl-C from reaching it.
        restorer.args(["-c", &script]).process_group(0);
        let restorer = restorer.stdin(Stdio::piped()).spawn().ok()?;
        let reserved = HugePages { restorer };
        std::fs::write(RESERVED, required.to_string()).ok()?;
        (read() >= Some(required)).then_some(reserved)
    }
}

impl Drop for HugePages {
    fn drop(&mut self) {
        drop(self.restorer.stdin.take());
        // An error means that it has already exited.
        let _ = self.restorer.wait();
    }
}
