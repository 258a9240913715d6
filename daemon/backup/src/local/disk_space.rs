//! Checks the free disk space on each volume that a restore writes to.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Takes the bytes needed at each path, and returns one message per volume that is too small. A
/// path that does not exist yet counts toward its nearest existing ancestor.
pub(crate) fn shortfalls<'a>(needs: impl IntoIterator<Item = (&'a Path, u64)>) -> Vec<String> {
    let mut volumes: BTreeMap<u64, (&Path, u64)> = BTreeMap::new();
    for (path, bytes) in needs {
        let existing = path.ancestors().find(|path| path.exists());
        let Some((existing, metadata)) =
            existing.and_then(|existing| Some((existing, existing.metadata().ok()?)))
        else {
            continue;
        };
        volumes.entry(metadata.dev()).or_insert((existing, 0)).1 += bytes;
    }
    let shortfalls = volumes.into_values().filter_map(|(path, needs)| {
        let volume = rustix::fs::statvfs(path).ok()?;
        let available = volume.f_bavail * volume.f_frsize;
        let path = path.display();
        (needs > available).then(|| {
            format!("not enough disk space at {path}: {needs} bytes needed, {available} available")
        })
    });
    shortfalls.collect()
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
