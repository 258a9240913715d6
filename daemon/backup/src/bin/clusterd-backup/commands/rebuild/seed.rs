//! Fills the destination from a donor for pgBackRest, whose delta restore compares only files that
//! are already in place.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use cluster_backup::restore::Plan;
use cluster_core::features::restore::state::tablespace::is_ignorable;
use cluster_host::installation::VERSION_FILE;
use walkdir::WalkDir;

/// Does nothing if an earlier run has begun. Errors are ignored: the donor may be running or
/// damaged, and the restore replaces whatever is wrong.
pub(super) async fn copy_relations(donor: &Path, plan: &Plan) {
    if fs::read_dir(&plan.into).is_ok_and(|mut entries| entries.next().is_some()) {
        return;
    }
    let own = ["base", VERSION_FILE].map(|name| (donor.join(name), plan.into.join(name)));
    let tablespaces = plan
        .tablespaces
        .iter()
        .map(|(oid, dir)| (donor.join("pg_tblspc").join(oid), dir.clone()));
    let trees: Vec<_> = own.into_iter().chain(tablespaces).collect();
    let copy = move || trees.iter().for_each(|(from, to)| copy_missing(from, to));
    let _ = tokio::task::spawn_blocking(copy).await;
}

fn copy_missing(from: &Path, to: &Path) {
    let entries = WalkDir::new(from)
        .into_iter()
        .filter_entry(|entry| !is_ignorable(&entry.file_name().to_string_lossy()));
    for entry in entries.flatten() {
        let relative = entry.path().iter().skip(from.iter().count());
        let target: PathBuf = to.iter().chain(relative).collect();
        if entry.path().is_dir() {
            let _ = fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(target);
        } else if entry.file_type().is_file() && !target.exists() {
            let _ = fs::copy(entry.path(), target);
        }
    }
}
