//! Completes the padding after a segment switch.
//!
//! A standby replays a switch record as soon as it arrives. If the stream breaks before the rest of the
//! segment has, that rest keeps the contents of a recycled file. The primary has archived zeros there,
//! and archivers reject a second copy that differs.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use cluster_core::Lsn;

/// The offset of `xlp_pageaddr` in every page header.
const PAGE_ADDRESS: u64 = 8;
/// The offset of `xlp_xlog_blcksz` in the first page header.
const PAGE_BYTES: u64 = 36;

fn field<const N: usize>(file: &File, offset: u64) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}

/// Zeroes the segment that begins at `start`, from the first page that does not belong to it. Replay
/// must have passed its end, which proves that no record follows such a page.
pub(super) fn complete(path: &Path, start: Lsn) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let length = file.metadata()?.len();
    let belongs =
        |at| field(&file, at + PAGE_ADDRESS).map(|it| u64::from_ne_bytes(it) == start.0 + at);
    let page = u64::from(u32::from_ne_bytes(field(&file, PAGE_BYTES)?));
    if !belongs(0)? || page == 0 {
        return Ok(());
    }
    let mut end = page;
    while end < length && belongs(end)? {
        end += page;
    }
    let mut rest = vec![0; length.saturating_sub(end) as usize];
    file.read_exact_at(&mut rest, end)?;
    if rest.iter().any(|byte| *byte != 0) {
        rest.fill(0);
        file.write_all_at(&rest, end)?;
        file.sync_data()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: usize = 8192;
    const START: u64 = 5 << 20;

    /// A page for each position in the segment, or zeros for `None`.
    fn segment(starts: [Option<u64>; 4]) -> Vec<u8> {
        let mut bytes = vec![0; 4 * PAGE];
        for (index, page) in bytes.chunks_mut(PAGE).enumerate() {
            if let Some(start) = starts[index] {
                page.fill(7);
                page[8..16].copy_from_slice(&(start + (index * PAGE) as u64).to_ne_bytes());
                page[36..40].copy_from_slice(&(PAGE as u32).to_ne_bytes());
            }
        }
        bytes
    }

    #[test]
    fn only_recycled_pages_after_the_last_record_are_zeroed() -> io::Result<()> {
        let (own, old) = (Some(START), Some(1 << 20));
        let file = tempfile::NamedTempFile::new()?;
        for (received, archived) in [
            ([own, own, old, old], [own, own, None, None]),
            ([own, None, old, None], [own, None, None, None]),
            ([own; 4], [own; 4]),
            ([old; 4], [old; 4]),
        ] {
            std::fs::write(&file, segment(received))?;
            complete(file.path(), Lsn(START))?;
            assert!(std::fs::read(&file)? == segment(archived), "{received:?}");
        }
        Ok(())
    }
}
