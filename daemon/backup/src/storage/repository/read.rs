//! Reads and lists objects, within the bandwidth limit.

use std::io;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::{GetResultPayload, ObjectStoreExt};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::io::{ReaderStream, StreamReader};

use crate::format::names;
use crate::{Error, Repository};

/// Large objects are read in ranges of this size. Each range has its own retry deadline, however
/// long the download takes.
const RANGE: usize = 8 << 20;
const CONCURRENT_RANGES: usize = 2;

/// The read buffer size for a directory repository.
const FILE_BUFFER: usize = 1 << 20;
const MOUNT_POLL: Duration = Duration::from_millis(250);

impl Repository {
    /// Reads a whole object. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails on a store error.
    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let read = Error::store("read", name);
        match self.store.get(&self.path(name)).await {
            Ok(found) => {
                let content = found.bytes().await.map_err(read)?;
                self.throttle(name, content.len() as u64).await;
                Ok(Some(content))
            }
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(source) => Err(read(source)),
        }
    }

    /// Reads a JSON document. Returns `None` if it does not exist.
    pub(crate) async fn get_json<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, Error> {
        let parse = |text: Bytes| serde_json::from_slice(&text).map_err(Error::document(name));
        self.get(name).await?.map(parse).transpose()
    }

    /// Reads the JSON documents in a folder, except those that are removed meanwhile.
    pub(crate) async fn documents<T: DeserializeOwned>(
        &self,
        folder: &str,
    ) -> Result<Vec<T>, Error> {
        let mut found = Vec::new();
        for name in self.list(folder).await? {
            found.extend(self.get_json::<T>(&name).await?);
        }
        Ok(found)
    }

    /// Reads part of an object in one request.
    ///
    /// # Errors
    /// Fails on a store error, or if the object is missing or too short.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let wanted = range.end - range.start;
        self.throttle(name, wanted).await;
        let path = self.path(name);
        let read = self.while_mounted(name, || self.store.get_range(&path, range.clone()));
        let size = match read.await {
            Ok(content) if content.len() as u64 == wanted => return Ok(content),
            Ok(content) => range.start + content.len() as u64,
            Err(error) if error.is_outage() || error.is_denied() => return Err(error),
            Err(error) => match self.size(name).await? {
                Some(size) if size < range.end => size,
                Some(_) if self.is_read_only => return Box::pin(self.skip_to(name, range)).await,
                Some(_) | None => return Err(error),
            },
        };
        Err(Error::Damaged {
            name: name.to_owned(),
            wanted: format!("at least {} bytes", range.end),
            found: format!("that of {size} bytes"),
        })
    }

    /// Reads an object that should exist. It is not missing if the whole directory is: that is an outage.
    async fn while_mounted<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        name: &str,
        read: impl Fn() -> F,
    ) -> Result<T, Error> {
        let mut was_mounted = false;
        loop {
            let error = match read().await.map_err(Error::store("read", name)) {
                Err(error) if error.is_missing() && self.is_directory() => error,
                other => return other.inspect(|_| self.absence.end()),
            };
            match Box::pin(super::identity::require_present(self)).await {
                Ok(()) if was_mounted => return Err(error),
                // It may have returned just after the read.
                Ok(()) => was_mounted = true,
                Err(absent)
                    if self.retry_for.is_zero() || !self.absence.failed(&absent.to_string()) =>
                {
                    return Err(absent);
                }
                Err(_) => {
                    was_mounted = false;
                    tokio::time::sleep(MOUNT_POLL).await;
                }
            }
        }
    }

    /// Reads a range from a web server that does not support range requests.
    async fn skip_to(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        let failed = Error::stream("read", name);
        let mut reader = self.reader(name).await?.take(range.start);
        tokio::io::copy(&mut reader, &mut tokio::io::sink())
            .await
            .map_err(&failed)?;
        reader.set_limit(range.end - range.start);
        let mut content = Vec::new();
        reader.read_to_end(&mut content).await.map_err(&failed)?;
        Ok(content.into())
    }

    /// Opens an object for streaming.
    ///
    /// # Errors
    /// Fails on a store error, or if the object does not exist.
    pub(crate) async fn reader(
        &self,
        name: &str,
    ) -> Result<Box<dyn AsyncRead + Send + Unpin>, Error> {
        let path = self.path(name);
        let found = self.while_mounted(name, || self.store.get(&path)).await?;
        let size = found.meta.size;
        let parts = match found.payload {
            // The library would read 8 KiB at a time, each on another thread.
            GetResultPayload::File(file, _) => {
                ReaderStream::with_capacity(tokio::fs::File::from_std(file), FILE_BUFFER).boxed()
            }
            // Any WAL segment of the default size takes one request. A plain web server may not
            // support ranges.
            GetResultPayload::Stream(parts) if self.is_read_only || size <= 3 * RANGE as u64 => {
                parts.map_err(io::Error::from).boxed()
            }
            GetResultPayload::Stream(_) => {
                let store = self.store.clone();
                let ranges = (0..size).step_by(RANGE).map(move |from| {
                    let (store, path) = (store.clone(), path.clone());
                    let range = from..size.min(from + RANGE as u64);
                    async move { store.get_range(&path, range).await }
                });
                stream::iter(ranges)
                    .buffered(CONCURRENT_RANGES)
                    .map_err(io::Error::from)
                    .boxed()
            }
        };
        let state = (parts, self.clone(), name.to_owned());
        let limited = stream::unfold(state, |(mut parts, repository, name)| async move {
            let part = parts.next().await?;
            let bytes = part.as_ref().map_or(0, Bytes::len);
            repository.throttle(&name, bytes as u64).await;
            Some((part, (parts, repository, name)))
        });
        Ok(Box::new(StreamReader::new(limited.fuse().boxed())))
    }

    /// The sorted names of all objects below a prefix, without stray files.
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, Error> {
        let mut objects = self.list_all(folder).await?;
        objects.retain(|name| !names::is_stray(name));
        Ok(objects)
    }

    /// Like [`Self::list`], but includes stray files.
    pub async fn list_all(&self, folder: &str) -> Result<Vec<String>, Error> {
        let objects = self.list_after(folder, None).await?;
        Ok(objects.into_iter().map(|(name, _)| name).collect())
    }

    /// Like [`Self::list`], with the stored size of each object.
    pub async fn list_sizes(&self, folder: &str) -> Result<Vec<(String, u64)>, Error> {
        let mut objects = self.list_after(folder, None).await?;
        objects.retain(|(name, _)| !names::is_stray(name));
        Ok(objects)
    }

    /// The sorted names and sizes of the files below a prefix whose names sort after `after`.
    pub(crate) async fn list_after(
        &self,
        folder: &str,
        after: Option<&str>,
    ) -> Result<Vec<(String, u64)>, Error> {
        let prefix = self.path(folder);
        let found = match after {
            Some(after) => self
                .store
                .list_with_offset(Some(&prefix), &self.path(after)),
            None => self.store.list(Some(&prefix)),
        };
        let found = found.map_ok(|meta| (self.name_of(&meta.location), meta.size));
        let mut objects: Vec<_> = found
            .try_collect()
            .await
            .map_err(Error::store("list", folder))?;
        objects.sort();
        Ok(objects)
    }
}
