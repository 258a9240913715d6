//! Finds the newest version of each block of a chain, in one pass over its layers' sorted indexes.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use super::BLOCK;
use super::batches::Slice;
use super::cache::{self, Destination};
use crate::format::names;
use crate::format::packed::{Digest, FileEntry, Frame, Location, Run};
use crate::storage::pipeline::corrupt;
use crate::storage::tasks::Queue;
use crate::{Error, Manifest, Repository};

/// The index pieces that are fetched ahead, shared among the layers. Each layer has at least one.
const PREFETCH: usize = 16;

/// Reads the frames of one layer's index in order.
pub struct IndexReader {
    repository: Repository,
    backup: Arc<Manifest>,
    layer: usize,
    copies: Option<PathBuf>,
    ahead: Queue<(String, Vec<u8>)>,
    requested: usize,
    /// The name and content of the current piece, and how much of it has been parsed.
    name: String,
    text: Vec<u8>,
    position: usize,
}

impl IndexReader {
    /// Starts fetching the index of each layer of `chain`.
    pub fn all(
        repository: &Repository,
        chain: &[&Manifest],
        local: Option<&Destination>,
    ) -> Vec<IndexReader> {
        let layers: usize = chain.iter().map(|backup| backup.layers().len()).sum();
        let mut readers = Vec::new();
        for &backup in chain {
            let backup = Arc::new(backup.clone());
            readers.extend((0..backup.layers().len()).map(|layer| IndexReader {
                repository: repository.clone(),
                backup: Arc::clone(&backup),
                layer,
                copies: local.map(|local| local.dir(&backup.id)),
                ahead: Queue::new(PREFETCH / layers),
                requested: 0,
                name: String::new(),
                text: Vec::new(),
                position: 0,
            }));
        }
        readers.iter_mut().for_each(IndexReader::prefetch);
        readers
    }

    fn prefetch(&mut self) {
        let pieces = &self.backup.layers()[self.layer].index;
        while self.ahead.has_room()
            && let Some(piece) = pieces.get(self.requested)
        {
            let name = self.backup.index_object(self.layer, self.requested);
            let read = cache::read(
                self.repository.clone(),
                self.copies.clone(),
                name.clone(),
                piece.sha256.clone(),
            );
            self.ahead.spawn(async move { Ok((name, read.await?)) });
            self.requested += 1;
        }
    }

    pub async fn next_frame(&mut self) -> Result<Option<Frame>, Error> {
        loop {
            let parsed = Frame::parse(&self.text[self.position..]);
            if let Some((frame, length)) = parsed.map_err(|error| corrupt(&self.name, error))? {
                self.position += length;
                return Ok(Some(frame));
            }
            let Some(piece) = self.ahead.pop().await? else {
                return Ok(None);
            };
            ((self.name, self.text), self.position) = (piece, 0);
            self.prefetch();
        }
    }
}

/// A frame of a chain.
pub struct StoredFrame {
    /// The position of its layer in the chain.
    pub layer: usize,
    /// The object name of its pack.
    pub pack: String,
    pub at: Location,
}

/// The stored version of a block.
#[derive(Clone)]
pub struct Block {
    pub hash: u128,
    pub frame: Arc<StoredFrame>,
    /// Where it is in the frame's content.
    pub range: Range<usize>,
}

struct Cursor {
    index: IndexReader,
    /// The rest of the current frame, with each run's position in it.
    runs: VecDeque<(Run, Arc<StoredFrame>, usize)>,
}

impl Cursor {
    async fn refill(&mut self, layer: usize) -> Result<(), Error> {
        while self.runs.is_empty()
            && let Some(Frame { at, runs }) = self.index.next_frame().await?
        {
            let pack = self.index.backup.pack_object(self.index.layer, at.pack);
            let (frame, mut start) = (Arc::new(StoredFrame { layer, pack, at }), 0);
            for run in runs {
                let bytes = run.bytes;
                self.runs.push_back((run, Arc::clone(&frame), start));
                start += bytes;
            }
        }
        Ok(())
    }
}

/// The layers of a chain, oldest first.
pub struct Merge(Vec<Cursor>);

impl Merge {
    /// Fails if the start of an index cannot be read. Backups of formats 1 and 2 have no layers.
    pub async fn open(
        repository: &Repository,
        chain: &[&Manifest],
        local: Option<&Destination>,
    ) -> Result<Merge, Error> {
        let mut cursors = Vec::new();
        for index in IndexReader::all(repository, chain, local) {
            let mut cursor = Cursor {
                index,
                runs: VecDeque::new(),
            };
            cursor.refill(cursors.len()).await?;
            cursors.push(cursor);
        }
        Ok(Merge(cursors))
    }

    /// The blocks of a slice of the file `path`. Calls must be in the order of path and offset.
    pub async fn blocks(&mut self, path: &str, slice: Slice) -> Result<Vec<Option<Block>>, Error> {
        let mut found = vec![None; (slice.bytes as usize).div_ceil(BLOCK)];
        let first = slice.first_block() as usize;
        let end = first + found.len();
        for (layer, cursor) in self.0.iter_mut().enumerate() {
            while let Some((run, frame, start)) = cursor.runs.front()
                && run.path.as_str() <= path
            {
                if run.path == path {
                    let run_first = run.block as usize;
                    let run_end = run_first + run.bytes.div_ceil(BLOCK);
                    for number in run_first.max(first)..run_end.min(end) {
                        let hash = run.hash(number - run_first);
                        let offset = (number - run_first) * BLOCK;
                        found[number - first] = Some(Block {
                            hash: hash
                                .ok_or_else(|| corrupt(&cursor.index.name, "invalid block hash"))?,
                            frame: Arc::clone(frame),
                            range: start + offset..start + run.bytes.min(offset + BLOCK),
                        });
                    }
                    if run_end > end {
                        break;
                    }
                }
                cursor.runs.pop_front();
                cursor.refill(layer).await?;
            }
        }
        Ok(found)
    }
}

/// Checks that the blocks which a chain has for a file are those that `backup` saw.
pub fn require_complete(backup: &Manifest, file: &FileEntry, found: Digest) -> Result<(), Error> {
    if found == file.digest {
        return Ok(());
    }
    let name = names::of_backup(backup.database, &backup.id, names::MANIFEST);
    Err(corrupt(
        &name,
        format!("its chain lacks blocks of {}", file.path),
    ))
}
