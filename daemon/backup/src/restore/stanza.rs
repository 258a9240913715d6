//! Restores from a pgBackRest stanza.
//!
//! pgBackRest removes unknown files from a data directory, and refuses tablespaces inside it. It
//! therefore works in a subdirectory, to which existing data is moved first.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_host::files::{self, if_exists};
use cluster_host::installation::VERSION_FILE;
use cluster_host::pid_file::PID_FILE;

use super::planner::Plan;
use crate::Error;
use crate::format::tablespaces::TABLESPACES;
use crate::local::dirs::{allocated_bytes, make_private};
use crate::progress::Meter;
use crate::storage::pgbackrest::Stanza;

const WORK_DIR: &str = "clusterd-pgbackrest";
const PROGRESS_INTERVAL: Duration = Duration::from_secs(4);

pub(super) async fn restore(
    stanza: &Stanza,
    plan: &Plan,
    jobs: usize,
    meter: &Meter,
) -> Result<(), Error> {
    let failed = Error::file("restore into", &plan.into);
    // pgBackRest needs real paths.
    let create = |dir: &Path| make_private(dir).and_then(|()| dir.canonicalize().map_err(&failed));
    let work = plan.into.join(WORK_DIR).join("data");
    let (data, mut tablespaces) = (create(&work)?, plan.tablespaces.clone());
    for dir in tablespaces.values_mut() {
        *dir = create(dir)?;
    }
    let lock = File::open(&work).map_err(&failed)?;
    // pgBackRest outlives a killed run, and its work is kept.
    while let Err(error) = lock.try_lock() {
        if let TryLockError::Error(error) = error {
            return Err(failed(error));
        }
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
    move_in(plan, &work).map_err(&failed)?;

    // pgBackRest reports no progress.
    let written = || {
        tablespaces
            .values()
            .chain([&data])
            .map(|dir| allocated_bytes(dir))
            .sum::<u64>()
    };
    meter.set_total(plan.bytes);
    meter.skip(written());
    let omitted: Vec<u32> = plan.selection.omitted.keys().copied().collect();
    let restoring = stanza.restore(
        &plan.route.backup.id,
        &data,
        &tablespaces,
        &omitted,
        jobs,
        lock,
    );
    let measure = |_| meter.add(written().saturating_sub(meter.progress().bytes));
    meter.report(PROGRESS_INTERVAL, measure, restoring).await?;
    move_out(&work, &plan.into).map_err(failed)
}

fn move_in(plan: &Plan, work: &Path) -> io::Result<()> {
    let mut existing = plan.replaced_entries()?;
    existing.retain(|path| !path.ends_with(WORK_DIR) && !path.ends_with(TABLESPACES));
    move_all(existing, work)?;
    for dir in if_exists(files::list(&plan.into.join(TABLESPACES)))?.unwrap_or_default() {
        if !plan.tablespaces.values().any(|wanted| *wanted == dir) {
            files::remove_tree(&dir)?;
        }
    }
    files::remove_tree(&work.join(PID_FILE))?;
    // Without this file, pgBackRest ignores --delta.
    files::remove_tree(&work.join(VERSION_FILE))?;
    File::create_new(work.join(VERSION_FILE)).map(drop)
}

fn move_out(work: &Path, into: &Path) -> io::Result<()> {
    move_all(files::list(work)?, into)?;
    let owner = work.metadata()?;
    fs::remove_dir_all(into.join(WORK_DIR))?;
    if rustix::process::geteuid().is_root() {
        // pgBackRest has given the files their original owner.
        for dir in [TABLESPACES, "."] {
            if_exists(lchown(into.join(dir), Some(owner.uid()), Some(owner.gid())))?;
        }
    }
    files::sync(into)
}

fn move_all(paths: Vec<PathBuf>, directory: &Path) -> io::Result<()> {
    paths.iter().try_for_each(|path| {
        let moved = directory.join(path.file_name().ok_or(io::ErrorKind::InvalidInput)?);
        files::remove_tree(&moved)?;
        fs::rename(path, moved)
    })
}
