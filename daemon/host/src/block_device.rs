//! Tells a slow disk from one that hangs.

use std::fs;

/// The number of writes that a block device has completed. Source: the kernel's
/// `Documentation/block/stat.rst`. `None` for a file system without a single device, such as NFS.
pub fn completed_writes(device: u64) -> Option<u64> {
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let fields = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    fields.split_whitespace().nth(4)?.parse().ok()
}
