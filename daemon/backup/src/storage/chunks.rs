//! Stores the files of a backup in pieces, each compressed and encrypted as a separate object, and
//! then its manifest.

use std::io::{self, Write};
use std::path::Path;

use ring::digest::{Context, SHA256};
use tokio::runtime::Handle;

use crate::codec::compress::FrameWriter;
use crate::codec::encrypt::EncryptingWriter;
use crate::format::manifest::{FORMAT, FileChunk, Manifest, StoredFile};
use crate::format::names;
use crate::storage::tasks::{Queue, blocking};
use crate::{Error, Put, Recipient, Repository};

/// The pieces of one file that are uploaded while the next is compressed.
const UPLOADS: usize = 2;

/// A file whose pieces are all in the repository.
#[derive(Clone, Debug)]
pub struct Uploaded {
    /// Its entry in the manifest.
    pub file: StoredFile,
    /// The stored size of each piece.
    pub stored: Vec<u64>,
}

/// Uploads a file of a backup while it is written. Every call blocks the thread.
pub struct FileWriter {
    repository: Repository,
    backup: Manifest,
    name: String,
    runtime: Handle,
    current: Option<Piece>,
    /// The number of the current piece.
    number: u64,
    ended: Vec<(FileChunk, u64)>,
    uploads: Queue<()>,
}

struct Piece {
    frames: FrameWriter<EncryptingWriter<Vec<u8>>>,
    hash: Context,
    bytes: u64,
}

impl Piece {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        self.frames.write_all(bytes)
    }
}

impl FileWriter {
    pub(crate) fn new(repository: &Repository, backup: &Manifest, name: &str) -> FileWriter {
        FileWriter {
            repository: repository.clone(),
            backup: backup.clone(),
            name: name.to_owned(),
            runtime: Handle::current(),
            current: None,
            number: 0,
            ended: Vec::new(),
            uploads: Queue::new(UPLOADS),
        }
    }

    /// Stores the rest of the file.
    pub fn finish(mut self) -> Result<Uploaded, Error> {
        let number = (self.number > 0).then_some(self.number);
        self.end_piece(number).map_err(self.failed())?;
        self.wait()
    }

    /// Recovers the store's error from that of a write.
    pub(crate) fn failed(&self) -> impl Fn(io::Error) -> Error + use<> {
        let other = Error::stream("store", &self.backup.object(&self.name));
        move |error| error.downcast().unwrap_or_else(&other)
    }

    fn wait(mut self) -> Result<Uploaded, Error> {
        while self.runtime.block_on(self.uploads.pop())?.is_some() {}
        let (pieces, stored) = self.ended.into_iter().unzip();
        Ok(Uploaded {
            file: StoredFile::of(&self.name, pieces),
            stored,
        })
    }

    fn take_piece(&mut self) -> io::Result<Piece> {
        if let Some(piece) = self.current.take() {
            return Ok(piece);
        }
        let key = data_key(&self.backup).map_err(io::Error::other)?;
        Ok(Piece {
            frames: FrameWriter::begin(EncryptingWriter::begin(Vec::new(), key.as_ref())?)?,
            hash: Context::new(&SHA256),
            bytes: 0,
        })
    }

    fn end_piece(&mut self, number: Option<u64>) -> io::Result<()> {
        let piece = self.take_piece()?;
        let stored = piece.frames.finish()?.finish()?;
        let (bytes, sha256) = (piece.bytes, hex::encode(piece.hash.finish()));
        self.ended
            .push((FileChunk { bytes, sha256 }, stored.len() as u64));
        self.number += 1;
        if !self.uploads.has_room() {
            self.runtime
                .block_on(self.uploads.pop())
                .map_err(io::Error::other)?;
        }
        let (repository, object) = (
            self.repository.clone(),
            self.backup.piece_object(&self.name, number),
        );
        let _context = self.runtime.enter();
        self.uploads
            .spawn(async move { create(&repository, &object, stored).await });
        Ok(())
    }
}

impl Write for FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let limit = self.repository.chunk_bytes().max(1);
        // A piece ends only when more follows, because a file of one piece has another name.
        if self
            .current
            .as_ref()
            .is_some_and(|piece| piece.bytes == limit)
        {
            self.end_piece(Some(self.number))?;
        }
        let piece = self.take_piece()?;
        let taken = (limit - piece.bytes).min(bytes.len() as u64) as usize;
        self.current.insert(piece).write(&bytes[..taken])?;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The key that a backup's objects are encrypted to.
pub(crate) fn data_key(backup: &Manifest) -> Result<Option<Recipient>, Error> {
    let key = backup
        .key
        .as_deref()
        .map(str::parse::<Recipient>)
        .transpose();
    key.map_err(|error| Error::Refused(format!("backup {}: {error}", backup.id)))
}

/// Stores an object that must not exist yet.
pub(crate) async fn create(
    repository: &Repository,
    name: &str,
    content: Vec<u8>,
) -> Result<(), Error> {
    match Box::pin(repository.put_new(name, content.into())).await? {
        Put::Stored => Ok(()),
        Put::AlreadyExists => Err(Error::Refused(format!(
            "`{name}` already exists in the repository"
        ))),
    }
}

/// Gives a new backup its data key, whose private half is stored first.
pub(crate) async fn begin(repository: &Repository, template: Manifest) -> Result<Manifest, Error> {
    let key = repository.new_data_key(template.database).await?;
    Ok(Manifest {
        format: FORMAT,
        key: key.map(|key| key.to_string()),
        files: Vec::new(),
        packed: None,
        ..template
    })
}

/// Stores the manifest, which makes the backup visible.
pub(crate) async fn complete(repository: &Repository, backup: &Manifest) -> Result<(), Error> {
    let name = names::of_backup(backup.database, &backup.id, names::MANIFEST);
    let text = serde_json::to_vec_pretty(backup).map_err(Error::document(&name))?;
    create(repository, &name, text).await
}

/// Stores the files in a directory as a backup of format 1.
///
/// # Errors
/// Fails on a file or store error, or if a backup with this ID exists.
pub async fn store(
    repository: &Repository,
    template: Manifest,
    dir: &Path,
    files: &[String],
) -> Result<Manifest, Error> {
    let mut backup = begin(repository, template).await?;
    for name in files {
        let (mut writer, path) = (FileWriter::new(repository, &backup, name), dir.join(name));
        let uploaded = blocking(move || {
            let mut file = std::fs::File::open(&path).map_err(Error::file("read", &path))?;
            io::copy(&mut file, &mut writer).map_err(writer.failed())?;
            writer.finish()
        });
        backup.files.push(uploaded.await?.file);
    }
    complete(repository, &backup).await?;
    Ok(backup)
}
