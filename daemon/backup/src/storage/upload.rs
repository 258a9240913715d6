//! Uploads a large object in parts, from a blocking writer. The object is invisible until the last
//! part is stored, and a failed upload is aborted.

use std::io::{self, Write};

use bytes::Bytes;
use object_store::MultipartUpload;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::{Error, Put, Repository};

/// The default part size. Several parts fit in memory, and a slow link sends one well within the
/// read timeout.
const PART: usize = 8 << 20;

/// The part size for a directory, which needs no retries. It is smaller to limit the memory of
/// concurrent uploads.
const LOCAL_PART: usize = 1 << 20;

/// Stores accept at most 10,000 parts per object ("multipart upload limits" in the S3 manual). The
/// margin covers compression and encryption overhead.
const MAX_PARTS: u64 = 9_000;

const CONCURRENCY: usize = 3;

enum Step {
    Part(Vec<u8>),
    /// The final part. If it never arrives, the writer has failed.
    Last(Vec<u8>),
}

/// Splits its input into upload parts.
pub(crate) struct PartWriter {
    to: mpsc::Sender<Step>,
    buffer: Vec<u8>,
    part: usize,
}

impl Write for PartWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(self.part - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        if self.buffer.len() == self.part {
            let full = std::mem::replace(&mut self.buffer, Vec::with_capacity(self.part));
            self.send(Step::Part(full))?;
        }

        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl PartWriter {
    fn send(&self, step: Step) -> io::Result<()> {
        let sent = self.to.blocking_send(step);
        sent.map_err(|_| io::Error::new(io::ErrorKind::BrokenPipe, "the upload was aborted"))
    }

    /// Sends the final part, which completes the upload.
    pub fn finish(mut self) -> io::Result<()> {
        let rest = std::mem::take(&mut self.buffer);
        self.send(Step::Last(rest))
    }
}

/// Uploads what `write` writes; it must call `finish`. `expected` is the approximate size in bytes.
///
/// # Errors
/// Returns the error of `write` or of the store.
pub(crate) async fn upload<T: Send + 'static>(
    repository: &Repository,
    name: &str,
    expected: u64,
    write: impl FnOnce(PartWriter) -> Result<T, Error> + Send + 'static,
) -> Result<(Put, T), Error> {
    let (to, steps) = mpsc::channel(1);
    let part = if repository.is_directory() {
        LOCAL_PART
    } else {
        usize::try_from(expected / MAX_PARTS)
            .unwrap_or(usize::MAX)
            .max(PART)
    };

    let writing = tokio::task::spawn_blocking(move || {
        write(PartWriter {
            to,
            buffer: Vec::new(),
            part,
        })
    });
    // Report the store's error first: the writer would only see a closed channel.
    let stored = store(repository, name, steps).await?;
    let written = writing.await.map_err(|_| Error::Aborted("an upload"))??;
    Ok((stored.ok_or(Error::Aborted("an upload"))?, written))
}

/// Returns `None` if the writer failed.
async fn store(
    repository: &Repository,
    name: &str,
    mut steps: mpsc::Receiver<Step>,
) -> Result<Option<Put>, Error> {
    let first = match steps.recv().await {
        None => return Ok(None),
        Some(Step::Last(all)) => {
            let put = repository.put_new(name, Bytes::from(all)).await?;
            return Ok(Some(put));
        }
        Some(Step::Part(first)) => first,
    };
    repository.require_writable()?;
    if repository.is_directory() {
        repository.throttle(name, first.len() as u64).await;
        let (to, mut admitted) = mpsc::channel(1);
        let admit = async move {
            while let Some(step) = steps.recv().await {
                let (Step::Part(part) | Step::Last(part)) = &step;
                repository.throttle(name, part.len() as u64).await;
                if to.send(step).await.is_err() {
                    break;
                }
            }
        };
        let write = move |file: &mut std::fs::File| {
            file.write_all(&first)?;
            loop {
                match admitted.blocking_recv() {
                    Some(Step::Part(part)) => file.write_all(&part)?,
                    Some(Step::Last(part)) => return file.write_all(&part).map(|()| true),
                    None => return Ok(false),
                }
            }
        };
        return tokio::join!(repository.create_file(name, write), admit).0;
    }
    let path = repository.path(name);
    let created = repository
        .store()
        .put_multipart_opts(&path, Default::default())
        .await;
    let mut upload = created.map_err(Error::store("store", name))?;
    let outcome = match send(repository, name, &mut upload, first, steps).await {
        Ok(Some(bytes)) => complete(repository, name, &mut upload, bytes)
            .await
            .map(Some),
        Ok(None) => Ok(None),
        Err(error) => Err(Error::store("store", name)(error)),
    };
    if !matches!(outcome, Ok(Some(Put::Stored))) {
        // This needs its own permission. Without it, a lifecycle rule has to remove the parts.
        let _ = upload.abort().await;
    }
    outcome
}

