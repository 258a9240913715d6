//! Verifies one page of a PostgreSQL relation file.

/// The initial values of the 32 lanes of the page checksum. They are part of the on-disk format.
const LANES: [u32; 32] = [
    0x5B1F36E9, 0xB8525960, 0x02AB50AA, 0x1DE66D2A, 0x79FF467A, 0x9BB9F8A3, 0x217E7CD2, 0x83E13D2C,
    0xF8D4474F, 0xE39EB970, 0x42C6AE16, 0x993216FA, 0x7B093B5D, 0x98DAFF3C, 0xF718902A, 0x0B1C9CDB,
    0xE58F764B, 0x187636BC, 0x5D7B3BB1, 0xE73DE7DE, 0x92BEC979, 0xCCA6C0B2, 0x304A0979, 0x85AA43D4,
    0x783125BB, 0x6CA8EAA2, 0xE407EAC6, 0x4B5CFC3E, 0x9FBF8C76, 0x15CA20BE, 0xF2CA9FD3, 0x959BD756,
];
const FNV_PRIME: u32 = 16_777_619;
/// One 32-bit word for each lane.
const ROW_BYTES: usize = 128;

// Offsets in the page header; see "Database Page Layout" in the PostgreSQL manual.
const PD_CHECKSUM: usize = 8;
const PD_FLAGS: usize = 10;
const PD_LOWER: usize = 12;
const PD_UPPER: usize = 14;
const PD_SPECIAL: usize = 16;
const VALID_FLAGS: usize = 0b111;

/// The properties of a data directory that determine which pages are valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageFormat {
    /// `block_size`, in bytes: a power of two of at least 1024.
    pub block_size: usize,
    /// `data_checksums`.
    pub has_checksums: bool,
}

/// Why PostgreSQL would reject a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PageError {
    /// The file ends within the page.
    #[error("incomplete page")]
    Incomplete,
    /// The header is inconsistent.
    #[error("invalid page header")]
    Header,
    /// The stored checksum does not match.
    #[error("checksum verification failed")]
    Checksum,
}

impl PageFormat {
    /// Verifies a page. `block` counts from the start of the fork, not of the segment file.
    ///
    /// # Errors
    /// The page is invalid. A page that was read during a write can be invalid without any damage.
    pub fn verify(self, page: &[u8], block: u32) -> Result<(), PageError> {
        // Relations are extended with zeros.
        if page.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        if page.len() != self.block_size {
            return Err(PageError::Incomplete);
        }
        let field = |at: usize| usize::from(u16::from_ne_bytes([page[at], page[at + 1]]));
        if self.has_checksums && field(PD_CHECKSUM) != checksum(page, block) as usize {
            return Err(PageError::Checksum);
        }
        let offsets = [
            field(PD_LOWER),
            field(PD_UPPER),
            field(PD_SPECIAL),
            page.len(),
        ];
        if field(PD_FLAGS) > VALID_FLAGS || field(PD_UPPER) == 0 || !offsets.is_sorted() {
            return Err(PageError::Header);
        }
        Ok(())
    }
}

/// The hash by which backups compare blocks. It is here, and not inlined, because this crate is
/// optimized in debug builds too.
#[inline(never)]
pub fn content_hash(block: &[u8]) -> u128 {
    twox_hash::XxHash3_128::oneshot(block)
}

fn checksum(page: &[u8], block: u32) -> u32 {
    let (rows, _) = page.as_chunks::<ROW_BYTES>();
    let mut first = rows[0];
    first[PD_CHECKSUM..PD_FLAGS].fill(0);
    let mut lanes = LANES;
    for part in [&[first], &rows[1..], &[[0; ROW_BYTES]; 2]] {
        for row in part {
            for (lane, word) in lanes.iter_mut().zip(row.as_chunks().0) {
                let mixed = *lane ^ u32::from_ne_bytes(*word);
                *lane = mixed.wrapping_mul(FNV_PRIME) ^ (mixed >> 17);
            }
        }
    }
    lanes.iter().fold(block, |sum, lane| sum ^ lane) % 65_535 + 1
}

#[cfg(test)]
mod fuzz {
    use super::{PD_CHECKSUM, PD_LOWER, PageFormat, checksum};
    use crate::mutation::{bytes, check};

    #[test]
    fn a_damaged_page_is_refused() {
        let format = PageFormat {
            block_size: 1024,
            has_checksums: true,
        };
        let mut sample: Vec<u8> = (0..=255).cycle().take(1024).collect();
        sample[..24].fill(0);
        let offsets = [24_u16, 512, 1024].map(u16::to_ne_bytes).concat();
        sample[PD_LOWER..PD_LOWER + 6].copy_from_slice(&offsets);
        let sum = u16::try_from(checksum(&sample, 7)).expect("16 bits");
        sample[PD_CHECKSUM..PD_CHECKSUM + 2].copy_from_slice(&sum.to_ne_bytes());
        assert_eq!(format.verify(&sample, 7), Ok(()));
        // The checksum has 16 bits, so a much longer run would find a collision.
        check(500, bytes(vec![sample.clone()]), |page| {
            let is_valid = page == sample || page.iter().all(|byte| *byte == 0);
            assert_eq!(format.verify(&page, 7).is_ok(), is_valid);
        });
    }
}
