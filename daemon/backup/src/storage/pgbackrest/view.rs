//! Presents a pgBackRest stanza as a read-only object store in this crate's layout.
//!
//! pgBackRest uses different WAL hashes and verifies them itself, which the object names indicate.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::{FILE_LIMIT, LIST_LIMIT, Stanza, require_success, run};
use crate::codec::compress::compress;
use crate::format::names;
use crate::format::names::{CHECKED_ELSEWHERE, WalName};

/// How long a listing is cached, because one command looks up many names.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// A read-only view of a stanza.
#[derive(Clone, Debug)]
pub struct StanzaView(Stanza);

/// The cached listing, shared between clones.
#[derive(Clone, Default)]
pub struct ListingCache(Arc<Mutex<Option<CachedListing>>>);

struct CachedListing {
    at: Instant,
    objects: Arc<Objects>,
}

impl ListingCache {
    /// Invalidates the cache.
    pub async fn invalidate(&self) {
        *self.0.lock().await = None;
    }
}

impl fmt::Debug for ListingCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listed")
    }
}

type Objects = BTreeMap<Path, Object>;

struct Object {
    /// Unix seconds.
    time: i64,
    size: u64,
    content: Content,
}

enum Content {
    CachedListing(Bytes),
    /// A path in the pgBackRest repository.
    Stored(String),
}

impl fmt::Display for StanzaView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pgBackRest stanza {}", self.0.name)
    }
}

impl StanzaView {
    pub fn new(stanza: Stanza) -> StanzaView {
        StanzaView(stanza)
    }

    async fn objects(&self) -> Result<Arc<Objects>> {
        let mut cached = self.0.cache.0.lock().await;
        if let Some(cached) = &*cached
            && cached.at.elapsed() < CACHE_TTL
        {
            return Ok(Arc::clone(&cached.objects));
        }
        let objects = Arc::new(self.read().await.map_err(failed)?);
        *cached = Some(CachedListing {
            at: Instant::now(),
            objects: Arc::clone(&objects),
        });
        Ok(objects)
    }

    async fn read(&self) -> Result<Objects, crate::Error> {
        let info = self.0.info().await?.ok_or_else(|| {
            crate::Error::WrongRepository(format!(
                "could not find {self}: its repository is missing, unmounted or empty"
            ))
        })?;
        let mut found = Objects::new();
        for database in &info.db {
            let id = database.system_id;
            let backups = info
                .backup
                .iter()
                .filter(|backup| backup.database.id == database.id);
            for manifest in backups.filter_map(|backup| backup.manifest(database)) {
                let text = serde_json::to_vec(&manifest).unwrap_or_default();
                let object = Object {
                    time: manifest.ended_unix_ms / 1000,
                    size: text.len() as u64,
                    content: Content::CachedListing(text.into()),
                };
                let name = names::of_backup(id, &manifest.id, names::MANIFEST);
                found.insert(Path::from(name), object);
            }
            let archives = info
                .archive
                .iter()
                .filter(|archive| archive.database.id == database.id);
            for archive in archives {
                self.read_archive(id, &archive.id, &mut found).await?;
            }
        }
        Ok(found)
    }

    async fn read_archive(
        &self,
        database: u64,
        archive: &str,
        found: &mut Objects,
    ) -> Result<(), crate::Error> {
        let folder = format!("archive/{}/{archive}", self.0.name);
        let entries = self.0.list(&folder, LIST_LIMIT).await?;
        for (path, entry) in entries
            .into_iter()
            .filter(|(_, entry)| entry.kind == "file")
        {
            let file = path.rsplit('/').next().unwrap_or(&path);
            let (name, hash) = file.split_once('-').unwrap_or((file, ""));
            let Ok(name) = WalName::parse(name) else {
                continue;
            };
            let hash = names::short(hash.split('.').next().unwrap_or_default());
            let object = format!(
                "{}/00000000-{CHECKED_ELSEWHERE}{hash}.zst",
                name.folder(database)
            );
            let stored = Object {
                time: entry.time,
                size: entry.size,
                content: Content::Stored(format!("{folder}/{path}")),
            };
            found.insert(Path::from(object), stored);
        }
        Ok(())
    }

