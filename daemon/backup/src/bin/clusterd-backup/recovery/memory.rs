//! Sizes `shared_buffers` for a server that replays WAL on this host.

use std::path::Path;

use cluster_backup::local::dirs::allocated_bytes;
use cluster_host::files;

const MIB: u64 = 1 << 20;
/// PostgreSQL's default, for a small database or a host whose memory is unknown.
const DEFAULT: u64 = 128 * MIB;
const MIN: u64 = 16 * MIB;
/// Replay scans all buffers for each dropped relation, so more can make it slower.
const MAX: u64 = 8192 * MIB;

/// The mount point, the limit's file and the keys in `memory.stat` of memory that cannot be
/// reclaimed, for versions 2 and 1 of control groups.
const CGROUP_LIMITS: [(&str, &str, [&str; 2]); 3] = [
    ("sys/fs/cgroup", "memory.max", ["anon", "shmem"]),
    ("sys/fs/cgroup", "memory.high", ["anon", "shmem"]),
    (
        "sys/fs/cgroup/memory",
        "memory.limit_in_bytes",
        ["total_rss", "total_shmem"],
    ),
];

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
    let mut names = processes.iter().map(|process| read(&process.join("comm")));
    let is_shared = names.any(|name| matches!(name.trim(), "postgres" | "postmaster"));
    let share = if is_shared { 8 } else { 4 };
    available(root).map_or(DEFAULT, |bytes| (bytes / share).clamp(MIN, MAX))
}

fn available(root: &Path) -> Option<u64> {
    let host = read(&root.join("proc/meminfo"));
    let bytes = |key| Some(value(&host, key)? * 1024);
    let mut least = bytes("MemAvailable:")?;
    if read(&root.join("proc/sys/vm/overcommit_memory")).trim() == "2" {
        least = least.min(bytes("CommitLimit:")?.saturating_sub(bytes("Committed_AS:")?));
    }
    let groups = read(&root.join("proc/self/cgroup"));
    let groups = groups.lines().filter_map(|line| {
        line.split_once("::/")
            .or_else(|| line.split_once(":memory:/"))
    });
    for group in groups.flat_map(|(_, path)| Path::new(path).ancestors()) {
        for (mount, file, keys) in CGROUP_LIMITS {
            let directory = root.join(mount).join(group);
            if let Ok(limit) = read(&directory.join(file)).trim().parse::<u64>() {
                let usage = read(&directory.join("memory.stat"));
                let used = keys.iter().filter_map(|key| value(&usage, key)).sum();
                least = least.min(limit.saturating_sub(used));
            }
        }
    }
    Some(least)
}

fn read(path: &Path) -> String {
    files::read_lossy(path).unwrap_or_default()
}

fn value(text: &str, key: &str) -> Option<u64> {
    let mut words = text.split_whitespace().skip_while(|word| *word != key);
    words.nth(1)?.parse().ok()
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
