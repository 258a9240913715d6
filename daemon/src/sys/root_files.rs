//! Updates files of this member's configuration, which usually only root may change.
//!
//! The paths come from that configuration, never from a request.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use cluster_host::atomic_file::{self, Options};
use clusterd_guard::links;
use rustix::process::Uid;

/// Replaces the content of a regular file, and keeps its owner and mode. Blocks.
///
/// # Errors
/// The file is missing, a link or read-only.
pub fn rewrite(path: &Path, text: &str) -> io::Result<()> {
    let write = || {
        // Linux keeps the user per thread, so the rest of the daemon stays unprivileged. This fails
        // if the daemon was not started as root, and its own rights may then be enough.
        let _ = rustix::thread::set_thread_res_uid(Uid::ROOT, Uid::ROOT, Uid::ROOT);
        let old = links::open(path, OpenOptions::new().read(true), None)?.metadata()?;
        let options = Options {
            mode: old.mode() & 0o777,
            ignores_umask: true,
            owner: Some((old.uid(), old.gid())),
            ..Options::among_other_files()
        };
        atomic_file::replace(links::pin(path)?.path(), text.as_bytes(), options)
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, write)?;
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
