//! The host's memory, within the limits of control groups. `root` is `/` except in tests.

use std::path::Path;

use crate::files;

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

/// The bytes of the host, or of the container that this process is in.
pub fn total(root: &Path) -> Option<u64> {
    let host = value(&read(&root.join("proc/meminfo")), "MemTotal:")? * 1024;
    let limits = limits(root, "1").into_iter().map(|(limit, _)| limit);
    Some(limits.fold(host, u64::min))
}

/// The bytes that this process can still allocate.
pub fn available(root: &Path) -> Option<u64> {
    let host = read(&root.join("proc/meminfo"));
    let bytes = |key| Some(value(&host, key)? * 1024);
    let mut least = bytes("MemAvailable:")?;
    if read(&root.join("proc/sys/vm/overcommit_memory")).trim() == "2" {
        least = least.min(bytes("CommitLimit:")?.saturating_sub(bytes("Committed_AS:")?));
    }
    let limits = limits(root, "self").into_iter();
    let unused = limits.map(|(limit, used)| limit.saturating_sub(used));
    Some(unused.fold(least, u64::min))
}

/// Each limit that applies to a process, and the bytes used of it.
fn limits(root: &Path, process: &str) -> Vec<(u64, u64)> {
    let groups = read(&root.join("proc").join(process).join("cgroup"));
    let groups = groups.lines().filter_map(|line| {
        line.split_once("::/")
            .or_else(|| line.split_once(":memory:/"))
    });
    let mut found = Vec::new();
    for group in groups.flat_map(|(_, path)| Path::new(path).ancestors()) {
        for (mount, file, keys) in CGROUP_LIMITS {
            let directory = root.join(mount).join(group);
            if let Ok(limit) = read(&directory.join(file)).trim().parse::<u64>() {
                let usage = read(&directory.join("memory.stat"));
                let used = keys.iter().filter_map(|key| value(&usage, key)).sum();
                found.push((limit, used));
            }
        }
    }
    found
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
    fn the_total_is_limited_by_the_container_but_not_by_the_session() {
        let root = tempfile::tempdir().unwrap();
        for (file, text, bytes) in [
            ("proc/1/cgroup", "0::/init.scope\n", None),
            ("proc/meminfo", "MemTotal: 8 kB\n", Some(8192)),
            ("proc/self/cgroup", "0::/user.slice\n", Some(8192)),
            ("sys/fs/cgroup/user.slice/memory.max", "1\n", Some(8192)),
            ("sys/fs/cgroup/memory.max", "4096\n", Some(4096)),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
            assert_eq!(total(root.path()), bytes, "{file}");
        }
    }
}
