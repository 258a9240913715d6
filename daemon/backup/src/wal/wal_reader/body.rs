//! The parts of a WAL record after its header, as laid out in `xlogrecord.h`.

/// Tablespace, database, relation file and block number.
pub(crate) type Block = [u8; 16];

/// The main data of a record without block references.
pub(crate) fn main_data(mut body: &[u8]) -> Option<&[u8]> {
    loop {
        body = match body.first()? {
            255 => return body.get(2..), // XLR_BLOCK_ID_DATA_SHORT
            254 => return body.get(5..), // XLR_BLOCK_ID_DATA_LONG
            253 => body.get(3..)?,       // XLR_BLOCK_ID_ORIGIN
            252 => body.get(5..)?,       // XLR_BLOCK_ID_TOPLEVEL_XID
            _ => return None,
        };
    }
}

/// The first block that a record refers to.
pub(crate) fn first_block(body: &[u8]) -> Option<Block> {
    const HAS_IMAGE: u8 = 0x10;
    const HAS_HOLE: u8 = 0x01;
    const MAX_BLOCK_ID: u8 = 32;
    body.first().filter(|id| **id <= MAX_BLOCK_ID)?;
    let mut offset = 4;
    if body.get(1)? & HAS_IMAGE != 0 {
        // The image's flags differ between versions. Besides HAS_HOLE and APPLY there is only the
        // compression method, with which the length of a hole is stored too.
        let flags = body.get(8)?;
        offset += if flags & HAS_HOLE != 0 && flags.count_ones() > 2 {
            7
        } else {
            5
        };
    }
    body.get(offset..)?.first_chunk().copied()
}

pub(crate) fn u32_at(data: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*data.get(offset..)?.first_chunk()?))
}
