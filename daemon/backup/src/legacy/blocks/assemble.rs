//! Restores a chain directly into the data directory, and checks each resulting file.

use std::fs::{DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use super::runs::{self, Run};
use crate::blocks::listing::{Content, Listing};
use crate::blocks::{BASE, LISTING, failed, for_each_chunk};
use crate::format::manifest;
use crate::format::packed::CHUNK;
use crate::format::tablespaces::TablespaceDirs;
use crate::local::dirs::make_private;
use crate::local::volume::start_writeback;
use crate::progress::Meter;
use crate::storage::pipeline;
use crate::unpack::tablespaces;
use crate::unpack::{unpack, within};
use crate::{Error, Manifest, Repository};

/// Restores `backup`. `ancestors` starts with the full backup.
pub(crate) async fn assemble(
    repository: &Repository,
    ancestors: &[Manifest],
    backup: &Manifest,
    into: &Path,
    tablespace_dirs: &TablespaceDirs,
    meter: &Meter,
) -> Result<(), Error> {
    let base = backup.file(BASE)?;
    if !backup.has_blocks() {
        for file in &backup.files {
            unpack(repository, backup, into, tablespace_dirs, file, meter).await?;
        }
        return Ok(());
    }
    // With the links in place, one kind of path reaches every file.
    make_private(&into.join("pg_tblspc"))?;
    tablespaces::link(tablespace_dirs, into)?;
    let root = into.to_owned();
    pipeline::read_file(repository, backup, base, move |content| {
        unpack_base(content, &root).map_err(failed("unpack into", &root))
    })
    .await?;
    for name in [LISTING, manifest::OWN_WAL] {
        unpack(
            repository,
            backup,
            into,
            tablespace_dirs,
            backup.file(name)?,
            meter,
        )
        .await?;
    }

    let files = runs::listing(repository, backup).await?;
    let chain: Vec<&Manifest> = ancestors.iter().chain([backup]).collect();
    write_chain(repository, &chain, &files, into, meter).await?;

    let (root, id) = (into.to_owned(), backup.id.clone());
    let checked = tokio::task::spawn_blocking(move || check(&id, &files, &root)).await;
    checked.map_err(|_| Error::Aborted("a restore"))?
}

/// Writes what `chain` has of `files` into existing directories.
pub(crate) async fn write_chain(
    repository: &Repository,
    chain: &[&Manifest],
    files: &Arc<Listing>,
    into: &Path,
    meter: &Meter,
) -> Result<(), Error> {
    let (root, meter) = (into.to_owned(), meter.clone());
    runs::replay(repository, chain, files, move |run| {
        write(run, &root, &meter)
    })
    .await
}

/// The tar library would refuse to follow the tablespace links.
fn unpack_base(content: &mut dyn Read, root: &Path) -> io::Result<()> {
    for entry in tar::Archive::new(content).entries()? {
        let mut entry = entry?;
        let path = within(root, &entry.path()?)?;
        if entry.header().entry_type().is_dir() {
            DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        } else {
            io::copy(&mut entry, &mut open(&path, 0)?)?;
        }
    }
    Ok(())
}

fn open(path: &Path, mode: u32) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    options.mode(mode & 0o777 | 0o600).open(path)
}

fn write(run: Run<'_>, root: &Path, meter: &Meter) -> io::Result<()> {
    let path = within(root, Path::new(run.path))?;
    let file = open(&path, run.mode)?;

    for_each_chunk(run.content, run.buffer, |offset, chunk| {
        file.write_all_at(chunk, run.offset + offset)?;
        if chunk.len() == CHUNK {
            start_writeback(&file, run.offset + offset, CHUNK as u64);
        }
        meter.add(chunk.len() as u64);
        Ok(())
    })
    .map(drop)
}

/// Also creates the empty files, which have no runs.
fn check(id: &str, files: &Listing, root: &Path) -> Result<(), Error> {
    let mut buffer = vec![0; CHUNK];
    for (name, expected) in files {
        let path = within(root, Path::new(name)).map_err(failed("unpack into", root))?;
        let file = open(&path, 0).map_err(failed("open", &path))?;
        let mut crc = 0;
        let size = for_each_chunk(file, &mut buffer, |_, chunk| {
            crc = crc32c::crc32c_append(crc, chunk);
            Ok(())
        });
        let size = size.map_err(failed("read", &path))?;
        if (Content { size, crc }) != *expected {
            return Err(Error::Refused(format!(
                "could not restore {name} from backup {id} and its parents: the result has {size} bytes \
                 and CRC {crc:08x}, expected {} bytes and CRC {:08x}",
                expected.size, expected.crc
            )));
        }
    }
    Ok(())
}
