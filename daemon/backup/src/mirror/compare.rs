//! Finds the objects that a mirror lacks, without listing what earlier runs have settled.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use cluster_host::files;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::format::names::{self, WalName};
use crate::{Error, Repository};

/// The number of WAL files at the end of each timeline that are compared again. Segments arrive out
/// of order, also from the next primary, but by far fewer than this.
const OVERLAP: usize = 64;

/// With more new WAL files than this, a comparison costs little next to copying them.
const FEW_FILES: usize = 8;

/// Names and stored sizes, sorted.
pub(super) type Objects = Vec<(String, u64)>;

/// For each timeline, the WAL object up to which the mirror was complete.
pub(super) type Anchors = BTreeMap<String, String>;

#[derive(Clone, Copy)]
pub(super) struct Comparison<'a> {
    pub from: &'a Repository,
    pub to: &'a Repository,
    pub database: u64,
}

impl Comparison<'_> {
    /// The missing objects in a folder of the database.
    pub async fn folder(self, folder: &str) -> Result<Objects, Error> {
        let folder = format!("{}/{folder}", self.database);
        let source = self.from.list_sizes(&folder).await?;
        if source.is_empty() {
            return Ok(source);
        }
        Ok(without(source, &self.to.list_sizes(&folder).await?))
    }

    /// Whether both repositories have the same `size` bytes under this name.
    pub async fn is_same(self, name: &str, size: u64) -> Result<bool, Error> {
        const RANGE: u64 = 8 << 20;
        let (mut is_same, mut at) = (self.to.size(name).await? == Some(size), 0);
        while is_same && at < size {
            let range = at..size.min(at + RANGE);
            let source = self.from.get_range(name, range.clone()).await?;
            is_same = source == self.to.get_range(name, range).await?;
            at += RANGE;
        }
        Ok(is_same)
    }

    /// The missing WAL, and the anchors that hold once it is copied.
    pub async fn wal(self, anchors: &Anchors) -> Result<(Objects, Anchors), Error> {
        let mut timelines = BTreeSet::new();
        for folder in [names::stream(self.database), names::wal(self.database)] {
            timelines.extend(self.from.folders(&folder).await?);
        }
        let compare = |timeline: String| async move {
            let (missing, anchor) = self.timeline(&timeline, anchors.get(&timeline)).await?;
            Ok((missing, anchor.map(|anchor| (timeline, anchor))))
        };
        stream::iter(timelines)
            .map(compare)
            .buffered(self.from.requests())
            .try_fold(
                (Objects::new(), Anchors::new()),
                |mut all, (missing, anchor)| async {
                    all.0.extend(missing);
                    all.1.extend(anchor);
                    Ok(all)
                },
            )
            .await
    }

    /// The WAL that follows `last` on its timeline. `None` if that is much, if it needs another data
    /// key, or if the source has lost `last`.
    pub async fn wal_after(self, last: &WalName) -> Result<Option<Objects>, Error> {
        let folder = last.folder(self.database);
        let Some((timeline, file)) = folder.trim_end_matches('/').rsplit_once('/') else {
            return Ok(None);
        };
        let listed = tail(self.from, timeline, Some(&format!("{timeline}/{file}/"))).await?;
        let (old, new): (Objects, Objects) = listed
            .into_iter()
            .partition(|(name, _)| wal_file(name) <= file);
        let has_key = |name: &str| {
            old.iter()
                .any(|(known, _)| names::data_key(known) == names::data_key(name))
        };
        let is_enough =
            !old.is_empty() && new.len() <= FEW_FILES && new.iter().all(|(name, _)| has_key(name));
        Ok(is_enough.then_some(new))
    }

    async fn timeline(
        self,
        timeline: &str,
        mut anchor: Option<&String>,
    ) -> Result<(Objects, Option<String>), Error> {
        let wal = format!("{}/{timeline}", names::wal(self.database));
        let stream = format!("{}/{timeline}", names::stream(self.database));
        let mut existing = tail(self.to, &wal, anchor).await?;
        // The mirror has been pruned, emptied or replaced.
        if anchor
            .take_if(|anchor| !contains(&existing, anchor))
            .is_some()
        {
            existing = tail(self.to, &wal, None).await?;
        }
        // Chunks are listed first, because they are deleted once their segment is archived.
        let mut chunks = tail(self.from, &stream, anchor).await?;
        let source = tail(self.from, &wal, anchor).await?;
        let archived: BTreeSet<&str> = source.iter().map(|(name, _)| wal_file(name)).collect();
        chunks.retain(|(name, _)| !archived.contains(wal_file(name)));
        let next = source.iter().nth_back(OVERLAP);
        let next = next.map(|(name, _)| name).or(anchor).cloned();
        let mut missing = without(source, &existing);
        if let Some((first, _)) = chunks.first() {
            let existing = tail(self.to, &stream, Some(first)).await?;
            missing.extend(without(chunks, &existing));
        }
        Ok((missing, next))
    }
}

/// Lists a timeline's folder, starting with the WAL file that the object `first` belongs to.
async fn tail(
    repository: &Repository,
    folder: &str,
    first: Option<&String>,
) -> Result<Objects, Error> {
    let Some(first) = first.map(|object| wal_file(object)) else {
        return repository.list_sizes(folder).await;
    };
    let mut objects = Objects::new();
    if repository.is_directory() {
        // The library would open the directory of every segment.
        let path = Path::new(repository.location()).join(folder);
        let all = files::if_exists(files::names(&path)).map_err(Error::file("list", &path))?;
        for file in all.iter().flatten().filter(|file| file.as_str() >= first) {
            objects.extend(repository.list_sizes(&format!("{folder}/{file}")).await?);
        }
        objects.sort();
    } else {
        objects = repository
            .list_after(folder, Some(&format!("{folder}/{first}")))
            .await?;
        objects.retain(|(name, _)| !names::is_stray(name));
    }
    Ok(objects)
}

fn wal_file(object: &str) -> &str {
    object.rsplit('/').nth(1).unwrap_or_default()
}

fn contains(objects: &Objects, name: &str) -> bool {
    objects
        .binary_search_by(|(other, _)| other.as_str().cmp(name))
        .is_ok()
}

fn without(mut source: Objects, existing: &Objects) -> Objects {
    source.retain(|(name, _)| !contains(existing, name));
    source
}
