//! Delayed standbys, which replay WAL late to keep older data available. They are never synchronous
//! and never promoted.

use crate::base::{MemberName, Tags, units};
use crate::features::settings::values::Settings;

/// The PostgreSQL parameter that sets the delay.
pub const PARAMETER: &str = "recovery_min_apply_delay";
/// The name of the delay in a member's settings and tags.
pub const KEY: &str = "apply_delay";

/// The delay set for this specific member. A delay that applies to all standbys does not count.
pub fn apply_delay<'a>(settings: &'a Settings, member: &MemberName) -> Option<&'a str> {
    let delay = settings.members.get(member)?.parameters.get(PARAMETER)?;
    // PostgreSQL accepts more spellings, so any other value counts as a delay.
    (amount(delay) != Some(0)).then_some(delay)
}

/// The number in a delay that is spelled as every release reads it. Decisions on stored settings use
/// this, so it must not accept more.
pub(crate) fn amount(delay: &str) -> Option<u64> {
    match units::split(delay)? {
        (number, "ms" | "s" | "min" | "h") | (number @ 0, "") => Some(number),
        _ => None,
    }
}

/// Returns the effective tags of a delayed standby: `nosync`, `nofailover` and the delay.
pub fn effective_tags(tags: Tags, delay: &str) -> Tags {
    let mut custom = tags.custom;
    custom.insert(KEY.to_owned(), delay.to_owned());
    Tags {
        nofailover: true,
        nosync: true,
        custom,
        ..tags
    }
}