    /// The object's content. Stored files are converted to zstd if they use another compression.
    async fn content(&self, object: &Object) -> Result<Bytes, crate::Error> {
        let repo_path = match &object.content {
            Content::CachedListing(text) => return Ok(text.clone()),
            Content::Stored(repo_path) => repo_path,
        };
        let mut get = self.0.command();
        get.args(["repo-get", repo_path]);
        let content = require_success(run(get, FILE_LIMIT).await?)?;
        let file = repo_path.rsplit('/').next().unwrap_or(repo_path);
        let mut decoder: Box<dyn Read> = match file.rsplit_once('.') {
            Some((_, "zst")) => return Ok(content.into()),
            Some((_, "gz")) => Box::new(flate2::read::GzDecoder::new(&content[..])),
            Some((_, "bz2")) => Box::new(bzip2::read::BzDecoder::new(&content[..])),
            Some((_, "lz4")) => Box::new(lz4_flex::frame::FrameDecoder::new(&content[..])),
            _ => Box::new(&content[..]),
        };
        let mut plain = Vec::new();
        let packed = decoder
            .read_to_end(&mut plain)
            .and_then(|_| compress(&plain));
        packed
            .map(Bytes::from)
            .map_err(crate::Error::stream("read", repo_path))
    }
}

fn meta(location: &Path, object: &Object) -> ObjectMeta {
    ObjectMeta {
        location: location.clone(),
        last_modified: std::time::UNIX_EPOCH
            .checked_add(Duration::from_secs(object.time.unsigned_abs()))
            .unwrap_or(std::time::UNIX_EPOCH)
            .into(),
        size: object.size,
        e_tag: None,
        version: None,
    }
}

fn failed(error: crate::Error) -> object_store::Error {
    object_store::Error::Generic {
        store: "pgBackRest",
        source: error.into(),
    }
}

fn read_only<T>() -> Result<T> {
    Err(object_store::Error::NotSupported {
        source: "only pgBackRest can write to its repository".into(),
    })
}

#[async_trait]
impl ObjectStore for StanzaView {
    async fn put_opts(&self, _: &Path, _: PutPayload, _: PutOptions) -> Result<PutResult> {
        read_only()
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        read_only()
    }

    async fn get_opts(&self, location: &Path, _: GetOptions) -> Result<GetResult> {
        let objects = self.objects().await?;
        let object = objects
            .get(location)
            .ok_or_else(|| object_store::Error::NotFound {
                path: location.to_string(),
                source: "not found in the stanza".into(),
            })?;
        let content = self.content(object).await.map_err(failed)?;
        let size = content.len() as u64;
        Ok(GetResult {
            payload: GetResultPayload::Stream(stream::iter([Ok(content)]).boxed()),
            meta: ObjectMeta {
                size,
                ..meta(location, object)
            },
            range: 0..size,
            attributes: Default::default(),
            extensions: Default::default(),
        })
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        locations.map(|_| read_only()).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (prefix, view) = (prefix.cloned(), self.clone());
        let listed = async move {
            let objects = match view.objects().await {
                Ok(objects) => objects,
                Err(error) => return vec![Err(error)],
            };
            let within = objects.iter().filter(|(path, _)| {
                prefix
                    .as_ref()
                    .is_none_or(|prefix| path.prefix_matches(prefix))
            });
            within
                .map(|(path, object)| Ok(meta(path, object)))
                .collect()
        };
        stream::once(listed).flat_map(stream::iter).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let objects = self.objects().await?;
        let root = Path::default();
        let prefix = prefix.unwrap_or(&root);
        let mut found = ListResult {
            common_prefixes: Vec::new(),
            objects: Vec::new(),
            extensions: Default::default(),
        };
        for (path, object) in objects.iter() {
            let Some(mut rest) = path.prefix_match(prefix) else {
                continue;
            };
            let Some(next) = rest.next() else { continue };
            match rest.next() {
                None => found.objects.push(meta(path, object)),
                Some(_) => {
                    let folder = prefix.clone().join(next);
                    if found.common_prefixes.last() != Some(&folder) {
                        found.common_prefixes.push(folder);
                    }
                }
            }
        }
        Ok(found)
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        read_only()
    }
}
