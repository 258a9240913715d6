//! Groups missing blocks into range requests, so that each frame is fetched once.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::writer::{Buffers, Missing, Writer};
use crate::storage::tasks::{Queue, Workers};
use crate::{Error, Repository};

/// The stored bytes and the blocks of one request. The second bounds the work of decoding it.
const MAX_BYTES: u64 = 4 << 20;
const MAX_BLOCKS: usize = 2048;
/// Fetching this many unneeded bytes is cheaper than another request.
const MAX_GAP: u64 = 128 << 10;

pub(super) struct Fetcher {
    repository: Repository,
    writer: Arc<Writer>,
    workers: Arc<Workers<Buffers>>,
    /// The next request of each layer. A layer's frames are needed in the order of its packs.
    pending: BTreeMap<usize, Vec<Missing>>,
    requests: Queue<()>,
}

impl Fetcher {
    pub fn new(
        repository: &Repository,
        writer: &Arc<Writer>,
        workers: &Arc<Workers<Buffers>>,
    ) -> Fetcher {
        Fetcher {
            repository: repository.clone(),
            writer: Arc::clone(writer),
            workers: Arc::clone(workers),
            pending: BTreeMap::new(),
            requests: Queue::new(repository.requests()),
        }
    }

    /// Blocks must be added in the order of path and offset.
    pub async fn add(&mut self, missing: Vec<Missing>) -> Result<(), Error> {
        for next in missing {
            let blocks = self.pending.entry(next.block.frame.layer).or_default();
            if can_join(blocks, &next) {
                blocks.push(next);
            } else {
                let full = std::mem::replace(blocks, vec![next]);
                self.request(full).await?;
            }
        }
        Ok(())
    }

    /// Returns when every block is written.
    pub async fn finish(mut self) -> Result<(), Error> {
        while let Some((_, blocks)) = self.pending.pop_first() {
            self.request(blocks).await?;
        }
        while self.requests.pop().await?.is_some() {}
        Ok(())
    }

    async fn request(&mut self, blocks: Vec<Missing>) -> Result<(), Error> {
        if !self.requests.has_room() {
            self.requests.pop().await?;
        }
        let (repository, writer, workers) = (
            self.repository.clone(),
            Arc::clone(&self.writer),
            Arc::clone(&self.workers),
        );
        self.requests.spawn(async move {
            let (first, last) = (
                &blocks[0].block.frame,
                &blocks[blocks.len() - 1].block.frame,
            );
            let (key, start) = (
                repository.key_of(&first.pack).await?,
                u64::from(first.at.offset),
            );
            let fetched = repository
                .get_range(&first.pack, start..last.at.end())
                .await?;
            workers
                .run(move |buffers| writer.write(&blocks, (&fetched, start), key.as_ref(), buffers))
                .await
        });
        Ok(())
    }
}

fn can_join(blocks: &[Missing], next: &Missing) -> bool {
    let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else {
        return true;
    };
    let (first, last, next) = (&first.block.frame, &last.block.frame, &next.block.frame);
    let gap = u64::from(next.at.offset).checked_sub(last.at.end());
    Arc::ptr_eq(last, next)
        || next.at.pack == last.at.pack
            && gap.is_some_and(|gap| gap <= MAX_GAP)
            && next.at.end() - u64::from(first.at.offset) <= MAX_BYTES
            && blocks.len() < MAX_BLOCKS
}