/// Only S3 completes an upload conditionally, so existence is also checked just before.
async fn complete(
    repository: &Repository,
    name: &str,
    upload: &mut Box<dyn MultipartUpload>,
    bytes: u64,
) -> Result<Put, Error> {
    match repository.size(name).await {
        Ok(Some(_)) => return Ok(Put::AlreadyExists),
        Err(error) if !error.is_denied() => return Err(error),
        Ok(None) | Err(_) => {}
    }
    match upload.complete().await {
        Ok(_) => repository
            .verify_stored(name, Some(bytes))
            .await
            .map(|()| Put::Stored),
        // A retry fails if its first attempt completed the upload.
        Err(_) if repository.size(name).await.ok().flatten() == Some(bytes) => Ok(Put::Stored),
        Err(object_store::Error::Precondition { .. }) => Ok(Put::AlreadyExists),
        Err(error) => Err(Error::store("store", name)(error)),
    }
}

/// Returns the number of bytes sent, or `None` if the writer failed.
async fn send(
    repository: &Repository,
    name: &str,
    upload: &mut Box<dyn MultipartUpload>,
    first: Vec<u8>,
    mut steps: mpsc::Receiver<Step>,
) -> object_store::Result<Option<u64>> {
    let mut in_flight = JoinSet::new();
    let mut sent = 0;
    let mut next = Some(Step::Part(first));
    let mut is_complete = false;
    while let Some(step) = next {
        let bytes = match step {
            Step::Part(bytes) => bytes,
            Step::Last(bytes) => {
                is_complete = true;
                bytes
            }
        };
        sent += bytes.len() as u64;
        repository.throttle(name, bytes.len() as u64).await;
        if !bytes.is_empty() {
            in_flight.spawn(upload.put_part(Bytes::from(bytes).into()));
        }
        while in_flight.len() >= CONCURRENCY {
            join_one(&mut in_flight).await?;
        }
        next = if is_complete {
            None
        } else {
            steps.recv().await
        };
    }
    while !in_flight.is_empty() {
        join_one(&mut in_flight).await?;
    }
    Ok(is_complete.then_some(sent))
}

async fn join_one(in_flight: &mut JoinSet<object_store::Result<()>>) -> object_store::Result<()> {
    match in_flight.join_next().await {
        Some(Ok(sent)) => sent,
        Some(Err(source)) => Err(object_store::Error::JoinError { source }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::*;
    use crate::Options;

    /// A directory repository with an optional rate limit.
    fn repository(dir: &tempfile::TempDir, max_rate: Option<u64>) -> Repository {
        let options = Options {
            max_rate,
            ..Options::default()
        };
        let dir = dir.path().display().to_string();
        Repository::open_with(&dir, options).expect("opens")
    }

    #[tokio::test]
    async fn upload_respects_rate_limit() {
        let dir = tempfile::tempdir().expect("a directory");
        let repository = repository(&dir, Some(1 << 20));
        let began = Instant::now();
        let stored = upload(&repository, "x", 0, |mut parts| {
            for _ in 0..16 {
                parts.write_all(&[1; 16 << 10]).expect("written");
            }
            parts.finish().expect("finished");
            Ok(())
        });
        assert_eq!(stored.await.expect("stored").0, Put::Stored);
        assert!(began.elapsed() >= Duration::from_millis(200));
    }

    #[tokio::test]
    async fn a_writer_that_fails_leaves_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let repository = repository(&dir, None);
        for bytes in [10, 2 * PART + 10] {
            let failed = upload(&repository, "x", 0, move |mut parts| {
                parts.write_all(&vec![1; bytes]).expect("written");
                Err::<(), Error>(Error::Refused("broken".to_owned()))
            });
            let error = failed.await.expect_err("it failed").to_string();
            assert_eq!(error, "broken");
            assert_eq!(repository.get("x").await.expect("asked"), None);
            let left = std::fs::read_dir(dir.path()).expect("listed").count();
            assert_eq!(left, 0, "parts were left");
        }
    }

    #[tokio::test]
    async fn parts_are_assembled_in_order() {
        let dir = tempfile::tempdir().expect("a directory");
        let repository = repository(&dir, None);
        let stored = upload(&repository, "x", 0, |mut parts| {
            for number in 0..3_u8 {
                parts.write_all(&vec![number; PART - 1]).expect("written");
            }
            parts.finish().expect("finished");
            Ok(())
        });
        assert_eq!(stored.await.expect("stored").0, Put::Stored);
        let content = repository.get("x").await.expect("read").expect("one");
        assert_eq!(content.len(), 3 * (PART - 1));
        assert!(
            content
                .chunks(PART - 1)
                .zip(0..)
                .all(|(chunk, number)| chunk.iter().all(|byte| *byte == number))
        );
    }
}
