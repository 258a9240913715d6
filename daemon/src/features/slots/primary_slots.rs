//! The primary's slots, as a standby last saw them.

use cluster_core::base::slot::SlotReport;

/// The primary's slots; none if they are unknown.
#[derive(Clone, Default)]
pub(crate) struct PrimarySlots {
    pub slots: Vec<SlotReport>,
    /// Whether a slot that is missing here does not exist.
    pub is_current: bool,
}
