//! Turns files into compressed objects and back, with no index, hash or check.

use std::fs::{self, File};
use std::io::Write as _;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;
use rustix::fs::Advice;
use zstd::bulk::{Compressor, Decompressor};

const LEVEL: i32 = 3;
const PAGE: usize = 8192;
/// Each part of a file is compressed on its own.
const PART_BYTES: u64 = 256 << 10;

/// A part of a file.
#[derive(Clone)]
pub struct Part {
    /// Relative to the directory that is read or written.
    file: PathBuf,
    offset: u64,
    bytes: usize,
}

/// The compressed pages of a part.
struct Frame {
    part: Part,
    /// The ranges of the part that it holds.
    runs: Vec<Range<usize>>,
    stored: usize,
}

/// The frames of the object with this number.
pub struct Object(usize, Vec<Frame>);

/// Which pages are stored.
#[derive(Clone, Copy)]
pub enum Pages {
    All,
    /// Those with at least this LSN.
    Since(u64),
}

impl Pages {
    /// Moves the selected pages to the start of `content`, and returns where they were.
    fn select(self, content: &mut [u8]) -> Vec<Range<usize>> {
        let Pages::Since(lsn) = self else {
            return Vec::from_iter(Some(0..content.len()));
        };
        let (mut runs, mut kept) = (Vec::<Range<usize>>::new(), 0);
        for start in (0..content.len() / PAGE).map(|page| page * PAGE) {
            let halves = content[start..].as_chunks().0;
            let half = |index: usize| u64::from(u32::from_ne_bytes(halves[index]));
            if half(0) << 32 | half(1) < lsn {
                continue;
            }
            content.copy_within(start..start + PAGE, kept);
            kept += PAGE;
            match runs.last_mut() {
                Some(run) if run.end == start => run.end += PAGE,
                _ => runs.push(start..start + PAGE),
            }
        }
        runs
    }
}

/// Divides files below `root` into batches of about `bytes`.
pub fn batches(root: &Path, files: &[PathBuf], bytes: u64) -> Result<Vec<Vec<Part>>> {
    let (mut batches, mut room) = (Vec::<Vec<Part>>::new(), 0);
    for file in files {
        let size = root.join(file).metadata()?.len();
        // An empty file has a part too.
        for offset in (0..size.max(1)).step_by(PART_BYTES as usize) {
            if room == 0 {
                batches.push(Vec::new());
                room = bytes;
            }
            let length = PART_BYTES.min(size - offset);
            room = room.saturating_sub(length);
            let last = batches.len() - 1;
            batches[last].push(Part {
                file: file.clone(),
                offset,
                bytes: length as usize,
            });
        }
    }
    Ok(batches)
}

/// A thread's buffers.
#[derive(Default)]
pub struct Worker {
    compressor: Compressor<'static>,
    decompressor: Decompressor<'static>,
    content: Vec<u8>,
    frame: Vec<u8>,
    object: Vec<u8>,
}

impl Worker {
    /// Reads parts of files, and passes each to `each`.
    pub fn read(
        &mut self,
        root: &Path,
        batch: &[Part],
        mut each: impl FnMut(&mut Self, &Part) -> Result<()>,
    ) -> Result<()> {
        for parts in batch.chunk_by(|one, next| one.file == next.file) {
            let file = File::open(root.join(&parts[0].file))?;
            for part in parts {
                self.content.resize(part.bytes, 0);
                file.read_exact_at(&mut self.content, part.offset)?;
                each(self, part)?;
            }
        }
        Ok(())
    }

    /// Compresses a batch. With a `store`, it also writes the object there, unless that is empty.
    pub fn pack(
        &mut self,
        root: &Path,
        (number, batch): (usize, &[Part]),
        pages: Pages,
        store: Option<&Path>,
    ) -> Result<Option<Object>> {
        let mut frames = Vec::new();
        self.compressor.set_compression_level(LEVEL)?;
        self.frame.reserve(2 * PART_BYTES as usize);
        self.object.clear();
        self.read(root, batch, |own, part| {
            let runs = pages.select(&mut own.content);
            if !runs.is_empty() {
                let content = &own.content[..runs.iter().map(Range::len).sum()];
                let stored = own.compressor.compress_to_buffer(content, &mut own.frame)?;
                own.object.append(&mut own.frame);
                let part = part.clone();
                frames.push(Frame { part, runs, stored });
            }
            Ok(())
        })?;
        if frames.is_empty() {
            return Ok(None);
        }
        let object = Object(number, frames);
        if let Some(store) = store {
            let mut file = File::create_new(store.join(object.name()))?;
            file.write_all(&self.object)?;
            start_writeback(&file, 0..self.object.len() as u64)?;
        }
        Ok(Some(object))
    }

    /// Writes the pages of an object into the files below `root`.
    pub fn unpack(
        &mut self,
        store: &Path,
        object: &Object,
        root: &Path,
        is_synced_later: bool,
    ) -> Result<()> {
        let stored = File::open(store.join(object.name()))?;
        let mut position = 0;
        self.content.reserve(PART_BYTES as usize);
        for frames in (object.1).chunk_by(|one, next| one.part.file == next.part.file) {
            let (first, last) = (&frames[0].part, &frames[frames.len() - 1].part);
            let path = root.join(&first.file);
            path.parent().map(fs::create_dir_all).transpose()?;
            let mut options = File::options();
            let file = (options.write(true).create(true).truncate(false)).open(path)?;
            for frame in frames {
                self.frame.resize(frame.stored, 0);
                stored.read_exact_at(&mut self.frame, position)?;
                position += frame.stored as u64;
                (self.decompressor).decompress_to_buffer(&self.frame, &mut self.content)?;
                let mut rest = self.content.as_slice();
                for run in &frame.runs {
                    let pages;
                    (pages, rest) = rest.split_at(run.len());
                    file.write_all_at(pages, frame.part.offset + run.start as u64)?;
                }
            }
            let is_whole = |it: &Frame| it.runs[0].len() == it.part.bytes;
            // Small files and scattered pages are cheaper to write back together.
            if is_synced_later && frames.len() > 1 && frames.iter().all(is_whole) {
                start_writeback(&file, first.offset..last.offset + last.bytes as u64)?;
            }
        }
        Ok(())
    }
}

impl Object {
    pub fn name(&self) -> String {
        self.0.to_string()
    }
}

/// Linux starts the writeback of dirty pages on this advice, and keeps them cached.
fn start_writeback(file: &File, range: Range<u64>) -> Result<()> {
    let bytes = NonZeroU64::new(range.end - range.start);
    rustix::fs::fadvise(file, range.start, bytes, Advice::DontNeed)?;
    Ok(())
}

/// Shares `items` among `jobs` threads. The results are in no order.
pub fn in_parallel<I: Sync, T: Send>(
    jobs: u32,
    items: &[I],
    work: impl Fn(&mut Worker, usize, &I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let next = AtomicUsize::new(0);
    let job = || {
        let mut worker = Worker::default();
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        numbers
            .map_while(|number| Some(work(&mut worker, number, items.get(number)?)))
            .collect::<Result<Vec<T>>>()
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|_| scope.spawn(job)).collect();
        let mut results = Vec::new();
        for thread in threads {
            results.extend(thread.join().expect("a job does not panic")?);
        }
        Ok(results)
    })
}
