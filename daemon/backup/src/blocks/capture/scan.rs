//! Compares the files of a data directory with the earlier layers, and encodes the changed blocks.

use std::fmt::Write as _;
use std::io::{self, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use cluster_core::features::scrubs::page::content_hash;
use tokio::sync::mpsc;

use super::packs::Encoded;
use super::pages::{self, Pages};
use crate::blocks::batches::{BATCH_BYTES, Batches, Slice};
use crate::blocks::frames::Encoder;
use crate::blocks::merge::Merge;
use crate::blocks::source::relation;
use crate::blocks::{BLOCK, CHUNK, failed, fill};
use crate::format::packed::{Digest, FileEntry, Frame, MAX_FRAME, Run, decode_path};
use crate::legacy;
use crate::progress::Meter;
use crate::storage::tasks::{ABORTED, Queue, Workers};
use crate::{Error, Recipient, Repository};

/// What the workers share.
pub(super) struct Scanner {
    pub pages: Pages,
    /// The files to read, with the sizes that they had after backup mode started.
    pub files: Vec<FileEntry>,
    pub legacy: Option<legacy::blocks::Index>,
    pub key: Option<Recipient>,
    pub meter: Meter,
}

/// What was read of a slice.
struct Part {
    slice: Slice,
    bytes: u64,
    crc: u32,
    digest: Digest,
}

/// A slice, with the hashes that the earlier layers have for its blocks.
type Job = (Slice, Vec<Option<u128>>);

impl Scanner {
    /// Sends the changed blocks to `packs` in order. Returns the files as they were read.
    pub async fn run(
        self,
        repository: &Repository,
        mut earlier: Merge,
        packs: mpsc::Sender<Encoded>,
    ) -> Result<Vec<FileEntry>, Error> {
        let scanner = Arc::new(self);
        let (workers, mut jobs) = (
            Workers::new(repository.jobs()),
            Queue::new(2 * repository.jobs()),
        );
        let mut batches = Batches::new(&scanner.files, repository.chunk_bytes());
        let mut files = Vec::new();
        loop {
            while jobs.has_room()
                && let Some(slices) = batches.next()
            {
                let mut batch: Vec<Job> = Vec::new();
                for slice in slices {
                    let blocks = earlier
                        .blocks(&scanner.files[slice.file].path, slice)
                        .await?;
                    batch.push((slice, blocks.into_iter().map(|it| Some(it?.hash)).collect()));
                }
                let scanner = Arc::clone(&scanner);
                jobs.spawn(
                    Arc::clone(&workers).run(move |output| scanner.read_batch(batch, output)),
                );
            }
            let Some((parts, encoded)) = jobs.pop().await? else {
                return Ok(files);
            };
            for part in parts {
                scanner.append(&mut files, &part);
            }
            packs.send(encoded).await.map_err(|_| ABORTED)?;
        }
    }

    /// A file ends with its first short slice. WAL replay repeats the truncation, and what followed it.
    fn append(&self, files: &mut Vec<FileEntry>, part: &Part) {
        let listed = &self.files[part.slice.file];
        if part.slice.offset == 0 {
            let stamp = listed
                .stamp
                .filter(|stamp| self.pages.scan.stamps.contains(*stamp));
            files.push(FileEntry {
                size: part.bytes,
                crc: part.crc,
                digest: part.digest,
                stamp,
                ..listed.clone()
            });
        } else if let Some(file) = files.last_mut()
            && file.path == listed.path
            && file.size == part.slice.offset
        {
            file.size += part.bytes;
            file.crc = crc32c::crc32c_combine(file.crc, part.crc, part.bytes as usize);
            file.digest.merge(part.digest);
        }
    }

    fn read_batch(
        &self,
        batch: Vec<Job>,
        output: &mut Output,
    ) -> Result<(Vec<Part>, Encoded), Error> {
        let data = &self.pages.scan.source.data;
        let planned: u64 = batch.iter().map(|(slice, _)| slice.bytes).sum();
        let mut parts = Vec::new();
        for job in batch {
            let path = data.join(decode_path(&self.files[job.0.file].path));
            parts.extend(
                self.read_slice(&path, job, output)
                    .map_err(failed("back up", &path))?,
            );
        }
        output
            .end_frame(self.key.as_ref())
            .map_err(failed("back up", data))?;
        let mut encoded = std::mem::take(&mut output.encoded);
        // The next batch is probably similar, and growing the buffer would copy it.
        output.encoded.stored.reserve(encoded.stored.len() + CHUNK);
        encoded.finding = self.pages.finding.get().cloned();
        // Changed blocks count once they are stored.
        self.meter
            .add(planned.saturating_sub(encoded.content_bytes));
        Ok((parts, encoded))
    }

    fn read_slice(
        &self,
        path: &Path,
        (slice, mut old): Job,
        output: &mut Output,
    ) -> io::Result<Option<Part>> {
        let name = self.files[slice.file].path.as_str();
        let Some(mut file) = pages::open(path)? else {
            return Ok(None);
        };
        if let Some(legacy) = &self.legacy {
            legacy.complete(name, slice.offset, &mut old)?;
        }
        // WAL replay repeats the extension of a relation, but not the rewriting of a configuration file.
        let may_grow = slice.is_last && relation(name).is_none();
        let limit = slice.bytes + if may_grow { BATCH_BYTES } else { 0 };
        let mut part = Part {
            slice,
            bytes: 0,
            crc: 0,
            digest: Digest::default(),
        };
        file.seek(SeekFrom::Start(slice.offset))?;
        while part.bytes < limit {
            let (offset, start) = (slice.offset + part.bytes, output.filled);
            let room = &mut output.content[start..][..CHUNK.min((limit - part.bytes) as usize)];
            let read = fill(&file, room)?;
            let chunk = &mut room[..read];
            let old = old.get(part.bytes as usize / BLOCK..).unwrap_or_default();
            let differs = |block: usize, hash: u128| old.get(block) != Some(&Some(hash));
            let mut hashes: Vec<u128> = chunk.chunks(BLOCK).map(content_hash).collect();
            if self.pages.verify((name, &file), offset, chunk, |block| {
                differs(block, hashes[block])
            })? {
                hashes = chunk.chunks(BLOCK).map(content_hash).collect();
            }
            part.crc = crc32c::crc32c_append(part.crc, chunk);
            part.bytes += read as u64;
            for (block, hash) in hashes.into_iter().enumerate() {
                let number = offset / BLOCK as u64 + block as u64;
                part.digest.add_block(number, hash);
                if differs(block, hash) {
                    let number = u32::try_from(number).map_err(io::Error::other)?;
                    output.keep(
                        name,
                        number,
                        hash,
                        start + block * BLOCK..start + read.min((block + 1) * BLOCK),
                    );
                }
            }
            if output.filled >= CHUNK {
                output.end_frame(self.key.as_ref())?;
            }
            if read < CHUNK {
                break;
            }
        }
        Ok(Some(part))
    }
}

/// A worker's frames. Files are read straight into the unfinished one.
struct Output {
    content: Vec<u8>,
    filled: usize,
    runs: Vec<Run>,
    encoder: Encoder,
    encoded: Encoded,
}

impl Default for Output {
    fn default() -> Output {
        Output {
            content: vec![0; MAX_FRAME],
            filled: 0,
            runs: Vec::new(),
            encoder: Encoder::default(),
            encoded: Encoded::default(),
        }
    }
}

impl Output {
    /// Adds the block that was read to `range` of the content.
    fn keep(&mut self, path: &str, block: u32, hash: u128, range: std::ops::Range<usize>) {
        let bytes = range.len();
        if range.start != self.filled {
            self.content.copy_within(range, self.filled);
        }
        self.filled += bytes;
        let end = |run: &Run| run.block as usize * BLOCK + run.bytes;
        match self.runs.last_mut() {
            Some(run) if run.path == path && end(run) == block as usize * BLOCK => {
                run.bytes += bytes;
                let _ = write!(run.hashes, "{hash:032x}");
            }
            _ => self.runs.push(Run {
                path: path.to_owned(),
                block,
                bytes,
                hashes: format!("{hash:032x}"),
            }),
        }
    }

    fn end_frame(&mut self, key: Option<&Recipient>) -> io::Result<()> {
        let content = &self.content[..std::mem::take(&mut self.filled)];
        if !content.is_empty() {
            let at = self
                .encoder
                .encode(content, key, &mut self.encoded.stored)?;
            self.encoded.frames.push(Frame {
                at,
                runs: std::mem::take(&mut self.runs),
            });
            self.encoded.content_bytes += content.len() as u64;
        }
        Ok(())
    }
}
