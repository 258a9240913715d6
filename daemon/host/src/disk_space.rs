//! Free disk space. A volume that cannot be measured is an error, never unlimited or full.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::statvfs;

use crate::error::failed_to;
use crate::files::{self, if_resolves};

const MEASURE: &str = "determine the free disk space in";

/// The free space of a volume, for an unprivileged user.
#[derive(Clone, Copy, Debug)]
pub struct FreeSpace {
    /// Free bytes.
    pub bytes: u64,
    /// Free inodes; the maximum value if the file system has no limit.
    pub inodes: u64,
    /// The size of the volume.
    pub total_bytes: u64,
}

impl FreeSpace {
    /// Measures the volume that holds `path`, which must exist. The error names the path.
    pub fn of(path: &Path) -> io::Result<FreeSpace> {
        let volume = statvfs(path).map_err(|cause| failed_to(MEASURE, path, &cause.into()))?;
        let has_limit = volume.f_files != 0;
        Ok(FreeSpace {
            bytes: volume.f_bavail.saturating_mul(volume.f_frsize),
            inodes: if has_limit { volume.f_favail } else { u64::MAX },
            total_bytes: volume.f_blocks.saturating_mul(volume.f_frsize),
        })
    }
}

/// What an operation writes to and deletes from one directory.
pub struct Demand<'a> {
    /// A path that does not exist yet counts toward its nearest existing ancestor.
    pub path: &'a Path,
    /// Bytes written.
    pub needs: u64,
    /// Bytes deleted beforehand.
    pub frees: u64,
}

impl<'a> Demand<'a> {
    /// Writes `needs` bytes and deletes nothing.
    pub fn writing(path: &'a Path, needs: u64) -> Demand<'a> {
        Demand {
            path,
            needs,
            frees: 0,
        }
    }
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

/// `path` or its nearest existing ancestor, with its device.
fn nearest_existing(path: &Path) -> io::Result<(&Path, u64)> {
    match if_resolves(path.metadata())? {
        Some(found) => Ok((path, found.dev())),
        None if files::parent(path) == path => Err(io::ErrorKind::NotFound.into()),
        None => nearest_existing(files::parent(path)),
    }
}

/// Sums the demands by file system.
pub fn by_volume<'a>(demands: impl Iterator<Item = Demand<'a>>) -> io::Result<Vec<Balance<'a>>> {
    let mut volumes = BTreeMap::new();
    for Demand { path, needs, frees } in demands {
        let found = nearest_existing(path);
        let (path, device) = found.map_err(|cause| failed_to(MEASURE, path, &cause))?;
        let balance = volumes.entry(device).or_insert(Balance {
            path,
            needs: 0,
            available: FreeSpace::of(path)?.bytes,
        });
        balance.needs = balance.needs.saturating_add(needs);
        balance.available = balance.available.saturating_add(frees);
    }
    Ok(volumes.into_values().collect())
}

/// The free bytes on all file systems of these paths together. The paths need not exist yet.
pub fn available<'a>(paths: impl IntoIterator<Item = &'a Path>) -> io::Result<u64> {
    let volumes = by_volume(paths.into_iter().map(|path| Demand::writing(path, 0)))?;
    let free = volumes.iter().map(|volume| volume.available);
    Ok(free.fold(0, u64::saturating_add))
}

/// Takes the bytes needed at each path, and returns one message per volume that is too small, or
/// the reason why one cannot be measured.
pub fn shortfalls<'a>(needs: impl IntoIterator<Item = (&'a Path, u64)>) -> Vec<String> {
    let describe = |volume: Balance| {
        let (path, needs, available) = (volume.path.display(), volume.needs, volume.available);
        (needs > available).then(|| {
            format!("not enough disk space at {path}: {needs} bytes needed, {available} available")
        })
    };
    let needs = needs.into_iter();
    match by_volume(needs.map(|(path, bytes)| Demand::writing(path, bytes))) {
        Ok(volumes) => volumes.into_iter().filter_map(describe).collect(),
        Err(error) => vec![error.to_string()],
    }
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

    #[test]
    fn a_path_that_cannot_be_measured_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("loop");
        std::os::unix::fs::symlink("loop", &path).unwrap();
        assert!(available([directory.path(), &path]).is_err());
        let found = shortfalls([(path.as_path(), 1)]);
        assert!(found[0].contains(path.to_str().unwrap()), "{found:?}");
    }

    #[test]
    fn a_new_relative_path_is_on_the_volume_of_the_working_directory() {
        let found = shortfalls([(Path::new("missing/data"), u64::MAX)]);
        assert!(found[0].starts_with("not enough"), "{found:?}");
    }
}
