//! Hashes, compresses and encrypts objects for upload, and reverses that on download. The work runs
//! on blocking threads.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, Cursor, Read};
use std::sync::mpsc::{SyncSender, sync_channel};

use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio_util::io::SyncIoBridge;

use crate::codec::compress;
use crate::codec::compress::FrameWriter;
use crate::codec::encrypt;
use crate::codec::encrypt::EncryptingWriter;
use crate::format::digest::HashingReader;
use crate::format::manifest::{Manifest, StoredFile};
use crate::storage::damage;
use crate::storage::tasks::{Queue, blocking};
use crate::{Error, Recipient, Repository};

/// The number and size of the buffers by which each piece of a file is decoded ahead of its consumer.
const CHUNKS: usize = 32;
const CHUNK: usize = 512 << 10;
/// One consumer cannot keep up with more pieces at once.
const MAX_PIECES: usize = 4;
const CONSUMER: &str = "the use of a download";

/// Compresses `content` and, with a key, encrypts it.
pub fn pack(mut content: impl Read, key: Option<&Recipient>) -> io::Result<Vec<u8>> {
    let mut frames = FrameWriter::begin(EncryptingWriter::begin(Vec::new(), key)?)?;
    io::copy(&mut content, &mut frames)?;
    frames.finish()?.finish()
}

/// Reads a small object into memory, and verifies its hash.
pub async fn read_whole(repository: &Repository, name: &str, hash: &str) -> Result<Vec<u8>, Error> {
    let failed = Error::stream("read", name);
    let read = read_object(repository, name, Some(hash), move |content| {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes).map_err(failed)?;
        Ok(bytes)
    });
    Box::pin(read).await
}

/// Reads a JSON file of a backup, which is a single object.
pub async fn read_document<T: DeserializeOwned>(
    repository: &Repository,
    backup: &Manifest,
    name: &str,
) -> Result<T, Error> {
    let object = backup.piece_object(name, None);
    let text = read_whole(repository, &object, &backup.file(name)?.sha256).await?;
    serde_json::from_slice(&text).map_err(|error| corrupt(&object, error))
}

/// The error for an object that was fetched, but is not what was stored.
pub fn corrupt(name: &str, reason: impl ToString) -> Error {
    Error::Corrupt {
        name: name.to_owned(),
        reason: reason.to_string(),
    }
}

/// Passes the content of a backup file to `take`, while several pieces are fetched and decoded.
/// Fails on a hash mismatch.
pub async fn read_file<T: Send + 'static>(
    repository: &Repository,
    backup: &Manifest,
    file: &StoredFile,
    take: impl FnOnce(&mut dyn Read) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (to_consumer, pieces) = mpsc::channel(1);
    let reading = async move {
        let mut downloads = Queue::new(repository.jobs().min(MAX_PIECES));
        let (mut objects, mut waiting) = (backup.objects(file).into_iter(), VecDeque::new());
        loop {
            while downloads.has_room()
                && let Some((object, hash)) = objects.next()
            {
                let (repository, (to, chunks)) = (repository.clone(), sync_channel(CHUNKS));
                waiting.push_back(chunks);
                downloads.spawn(async move {
                    let name = object.clone();
                    let send = move |content: &mut dyn Read| send_chunks(content, &name, &to);
                    read_object(&repository, &object, Some(&hash), send).await
                });
            }
            // The consumer gets a piece only when the one before it has been verified.
            let Some(chunks) = waiting.pop_front() else {
                return Ok(());
            };
            to_consumer
                .send(chunks)
                .await
                .map_err(|_| Error::Aborted(CONSUMER))?;
            downloads.pop().await?;
        }
    };
    let consumer = blocking(move || {
        let mut pieces = pieces;
        let mut content = ChunkReader {
            from: std::iter::from_fn(|| pieces.blocking_recv()).flatten(),
            current: Cursor::default(),
        };
        let result = take(&mut content)?;
        // Drain what `take` did not read, so that the whole file is verified.
        content.from.for_each(drop);
        Ok(result)
    });
    match tokio::join!(reading, consumer) {
        (Ok(()), result) => result,
        // If the consumer failed, its error is the cause.
        (Err(Error::Aborted(CONSUMER)), Err(error)) | (Err(error), _) => Err(error),
    }
}

