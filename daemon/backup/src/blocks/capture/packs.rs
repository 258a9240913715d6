//! Stores a layer: collects frames into packs, uploads them with their index, and keeps the journal.

use std::io;
use std::mem::take;
use std::path::PathBuf;

use cluster_host::atomic_file::Options;
use tokio::sync::mpsc;

use crate::blocks::cache::{self, Destination};
use crate::format::digest;
use crate::format::manifest::IndexPiece;
use crate::format::packed::Frame;
use crate::progress::Meter;
use crate::storage::tasks::{Queue, blocking};
use crate::storage::{chunks, pipeline};
use crate::{Error, Manifest, Recipient};

/// A slow link sends this well within the request timeout, and a terabyte needs few enough objects.
const PACK_BYTES: usize = 8 << 20;
/// Larger backups have larger index pieces, which keeps the manifest small.
const MAX_PIECES: u64 = 4000;

/// The frames of one batch, with locations in `stored`.
#[derive(Default)]
pub(super) struct Encoded {
    pub stored: Vec<u8>,
    pub frames: Vec<Frame>,
    pub content_bytes: u64,
    /// An invalid page in this batch or another.
    pub finding: Option<String>,
}

/// Stores the index pieces and documents of one backup.
#[derive(Clone)]
pub(super) struct Documents {
    pub to: Destination,
    pub key: Option<Recipient>,
    /// Where to keep copies, if the member could not read them back.
    pub copies: Option<PathBuf>,
}

impl Documents {
    pub async fn store(self, name: String, content: Vec<u8>) -> Result<IndexPiece, Error> {
        let (Documents { to, key, copies }, failed) = (self, Error::stream("store", &name));
        let encoding = blocking(move || {
            let sha256 = digest::hash(&content);
            if let Some(dir) = copies {
                cache::keep(&dir, &sha256, &content)?;
            }
            Ok((
                pipeline::pack(&content[..], key.as_ref()).map_err(failed)?,
                sha256,
            ))
        });
        let (encoded, sha256) = encoding.await?;
        let stored = encoded.len() as u64;
        chunks::create(&to.writer, &name, encoded).await?;
        Ok(IndexPiece { stored, sha256 })
    }
}

/// The packs that one index piece describes.
#[derive(Default)]
struct Section {
    packs: Vec<u64>,
    content_bytes: u64,
}

pub(super) struct Packer {
    documents: Documents,
    /// Lists only the sections that are completely stored.
    backup: Manifest,
    meter: Meter,
    section_bytes: u64,
    /// An index piece follows its packs, so its result means that they are stored too.
    uploads: Queue<Option<(IndexPiece, Section)>>,
    pack: Vec<u8>,
    pack_content_bytes: u64,
    index: Vec<u8>,
    section: Section,
    /// The numbers of the unfinished pack and index piece.
    pack_number: usize,
    piece_number: usize,
}

impl Packer {
    /// Writes the last layer of `backup`, which has at most about `bytes`.
    pub fn new(documents: Documents, backup: Manifest, bytes: u64, meter: Meter) -> Packer {
        let repository = &documents.to.writer;
        Packer {
            section_bytes: repository.chunk_bytes().max(bytes / MAX_PIECES),
            uploads: Queue::new(repository.requests()),
            documents,
            backup,
            meter,
            pack: Vec::new(),
            pack_content_bytes: 0,
            index: Vec::new(),
            section: Section::default(),
            pack_number: 0,
            piece_number: 0,
        }
    }

    /// Returns the manifest once `batches` is closed and everything is stored.
    pub async fn run(mut self, mut batches: mpsc::Receiver<Encoded>) -> Result<Manifest, Error> {
        let mut is_open = true;
        while is_open || !self.uploads.is_empty() {
            let (has_room, is_busy) = (self.uploads.has_room(), !self.uploads.is_empty());
            tokio::select! {
                batch = batches.recv(), if is_open && has_room => match batch {
                    Some(batch) => self.add(batch).map_err(Error::stream("store", &self.backup.id))?,
                    None => {
                        self.end_section();
                        is_open = false;
                    }
                },
                stored = self.uploads.pop(), if is_busy => {
                    if let Some((piece, section)) = stored?.flatten() {
                        self.record(piece, section).await?;
                    }
                }
            }
        }
        Ok(self.backup)
    }

    fn add(&mut self, batch: Encoded) -> io::Result<()> {
        let finding = batch
            .finding
            .filter(|it| !self.backup.findings.contains(it));
        self.backup.findings.extend(finding);
        if self.pack.len() + batch.stored.len() > PACK_BYTES {
            self.end_pack();
        }
        for mut frame in batch.frames {
            frame.at.pack = self.pack_number;
            frame.at.offset += self.pack.len() as u32;
            serde_json::to_writer(&mut self.index, &frame)?;
            self.index.push(b'\n');
        }
        self.pack
            .reserve(PACK_BYTES.saturating_sub(self.pack.len()));
        self.pack.extend_from_slice(&batch.stored);
        self.pack_content_bytes += batch.content_bytes;
        self.section.content_bytes += batch.content_bytes;
        if self.section.content_bytes >= self.section_bytes {
            self.end_section();
        }
        Ok(())
    }

    fn end_pack(&mut self) {
        if self.pack.is_empty() {
            return;
        }
        let name = self
            .backup
            .pack_object(self.backup.layers().len() - 1, self.pack_number);
        let (pack, bytes) = (take(&mut self.pack), take(&mut self.pack_content_bytes));
        self.pack_number += 1;
        self.section.packs.push(pack.len() as u64);
        let (repository, meter) = (self.documents.to.writer.clone(), self.meter.clone());
        self.uploads.spawn(async move {
            chunks::create(&repository, &name, pack).await?;
            meter.add(bytes);
            Ok(None)
        });
    }

    fn end_section(&mut self) {
        if self.index.is_empty() {
            return;
        }
        self.end_pack();
        let name = self
            .backup
            .index_object(self.backup.layers().len() - 1, self.piece_number);
        self.piece_number += 1;
        let storing = self.documents.clone().store(name, take(&mut self.index));
        let section = take(&mut self.section);
        self.uploads
            .spawn(async move { Ok(Some((storing.await?, section))) });
    }

    async fn record(&mut self, piece: IndexPiece, section: Section) -> Result<(), Error> {
        let packed = self.backup.packed.get_or_insert_default();
        packed.bytes += section.content_bytes;
        if let Some(layer) = packed.layers.last_mut() {
            layer.packs.extend(section.packs);
            layer.index.push(piece);
        }
        // Losing this only repeats work.
        cache::save_manifest(
            self.documents.to.journal(),
            &self.backup,
            Options::unsynced(),
        )
        .await
    }
}
