//! Checks the free disk space on each volume that a restore or clone writes to.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// What an operation writes to and deletes from one directory.
pub struct Demand<'a> {
    /// A path that does not exist yet counts toward its nearest existing ancestor.
    pub path: &'a Path,
    /// Bytes written.
    pub needs: u64,
    /// Bytes deleted beforehand.
    pub frees: u64,
}

/// The demands on one file system.
pub struct Balance<'a> {
    /// A directory on it.
    pub path: &'a Path,
    /// Bytes written.
    pub needs: u64,
    /// Bytes that are free for an ordinary user after the deletions.
    pub available: u64,
}

/// Sums the demands by file system. One that cannot be measured is left to fail when it is written.
pub fn by_volume<'a>(demands: impl IntoIterator<Item = Demand<'a>>) -> Vec<Balance<'a>> {
    let mut volumes = BTreeMap::new();
    for demand in demands {
        let mut ancestors = demand.path.ancestors();
        if let Some((path, found)) = ancestors.find_map(|path| Some((path, path.metadata().ok()?)))
            && let Ok(volume) = rustix::fs::statvfs(path)
        {
            let available = volume.f_bavail.saturating_mul(volume.f_frsize);
            let balance = volumes.entry(found.dev()).or_insert(Balance {
                path,
                needs: 0,
                available,
            });
            balance.needs += demand.needs;
            balance.available = balance.available.saturating_add(demand.frees);
        }
    }
    volumes.into_values().collect()
}

/// The free bytes on all file systems of these paths together.
pub fn available<'a>(paths: impl IntoIterator<Item = &'a Path>) -> u64 {
    let demands = paths.into_iter().map(|path| Demand {
        path,
        needs: 0,
        frees: 0,
    });
    let free = by_volume(demands)
        .into_iter()
        .map(|volume| volume.available);
    free.reduce(u64::saturating_add).unwrap_or(u64::MAX)
}

/// Takes the bytes needed at each path, and returns one message per volume that is too small.
pub(crate) fn shortfalls<'a>(needs: impl IntoIterator<Item = (&'a Path, u64)>) -> Vec<String> {
    let demands = needs.into_iter().map(|(path, needs)| Demand {
        path,
        needs,
        frees: 0,
    });
    let describe = |Balance {
                        path,
                        needs,
                        available,
                    }| {
        let path = path.display();
        (needs > available).then(|| {
            format!("not enough disk space at {path}: {needs} bytes needed, {available} available")
        })
    };
    by_volume(demands)
        .into_iter()
        .filter_map(describe)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_requirements_are_summed_per_volume() {
        let path = tempfile::tempdir().expect("a directory");
        let (new, existing) = (path.path().join("new/data"), path.path());
        assert_eq!(shortfalls([(new.as_path(), 1), (existing, 1)]), [""; 0]);
        let much = u64::MAX / 2;
        let found = shortfalls([(new.as_path(), much), (existing, much)]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains(&(much * 2).to_string()), "{found:?}");
    }
}
