//! Loop-mounted disk images. A copy taken while a process writes holds what a power cut would
//! leave.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_host::files::if_exists;
use nix::unistd::Uid;

/// Panics with an explanation unless the test runs as root.
pub fn need_root(what: &str) {
    assert!(
        Uid::effective().is_root(),
        "{what} needs root to mount a file system: run the tests as root, or skip this one \
         by name"
    );
}

/// Runs a command and asserts that it succeeds.
pub fn run(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {stderr}");
}

/// A mounted image; unmounted when dropped.
pub struct Mounted(pub PathBuf);

impl Mounted {
    /// Creates the directory `at` and mounts the image there.
    pub fn image(image: &Path, at: &Path) -> Mounted {
        fs::create_dir_all(at).unwrap();
        run(
            "mount",
            &["-o", "loop", image.to_str().unwrap(), at.to_str().unwrap()],
        );
        Mounted(at.to_owned())
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount")
            .args(["-l", self.0.to_str().unwrap()])
            .status();
    }
}

/// Ensures that the next image at `path` is a new file. A mount namespace that another process has
/// created keeps the previous image mounted, and mounting the same file would show that content.
fn discard(path: &Path) {
    if_exists(fs::remove_file(path)).unwrap();
}

/// Creates an empty ext4 file system in a file.
pub fn make_image(path: &Path, bytes: u64) {
    discard(path);
    fs::File::create(path).unwrap().set_len(bytes).unwrap();
    run("mkfs.ext4", &["-q", "-F", path.to_str().unwrap()]);
}

/// Copies a disk as a power cut would leave it now. Retries if kernel writeback changed the disk
/// during the copy, because no power cut leaves a mixture of two points in time.
pub fn cut_power(disk: &Path, copied: &Path) {
    let paths = [disk.to_str().unwrap(), copied.to_str().unwrap()];
    let is_same = || Command::new("cmp").arg("-s").args(paths).status().unwrap();
    discard(copied);
    loop {
        run("cp", &["--sparse=always", paths[0], paths[1]]);
        if is_same().success() {
            return;
        }
    }
}
