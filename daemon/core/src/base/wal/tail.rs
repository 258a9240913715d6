//! The last WAL of a sealed member, which another member can copy from its files.

use super::lsn::Lsn;
use super::timeline::TimelineId;

/// The most WAL that is copied, in bytes: about half a second on a gigabit network.
const MAX_BYTES: u64 = 64 << 20;

/// A range of WAL on one timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalTail {
    /// The timeline.
    pub timeline: TimelineId,
    /// The first byte.
    pub from: Lsn,
    /// The end of the last record.
    pub until: Lsn,
}

impl WalTail {
    /// What WAL that ends at `own` lacks of WAL that ends at `source`, if that can be copied.
    pub fn between(own: (TimelineId, Lsn), source: (TimelineId, Lsn)) -> Option<WalTail> {
        let ((timeline, from), until) = (own, source.1);
        (timeline == source.0 && (1..=MAX_BYTES).contains(&from.bytes_behind(until))).then_some(
            WalTail {
                timeline,
                from,
                until,
            },
        )
    }
}
