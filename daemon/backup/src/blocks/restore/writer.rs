//! The work of a restore's threads: comparing existing blocks, and writing fetched ones.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use age::x25519::Identity;
use cluster_core::features::scrubs::page::content_hash;
use rustix::fs::FallocateFlags;

use super::placement::Placement;
use crate::Error;
use crate::blocks::batches::Slice;
use crate::blocks::frames::Decoder;
use crate::blocks::merge::Block;
use crate::blocks::{BLOCK, CHUNK, fill};
use crate::format::packed::{Digest, FileEntry};
use crate::local::volume::start_writeback;
use crate::progress::Meter;
use crate::storage::pipeline::corrupt;

/// Smaller ranges are neither allocated ahead nor written back early.
const LARGE: u64 = 1 << 20;

pub(super) struct Writer {
    pub placement: Placement,
    pub files: Vec<FileEntry>,
    /// The files that had content before.
    pub existing: BTreeSet<String>,
    pub meter: Meter,
}

#[derive(Default)]
pub(super) struct Buffers {
    decoder: Decoder,
    chunk: Vec<u8>,
}

/// A block to fetch.
pub(super) struct Missing {
    pub file: usize,
    pub offset: u64,
    pub block: Block,
}

/// The state of a slice after the existing data has been used.
pub(super) struct Compared {
    pub slice: Slice,
    pub missing: Vec<Missing>,
    /// Of the slice, once the missing blocks are written.
    pub digest: Digest,
}

impl Writer {
    /// Creates the file, and finds the blocks that neither it nor the donor has.
    pub fn compare(
        &self,
        slice: Slice,
        blocks: Vec<Option<Block>>,
        buffers: &mut Buffers,
    ) -> Result<Compared, Error> {
        let entry = &self.files[slice.file];
        let mut compared = Compared {
            slice,
            missing: Vec::new(),
            digest: Digest::default(),
        };
        let (has_content, donor) = (
            self.existing.contains(&entry.path),
            self.placement.open_donor(entry),
        );
        buffers.chunk.resize(CHUNK, 0);
        self.placement.write(entry, |file| {
            if !has_content && slice.bytes >= LARGE {
                // Best effort. Blocks arrive out of order, which would fragment the file.
                let _ =
                    rustix::fs::fallocate(file, FallocateFlags::empty(), slice.offset, slice.bytes);
            }
            for (start, blocks) in (slice.offset..)
                .step_by(CHUNK)
                .zip(blocks.chunks(CHUNK / BLOCK))
            {
                let buffer = &mut buffers.chunk[..(entry.size - start).min(CHUNK as u64) as usize];
                let found = if has_content {
                    read_hashes(file, start, buffer)
                } else {
                    Vec::new()
                };
                let mut missing = Vec::new();
                for (position, block) in blocks.iter().enumerate() {
                    let (offset, found) = (
                        start + (position * BLOCK) as u64,
                        found.get(position).copied(),
                    );
                    // A block that no layer has was written from a backup of format 1 or 2.
                    let hash = block.as_ref().map(|block| block.hash).or(found);
                    compared
                        .digest
                        .add_block(offset / BLOCK as u64, hash.unwrap_or(0));
                    if let Some(block) = block.clone().filter(|_| hash != found) {
                        missing.push(Missing {
                            file: slice.file,
                            offset,
                            block,
                        });
                    }
                }
                if let Some(donor) = donor.as_ref().filter(|_| !missing.is_empty()) {
                    copy_matching(donor, file, start, buffer, &mut missing)?;
                }
                compared.missing.append(&mut missing);
            }
            if donor.is_some() && slice.bytes >= LARGE {
                start_writeback(file, slice.offset, slice.bytes);
            }
            Ok(())
        })?;
        Ok(compared)
    }

    /// Verifies and writes blocks of one pack. `fetched` is the part of it that starts at `start`.
    pub fn write(
        &self,
        blocks: &[Missing],
        (fetched, start): (&[u8], u64),
        key: Option<&Identity>,
        buffers: &mut Buffers,
    ) -> Result<(), Error> {
        for blocks in blocks.chunk_by(|one, next| Arc::ptr_eq(&one.block.frame, &next.block.frame))
        {
            let frame = &blocks[0].block.frame;
            let content = buffers.decoder.decode(fetched, start, &frame.at, key);
            let content = content.map_err(|error| corrupt(&frame.pack, error))?;
            for Missing { block, .. } in blocks {
                if content.get(block.range.clone()).map(content_hash) != Some(block.hash) {
                    return Err(corrupt(&frame.pack, "a block does not match its hash"));
                }
            }
            for blocks in blocks.chunk_by(|one, next| one.file == next.file) {
                self.placement.write(&self.files[blocks[0].file], |file| {
                    for run in blocks.chunk_by(|one, next| {
                        is_adjacent(one, next) && one.block.range.end == next.block.range.start
                    }) {
                        file.write_all_at(
                            &content[run[0].block.range.start..][..bytes(run) as usize],
                            run[0].offset,
                        )?;
                    }
                    Ok(())
                })?;
            }
            self.meter.add(bytes(blocks));
        }
        for blocks in blocks.chunk_by(|one, next| one.file == next.file) {
            let span = blocks[blocks.len() - 1].offset + BLOCK as u64 - blocks[0].offset;
            // Scattered blocks are cheaper to write back together with their neighbors.
            if bytes(blocks) >= LARGE.max(span / 2) {
                self.placement.write(&self.files[blocks[0].file], |file| {
                    start_writeback(file, blocks[0].offset, span);
                    Ok(())
                })?;
            }
        }
        Ok(())
    }
}

pub(super) fn bytes(blocks: &[Missing]) -> u64 {
    blocks.iter().map(|it| it.block.range.len() as u64).sum()
}

fn is_adjacent(one: &Missing, next: &Missing) -> bool {
    one.offset + BLOCK as u64 == next.offset
}

/// What cannot be read matches nothing.
fn read_hashes(mut file: &File, offset: u64, buffer: &mut [u8]) -> Vec<u128> {
    let read = file
        .seek(SeekFrom::Start(offset))
        .and_then(|_| fill(file, buffer));
    buffer[..read.unwrap_or(0)]
        .chunks(BLOCK)
        .map(content_hash)
        .collect()
}

/// Writes the very bytes that were hashed, because the donor may be changing.
fn copy_matching(
    donor: &File,
    to: &File,
    start: u64,
    buffer: &mut [u8],
    missing: &mut Vec<Missing>,
) -> io::Result<()> {
    let found = read_hashes(donor, start, buffer);
    let is_match =
        |it: &mut Missing| found.get((it.offset - start) as usize / BLOCK) == Some(&it.block.hash);
    let matching: Vec<Missing> = missing.extract_if(.., is_match).collect();
    for run in matching.chunk_by(is_adjacent) {
        let rest = &buffer[(run[0].offset - start) as usize..];
        to.write_all_at(&rest[..rest.len().min(run.len() * BLOCK)], run[0].offset)?;
    }
    Ok(())
}
