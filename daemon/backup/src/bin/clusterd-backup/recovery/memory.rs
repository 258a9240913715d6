//! Sizes `shared_buffers` for a server that replays WAL on this host.

use std::path::Path;

use cluster_backup::local::dirs::allocated_bytes;
use cluster_host::{files, memory};

const MIB: u64 = 1 << 20;
/// PostgreSQL's default, for a small database or a host whose memory is unknown.
const DEFAULT: u64 = 128 * MIB;
const MIN: u64 = 16 * MIB;
/// Replay scans all buffers for each dropped relation, so more can make it slower.
const MAX: u64 = 8192 * MIB;

/// The size for the data directory `data`, in MiB.
pub fn shared_buffers_mib(data: &Path) -> u64 {
    let budget = budget(Path::new("/"));
    let tablespaces = files::list(&data.join("pg_tblspc")).unwrap_or_default();
    let directories = tablespaces.into_iter().chain([data.join("base")]);
    let bytes: u64 = directories.map(|dir| allocated_bytes(&dir)).sum();
    budget.min(bytes.max(DEFAULT)) / MIB
}

/// A quarter of the available memory. Beside another server it is an eighth, because that server's
/// page cache and its buffers that are still unused count as available.
fn budget(root: &Path) -> u64 {
    let processes = files::list(&root.join("proc")).unwrap_or_default();
    let mut names = processes
        .iter()
        .flat_map(|process| files::read_lossy(&process.join("comm")));
    let is_shared = names.any(|name| matches!(name.trim(), "postgres" | "postmaster"));
    let share = if is_shared { 8 } else { 4 };
    memory::available(root).map_or(DEFAULT, |bytes| (bytes / share).clamp(MIN, MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tightest_limit_of_the_host_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, text, mib) in [
            ("proc/self/cgroup", "0::/slice/unit\n", 128),
            ("proc/meminfo", "MemAvailable: 999999999 kB\n", 8192),
            ("proc/meminfo", "MemAvailable: 16777216 kB\n", 4096),
            ("proc/7/comm", "postgres\n", 2048),
            ("sys/fs/cgroup/slice/unit/memory.max", "max\n", 2048),
            ("sys/fs/cgroup/slice/memory.max", "1073741824\n", 128),
            (
                "sys/fs/cgroup/slice/memory.stat",
                "anon 536870912\nfile 9\n",
                64,
            ),
            ("sys/fs/cgroup/memory.high", "1\n", 16),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
            assert_eq!(budget(root.path()) / MIB, mib, "{file}");
        }
    }
}