/// Succeeds if the consumer has failed, so that the hash is still checked: damage may be the cause.
fn send_chunks(
    content: &mut dyn Read,
    object: &str,
    to: &SyncSender<Vec<u8>>,
) -> Result<(), Error> {
    loop {
        let mut chunk = Vec::with_capacity(CHUNK);
        let read = content.take(CHUNK as u64).read_to_end(&mut chunk);
        if read.map_err(Error::stream("read", object))? == 0 || to.send(chunk).is_err() {
            return Ok(());
        }
    }
}

/// Reads the chunks from other threads as one stream.
struct ChunkReader<I> {
    from: I,
    current: Cursor<Vec<u8>>,
}

impl<I: Iterator<Item = Vec<u8>>> Read for ChunkReader<I> {
    /// Fills the whole buffer, so that a consumer that copies it writes whole pages.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = self.current.read(buffer)?;
        while filled < buffer.len()
            && let Some(next) = self.from.next()
        {
            self.current = Cursor::new(next);
            filled += self.current.read(&mut buffer[filled..])?;
        }
        Ok(filled)
    }
}

/// Passes the decrypted and decompressed content of an object to `take`, on a blocking thread.
/// Fails on a hash mismatch.
pub async fn read_object<T: Send + 'static>(
    repository: &Repository,
    name: &str,
    expected_hash: Option<&str>,
    take: impl FnOnce(&mut dyn Read) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (object, expected_hash) = (name.to_owned(), expected_hash.map(str::to_owned));
    let read = read_raw(repository, name, move |content| {
        let mut content = HashingReader::new(content);
        let result = take(&mut content)?;
        // Hash what `take` did not read, such as tar padding.
        io::copy(&mut content, &mut io::sink()).map_err(Error::stream("read", &object))?;
        let found = content.end().hash;
        match expected_hash {
            Some(expected_hash) if !crate::format::names::hash_matches(&found, &expected_hash) => {
                Err(Error::Damaged {
                    name: object,
                    wanted: expected_hash,
                    found,
                })
            }
            _ => Ok(result),
        }
    });
    let error = match read.await {
        Err(error) => error,
        done => return done,
    };
    // The readers of WAL are many, and some can report only to PostgreSQL.
    if name.split('/').nth(1) == Some("wal") {
        Box::pin(damage::note(repository, &error)).await;
    }
    Err(error)
}

/// Passes the content of an object to `take`, which may stop early. The hash is not verified.
pub async fn read_raw<T: Send + 'static>(
    repository: &Repository,
    name: &str,
    take: impl FnOnce(&mut dyn Read) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let key = repository.key_of(name).await?;
    let reader = SyncIoBridge::new(repository.reader(name).await?);
    let name = name.to_owned();
    blocking(move || {
        let (fetching, decoding) = (Cell::new(None), Cell::new(None));
        let opened = encrypt::decrypt(Watched(reader, &fetching), key.as_ref());
        let result = match opened.and_then(compress::decompress) {
            Ok(decoder) => take(&mut Watched(decoder, &decoding)),
            Err(error) => Err(corrupt(&name, error)),
        };
        result.map_err(|error| match (fetching.take(), decoding.take()) {
            (Some(cause), _) => Error::stream("read", &name)(cause),
            (None, Some(cause)) => corrupt(&name, format!("could not read its content: {cause}")),
            (None, None) => error,
        })
    })
    .await
}

/// Keeps a reader's error, to tell a failed download from damaged content.
struct Watched<'a, R>(R, &'a Cell<Option<io::Error>>);

impl<R: Read> Read for Watched<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| {
            let copy = io::Error::new(error.kind(), error.to_string());
            self.1.set(Some(error));
            copy
        })
    }
}
