//! Reads the archives of full and incremental backups alike, as runs of bytes within files.

use std::io::{self, Read};
use std::sync::Arc;

use crate::blocks::listing::{self, Listing};
use crate::blocks::{BASE, BLOCKS, LISTING, NEVER_INHERITED};
use crate::format::manifest;
use crate::format::packed::CHUNK;
use crate::storage::pipeline;
use crate::{Error, Manifest, Repository};

/// Consecutive bytes of one file.
pub(super) struct Run<'a> {
    /// Relative to the data directory.
    pub path: &'a str,
    pub offset: u64,
    pub mode: u32,
    pub content: io::Take<&'a mut dyn Read>,
    /// Scratch space for reading `content`.
    pub buffer: &'a mut [u8],
}

/// Visits the runs in the backup file called `name`.
pub(super) fn read(
    name: &str,
    content: impl Read,
    mut visit: impl FnMut(Run<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let prefix =
        manifest::tablespace(name).map_or_else(String::new, |oid| format!("pg_tblspc/{oid}/"));
    let mut buffer = vec![0; CHUNK];
    for entry in tar::Archive::new(content).entries()? {
        let mut entry = entry?;
        if !entry.header().entry_type().is_file() {
            continue;
        }
        let stored = entry.path()?.display().to_string();
        let stored = format!("{prefix}{}", stored.trim_start_matches("./"));
        let (path, offset) = match stored.rsplit_once('/') {
            Some((path, offset)) if name == BLOCKS => {
                (path, offset.parse().map_err(io::Error::other)?)
            }
            _ => (stored.as_str(), 0),
        };
        if NEVER_INHERITED.contains(&path) {
            continue;
        }
        let (mode, size) = (entry.header().mode()?, entry.size());
        let content = Read::take(&mut entry as &mut dyn Read, size);
        visit(Run {
            path,
            offset,
            mode,
            content,
            buffer: &mut buffer,
        })?;
    }
    Ok(())
}

/// Visits the runs of a chain, oldest first, cut to the files and sizes in `files`.
///
/// The last visit of a block has its final content. A file that was truncated or removed along the way
/// needs no special care: a block that the parent lacks is always stored.
pub(super) async fn replay(
    repository: &Repository,
    chain: &[&Manifest],
    files: &Arc<Listing>,
    visit: impl Fn(Run<'_>) -> io::Result<()> + Send + Sync + 'static,
) -> Result<(), Error> {
    let visit = Arc::new(visit);
    for backup in chain {
        for file in &backup.files {
            let name = file.name.clone();
            if name != BASE && name != BLOCKS && manifest::tablespace(&name).is_none() {
                continue;
            }
            let (files, visit) = (Arc::clone(files), Arc::clone(&visit));
            let failed = Error::stream("unpack", &backup.object(&name));
            let clip = move |mut run: Run<'_>| match files.get(run.path) {
                Some(file) if run.offset < file.size => {
                    run.content
                        .set_limit(run.content.limit().min(file.size - run.offset));
                    visit(run)
                }
                _ => Ok(()),
            };
            pipeline::read_file(repository, backup, file, move |content| {
                read(&name, content, clip).map_err(failed)
            })
            .await?;
        }
    }
    Ok(())
}

/// The files that `backup` restores to.
pub(super) async fn listing(
    repository: &Repository,
    backup: &Manifest,
) -> Result<Arc<Listing>, Error> {
    let failed = Error::stream("read", &backup.object(LISTING));
    let read = |content: &mut dyn Read| listing::read(content).map(Arc::new).map_err(failed);
    pipeline::read_file(repository, backup, backup.file(LISTING)?, read).await
}
