//! The replication slot lines of `status`: where consumers' slots are usable, and inactive slots
//! that retain much WAL.

use std::collections::BTreeMap;

use cluster_core::base::slot::MEMBER_SLOT_PREFIX;
use cluster_proto::json::non_empty;
use cluster_proto::v1;

use super::Screen;
use crate::units::format_bytes;

/// An inactive slot is reported once it retains this many bytes of WAL.
const RETAINED_WAL_WARNING_BYTES: u64 = 1 << 30;

impl Screen {
    pub(super) fn slots(&mut self, status: &v1::Status) {
        let mut by_name: BTreeMap<&str, (Vec<&str>, Vec<String>)> = BTreeMap::new();
        for member in &status.members {
            let slots = member.slots.iter();
            for slot in slots.filter(|slot| !slot.name.starts_with(MEMBER_SLOT_PREFIX)) {
                let (usable, unusable) = by_name.entry(&slot.name).or_default();
                match non_empty(&slot.trouble) {
                    None => usable.push(&member.name),
                    Some(problem) => unusable.push(format!("{}: {problem}", member.name)),
                }
            }
        }
        for (name, (usable, unusable)) in by_name {
            let mut text = match usable[..] {
                [] => format!("{name}: not usable on any member"),
                _ => format!("{name}: on {}", usable.join(", ")),
            };
            if !unusable.is_empty() {
                text = self.paint.warn(&format!("{text}; {}", unusable.join("; ")));
            }
            self.line("Slot", &text);
        }
        for member in status.members.iter().filter(|member| member.is_primary()) {
            let idle = member.slots.iter().filter(|slot| !slot.is_active);
            for slot in idle.filter(|slot| slot.kept_bytes >= RETAINED_WAL_WARNING_BYTES) {
                let retained = format_bytes(slot.kept_bytes);
                let text = format!("{} is inactive and retains {retained} of WAL", slot.name);
                let text = self.paint.warn(&text);
                self.line("Slot", &text);
            }
        }
    }
}
