//! Writes the files of a backup to a data directory and its tablespaces.

pub mod tablespaces;

use std::io::{Read, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};

use crate::format::manifest::{OWN_WAL, tablespace};
use crate::format::tablespaces::TablespaceDirs;
use crate::local::volume::start_writeback;
use crate::progress::Meter;
use crate::storage::{manifest, pipeline};
use crate::{Error, Manifest, Repository, StoredFile};

/// The write size for large files.
const LARGE_WRITE: usize = 1 << 20;

/// Downloads one file of a backup, and extracts it if it is an archive.
pub(crate) async fn unpack(
    repository: &Repository,
    backup: &Manifest,
    into: &Path,
    tablespaces: &TablespaceDirs,
    file: &StoredFile,
    meter: &Meter,
) -> Result<(), Error> {
    let into = match file.name.as_str() {
        "base.tar" => into.to_owned(),
        OWN_WAL => into.join("pg_wal"),
        "backup_manifest" => {
            let path = into.join(&file.name);
            return manifest::fetch(repository, backup, &file.name, &path).await;
        }
        other => match tablespace(other) {
            Some(oid) => {
                let dir = tablespaces::destination(tablespaces, into, oid);
                crate::local::dirs::make_private(&dir)?;
                dir
            }
            None => {
                let reason = format!("backup {} has an unexpected file {other}", backup.id);
                return Err(Error::Refused(reason));
            }
        },
    };
    let meter = meter.clone();
    let unpacking = pipeline::read_file(repository, backup, file, move |content| {
        unpack_archive(content, &into, &meter).map_err(Error::file("unpack into", &into))
    });
    unpacking.await
}

fn unpack_archive(content: &mut dyn Read, into: &Path, meter: &Meter) -> std::io::Result<()> {
    let mut archive = tar::Archive::new(content);
    archive.set_preserve_permissions(true);
    archive.set_preserve_mtime(false);
    archive.set_overwrite(true);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let is_plain = entry.header().entry_type().is_file();
        if is_plain && entry.size() >= LARGE_WRITE as u64 {
            let path = within(into, &entry.path()?)?;

            let mode = entry.header().mode()?;
            write_large(&mut entry, &path, mode, meter)?;
            continue;
        }
        meter.add(entry.size());
        if !entry.unpack_in(into)? {
            let reason = format!(
                "archive entry {} points outside the destination",
                entry.path()?.display()
            );
            return Err(std::io::Error::other(reason));
        }
    }
    Ok(())
}

/// The path of an archive entry below `into`. Fails if it would be outside.
pub(crate) fn within(into: &Path, name: &Path) -> std::io::Result<PathBuf> {
    let mut path = into.to_owned();
    for part in name.components() {
        match part {
            Component::Normal(part) => path.push(part),
            Component::CurDir => {}
            _ => {
                let reason = format!(
                    "archive entry {} points outside the destination",
                    name.display()
                );
                return Err(std::io::Error::other(reason));
            }
        }
    }
    Ok(path)
}

/// The tar library writes 8 KiB at a time, which takes twice as long.
fn write_large(from: &mut impl Read, path: &Path, mode: u32, meter: &Meter) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(mode);
    let mut file = options.open(path)?;
    let mut buffer = vec![0; LARGE_WRITE];
    let mut offset = 0;
    loop {
        let read = from.read(&mut buffer)?;
        if read == 0 {
            return Ok(());
        }
        file.write_all(&buffer[..read])?;
        start_writeback(&file, offset, read as u64);
        meter.add(read as u64);
        offset += read as u64;
    }
}
