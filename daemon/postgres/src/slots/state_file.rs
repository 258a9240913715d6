//! A slot's state file, for the changes that SQL cannot make. The layout is `ReplicationSlotOnDisk`
//! in PostgreSQL's `slot.c`. A file of an unknown version is never changed.

use std::ops::{Range, RangeInclusive};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cluster_core::Lsn;

const MAGIC: u32 = 0x0105_1CA1;
/// The CRC-32C of everything after it.
const CHECKSUM: Range<usize> = 4..8;
const VERSION: usize = 8;
/// The versions of PostgreSQL 13 to 18, which agree up to `confirmed_flush`.
const KNOWN_VERSIONS: RangeInclusive<u32> = 2..=5;
/// The OID of the database; 0 for a physical slot.
const DATABASE: usize = 80;
/// `xmin` and `catalog_xmin`.
const XMINS: Range<usize> = 88..96;
const RESTART: usize = 96;
const CONFIRMED: usize = 112;
/// The version and file size to which the next two offsets apply: PostgreSQL 17 and 18.
const FAILOVER_LAYOUT: (Option<u32>, usize) = (Some(5), 200);
const SYNCED: usize = 193;
const FAILOVER: usize = 194;

/// Decodes a file that was transferred or staged in Base64.
pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text).ok()
}

/// The content of a state file with a valid header.
pub(super) struct StateFile(Vec<u8>);

impl StateFile {
    /// Verifies the magic number and the checksum. PostgreSQL does not start if either is wrong.
    pub(super) fn parse(bytes: Vec<u8>) -> Option<StateFile> {
        let file = StateFile(bytes);
        let is_valid = file.0.len() >= XMINS.end
            && file.number(0) == Some(MAGIC)
            && file.number(CHECKSUM.start) == Some(file.checksum());
        is_valid.then_some(file)
    }

    /// `restart_lsn` and `confirmed_flush`.
    pub(super) fn positions(&self) -> Option<(Lsn, Lsn)> {
        let lsn = |offset| {
            Some(Lsn(u64::from_ne_bytes(
                *self.0.get(offset..)?.first_chunk()?,
            )))
        };
        lsn(RESTART).zip(lsn(CONFIRMED))
    }

    /// Makes a physical slot forget its standby's feedback.
    pub(super) fn clear_feedback(&mut self) {
        let version = self.number(VERSION);
        if version.is_some_and(|version| KNOWN_VERSIONS.contains(&version))
            && self.number(DATABASE) == Some(0)
        {
            self.0[XMINS].fill(0);
        }
    }

    /// Makes a failover slot a synchronized copy or an ordinary slot. It is the former on any server
    /// that got it by synchronization and was then promoted.
    pub(super) fn set_synchronized(&mut self, is_synchronized: bool) {
        if (self.number(VERSION), self.0.len()) == FAILOVER_LAYOUT {
            self.0[SYNCED] = u8::from(is_synchronized && self.0[FAILOVER] == 1);
        }
    }

    pub(super) fn into_bytes(mut self) -> Vec<u8> {
        let checksum = self.checksum();
        self.0[CHECKSUM].copy_from_slice(&checksum.to_ne_bytes());
        self.0
    }

    fn checksum(&self) -> u32 {
        crc32c::crc32c(&self.0[CHECKSUM.end..])
    }

    fn number(&self, offset: usize) -> Option<u32> {
        Some(u32::from_ne_bytes(*self.0.get(offset..)?.first_chunk()?))
    }
}
