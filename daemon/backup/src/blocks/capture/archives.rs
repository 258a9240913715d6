//! Writes a full backup in format 1, for clusters with a member that cannot read format 3.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Weak;

use tar::{Builder, EntryType, Header};

use super::pages::{self, Pages};
use crate::blocks::source::Tree;
use crate::blocks::{
    BASE, CHUNK, CONTROL, LABEL, LISTING, failed, for_each_chunk, listing, tar_header,
};
use crate::format::packed::{FileEntry, Summary, decode_path};
use crate::progress::Meter;
use crate::storage::chunks::{FileWriter, Uploaded};
use crate::storage::tasks::ABORTED;
use crate::unpack::tablespaces::MAP;
use crate::{Error, Manifest, Repository};

/// Entries are padded to a multiple of this.
const TAR_BLOCK: u64 = 512;

/// Copies a data directory into archives. Blocks the thread.
pub(super) struct Archiver {
    pub pages: Pages,
    pub meter: Meter,
    /// Dropped when the backup is cancelled.
    pub caller: Weak<()>,
}

/// A backup that lacks only what the end of backup mode provides.
pub(super) struct Archives {
    /// Without its end.
    base: FileWriter,
    listing: FileWriter,
    tablespaces: Vec<Uploaded>,
    files: Vec<FileEntry>,
}

impl Archiver {
    pub fn run(
        &self,
        repository: &Repository,
        backup: &Manifest,
        tree: &Tree,
    ) -> Result<Archives, Error> {
        let writer = |name: &str| FileWriter::new(repository, backup, name);
        let (mut files, mut tablespaces) = (Vec::new(), Vec::new());
        for oid in &tree.tablespaces {
            let name = format!("{oid}.tar");
            let mut archive = self.write(tree, &name, writer(&name), &mut files)?;
            Builder::new(&mut archive)
                .into_inner()
                .map(drop)
                .map_err(archive.failed())?;
            tablespaces.push(archive.finish()?);
        }
        let base = self.write(tree, BASE, writer(BASE).reserving_head(), &mut files)?;
        Ok(Archives {
            base,
            listing: writer(LISTING),
            tablespaces,
            files,
        })
    }

    fn write(
        &self,
        tree: &Tree,
        name: &str,
        mut to: FileWriter,
        files: &mut Vec<FileEntry>,
    ) -> Result<FileWriter, Error> {
        let mut buffer = vec![0; CHUNK];
        let own_path = |path: &str| {
            let (archive, path) = tree.archive_of(path);
            (archive == name && !path.is_empty()).then(|| decode_path(path))
        };
        for path in tree
            .list
            .directories
            .iter()
            .filter_map(|path| own_path(path))
        {
            write_header(&mut to, tar_header(EntryType::Directory, 0o700, 0), &path)?;
        }
        for entry in &tree.list.files {
            let path = self.pages.scan.source.data.join(decode_path(&entry.path));
            if let Some(stored_as) = own_path(&entry.path)
                && let Some(file) = pages::open(&path).map_err(failed("open", &path))?
            {
                let size = file.metadata().map_err(failed("read", &path))?.len();
                write_header(
                    &mut to,
                    tar_header(EntryType::Regular, entry.mode, size),
                    &stored_as,
                )?;
                let crc = self.copy((&entry.path, &file), size, &mut buffer, &mut to);
                let crc = crc.map_err(failed("back up", &path))?;
                files.push(FileEntry {
                    size,
                    crc,
                    ..entry.clone()
                });
            }
        }
        Ok(to)
    }

    /// Returns the CRC. As in `pg_basebackup`, zeros stand for what is truncated meanwhile.
    fn copy(
        &self,
        (name, file): (&str, &File),
        size: u64,
        buffer: &mut [u8],
        to: &mut FileWriter,
    ) -> io::Result<u32> {
        let mut crc = 0;
        for_each_chunk(
            file.chain(io::repeat(0)).take(size),
            buffer,
            |offset, chunk| {
                self.caller
                    .upgrade()
                    .ok_or_else(|| io::Error::other(ABORTED))?;
                self.pages.verify((name, file), offset, chunk, |_| true)?;
                crc = crc32c::crc32c_append(crc, chunk);
                self.meter.add(chunk.len() as u64);
                to.write_all(chunk)
            },
        )?;
        io::copy(
            &mut io::repeat(0).take(size.next_multiple_of(TAR_BLOCK) - size),
            to,
        )?;
        Ok(crc)
    }
}

impl Archives {
    /// Returns the files in the order in which they are unpacked.
    pub fn finish(mut self, summary: &Summary, control: &[u8]) -> Result<Vec<Uploaded>, Error> {
        let (failed, mut base) = (self.base.failed(), Builder::new(self.base));
        // Readers expect these two first.
        let mut head = Builder::new(Vec::new());
        for (name, text) in [(LABEL, &summary.label), (MAP, &summary.tablespace_map)] {
            self.files
                .push(append(&mut head, name, text.as_bytes()).map_err(&failed)?);
        }
        self.files
            .push(append(&mut base, CONTROL, control).map_err(&failed)?);
        let base = base
            .into_inner()
            .map_err(&failed)?
            .finish_with_head(head.get_ref())?;
        let files = self.files.iter().map(|file| (file, true));
        listing::write(&mut self.listing, files, &summary.wal_ranges).map_err(failed)?;
        Ok([vec![self.listing.finish()?, base], self.tablespaces].concat())
    }
}

fn append(archive: &mut Builder<impl Write>, name: &str, content: &[u8]) -> io::Result<FileEntry> {
    let mut header = tar_header(EntryType::Regular, 0o600, content.len() as u64);
    archive.append_data(&mut header, name, content)?;
    Ok(listing::entry_of(name, content))
}

fn write_header(to: &mut FileWriter, mut header: Header, path: &Path) -> Result<(), Error> {
    let mut encoded = Builder::new(Vec::new());
    let appended = encoded.append_data(&mut header, path, io::empty());
    appended
        .and_then(|()| to.write_all(encoded.get_ref()))
        .map_err(to.failed())
}
