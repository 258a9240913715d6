//! Finds mount points, and where a path really leads.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

/// The path without symbolic links, as far as it exists.
pub fn resolve(path: &Path) -> PathBuf {
    let resolved = path.ancestors().find_map(|existing| {
        let mut resolved = existing.canonicalize().ok()?;
        resolved.extend(path.strip_prefix(existing).ok()?);
        Some(resolved)
    });
    resolved.unwrap_or_else(|| path.to_owned())
}

/// The mount point of the file system that holds `path`, or would hold it.
pub fn mount_point_of(path: &Path) -> PathBuf {
    let path = resolve(path);
    let found = path.ancestors().find(|path| is_mount_point(path));
    found.unwrap_or(Path::new("/")).to_owned()
}

/// Whether `path` is a mount point. A bind mount may be on the same device as its parent.
pub fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| path.metadata().map(|meta| meta.dev()).ok();
    let devices = device(path).zip(path.parent().and_then(device));
    devices.is_some_and(|(own, parent)| own != parent)
        || mount_attribute(path).unwrap_or_else(|| is_in_mount_table(path))
}

/// Whether `statx` reports a mount point. Before Linux 5.8 it cannot tell.
fn mount_attribute(path: &Path) -> Option<bool> {
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::empty()).ok()?;
    let attribute = StatxAttributes::MOUNT_ROOT;
    let is_known = found.stx_attributes_mask.contains(attribute);
    is_known.then(|| found.stx_attributes.contains(attribute))
}

fn is_in_mount_table(path: &Path) -> bool {
    let (Ok(path), Ok(table)) = (path.canonicalize(), fs::read("/proc/self/mountinfo")) else {
        return false;
    };
    lists_mount_point(&String::from_utf8_lossy(&table), &path)
}

/// The fifth field of `mountinfo` is the mount point, with four characters escaped in octal.
fn lists_mount_point(table: &str, path: &Path) -> bool {
    let mut escaped = path.to_string_lossy().into_owned();
    for character in ['\\', ' ', '\t', '\n'] {
        escaped = escaped.replace(character, &format!("\\{:03o}", u32::from(character)));
    }
    let mut points = table.lines().filter_map(|line| line.split(' ').nth(4));
    points.any(|point| point == escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_found_without_statx() {
        assert!(is_in_mount_table(Path::new("/proc/sys/..")));
        let directory = tempfile::tempdir().expect("temporary directory");
        assert!(!is_in_mount_table(directory.path()));
        let table = "41 31 8:1 /source /srv/my\\040data rw - ext4 /dev/sda1 rw\n";
        assert!(lists_mount_point(table, Path::new("/srv/my data")));
        assert!(!lists_mount_point(table, Path::new("/source")));
    }
}
