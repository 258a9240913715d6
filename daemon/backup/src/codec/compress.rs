//! zstd compression in frames of a few megabytes, each compressed in one call.
//!
//! Streaming input makes zstd use a slower algorithm, because its window may not be contiguous: a
//! third more time for the same result. Every zstd decoder reads concatenated frames as one stream.
//!
//! Random text, keys and already compressed data gain little from the default level. For large
//! files, a frame is periodically compressed at two levels, and the following frames use the one
//! that pays off, also in the next files of the same kind.

use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use zstd::bulk::Compressor;

/// The default zstd level: fast enough to keep up with a disk on one core.
pub(crate) const LEVEL: i32 = 3;

/// The level for data that compresses poorly. It is three to five times as fast.
const FAST: i32 = 1;

/// The default level must save this many percent over the fast one.
pub(crate) const MIN_GAIN_PERCENT: usize = 3;

/// Both levels are compared once in this many frames.
const SAMPLE_INTERVAL: u32 = 16;

/// At this size, frame boundaries cost less than 0.1% of compression, and memory use is low.
const FRAME: usize = 4 << 20;

/// The level that pays off for a series of similar files.
pub(crate) struct LevelChoice {
    full_frames: AtomicU32,
    is_fast: AtomicBool,
}

impl LevelChoice {
    pub const fn new() -> LevelChoice {
        LevelChoice {
            full_frames: AtomicU32::new(0),
            is_fast: AtomicBool::new(false),
        }
    }

    /// Counts a full frame.
    fn is_sample_due(&self) -> bool {
        let frames = self.full_frames.fetch_add(1, Relaxed);
        frames.is_multiple_of(SAMPLE_INTERVAL)
    }
}

/// A writer that compresses its input.
pub(crate) struct FrameWriter<W> {
    to: W,
    compressor: Compressor<'static>,
    frame: Vec<u8>,
    frame_bytes: usize,
    compressed: Vec<u8>,
    /// Set if the level adapts to the content.
    choice: Option<&'static LevelChoice>,
    has_frames: bool,
}

impl<W: Write> FrameWriter<W> {
    pub fn begin(to: W) -> io::Result<FrameWriter<W>> {
        Ok(FrameWriter {
            to,
            compressor: Compressor::new(LEVEL)?,
            frame: Vec::new(),
            frame_bytes: FRAME,
            compressed: Vec::new(),
            choice: None,
            has_frames: false,
        })
    }

    /// Adapts the level to the content. Meant for large inputs whose neighboring frames are
    /// similar.
    pub fn adaptive(to: W, choice: &'static LevelChoice) -> io::Result<FrameWriter<W>> {
        let frames = FrameWriter::begin(to)?;
        Ok(FrameWriter {
            choice: Some(choice),
            ..frames
        })
    }

    /// Uses frames of another size. Call this before writing.
    pub fn with_frame(self, frame_bytes: usize) -> FrameWriter<W> {
        FrameWriter {
            frame: Vec::with_capacity(frame_bytes),
            frame_bytes,
            ..self
        }
    }

    /// Writes the last frame. The output is incomplete without this call.
    pub fn finish(mut self) -> io::Result<W> {
        // Empty input becomes one empty frame.
        if !self.frame.is_empty() || !self.has_frames {
            self.end_frame()?;
        }
        Ok(self.to)
    }

    fn end_frame(&mut self) -> io::Result<()> {
        self.has_frames = true;
        match self.choice {
            Some(choice) if self.frame.len() == self.frame_bytes && choice.is_sample_due() => {
                choice.is_fast.store(self.compress_at_both()?, Relaxed);
            }
            Some(choice) if choice.is_fast.load(Relaxed) => self.compress(FAST)?,
            Some(_) | None => self.compress(LEVEL)?,
        }
        self.frame.clear();
        self.to.write_all(&self.compressed)
    }

    /// Keeps the result of the level that pays off, and returns whether that is the fast one.
    fn compress_at_both(&mut self) -> io::Result<bool> {
        self.compress(FAST)?;
        let fast = std::mem::take(&mut self.compressed);
        self.compress(LEVEL)?;
        let is_fast = self.compressed.len() * 100 > fast.len() * (100 - MIN_GAIN_PERCENT);
        if is_fast {
            self.compressed = fast;
        }
        Ok(is_fast)
    }

    fn compress(&mut self, level: i32) -> io::Result<()> {
        self.compressor.set_compression_level(level)?;
        self.compressed.clear();
        let bound = zstd::zstd_safe::compress_bound(self.frame.len());
        self.compressed.reserve(bound);
        let compressed = self
            .compressor
            .compress_to_buffer(&self.frame, &mut self.compressed);
        compressed.map(drop)
    }
}

impl<W: Write> Write for FrameWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(self.frame_bytes - self.frame.len());
        self.frame.extend_from_slice(&bytes[..taken]);
        if self.frame.len() == self.frame_bytes {
            self.end_frame()?;
        }
        Ok(taken)
    }

    /// Does not end the current frame.
    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

/// Compresses a buffer.
pub(crate) fn compress(content: &[u8]) -> io::Result<Vec<u8>> {
    let mut frames = FrameWriter::begin(Vec::new())?;
    frames.write_all(content)?;
    frames.finish()
}

/// Decompresses one or more frames.
pub(crate) fn decompress<R: Read>(from: R) -> io::Result<impl Read> {
    zstd::Decoder::new(from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compression_round_trips_every_length() {
        for length in [0, 1, FRAME - 1, FRAME, FRAME + 1, 2 * FRAME + 7] {
            let content: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let compressed = compress(&content).expect("compressed");
            assert!(read(&compressed) == content, "{length} bytes");
        }
    }

    fn read(compressed: &[u8]) -> Vec<u8> {
        let mut decompressed = Vec::new();
        let mut reader = decompress(compressed).expect("begun");
        reader.read_to_end(&mut decompressed).expect("read");
        decompressed
    }

    /// Text benefits from the higher level; random digits do not.
    #[test]
    fn adaptive_level_is_high_only_where_it_helps() {
        let words = [
            "the", "primary", "was", "lost", "and", "nobody", "could", "write",
        ];
        let mut state = 1_u64;
        let mut random = || {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            usize::try_from(state >> 40).unwrap_or(0)
        };
        let mut text = Vec::new();
        while text.len() < 2 * FRAME {
            text.extend_from_slice(words[random() % words.len()].as_bytes());
            text.push(b' ');
        }
        let digits: Vec<u8> = (0..2 * FRAME)
            .map(|_| b"0123456789abcdef"[random() % 16])
            .collect();
        for (content, is_fast) in [(text, false), (digits, true)] {
            let choice: &LevelChoice = Box::leak(Box::new(LevelChoice::new()));
            let pack = |content: &[u8]| {
                let mut frames = FrameWriter::adaptive(Vec::new(), choice).expect("begun");
                frames.write_all(content).expect("written");
                frames.finish().expect("finished")
            };
            let chosen = pack(&content);
            assert!(read(&chosen) == content);
            let usual = compress(&content).expect("compressed");
            assert_eq!(chosen != usual, is_fast);
            assert!(chosen.len() * 100 <= usual.len() * (100 + MIN_GAIN_PERCENT + 1));
            // The next file is too short for a comparison, and inherits the level.
            let next = &content[..FRAME / 2];
            assert_eq!(pack(next) != compress(next).expect("compressed"), is_fast);
        }
    }
}
