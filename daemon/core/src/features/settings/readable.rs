//! Settings and their changes as tables for people show them.
//!
//! The text of [`super::values::Settings::differences`] is stored in the history and appears in JSON, so all
//! versions must agree on it. It is therefore reworded only when it is shown.

use super::value::Value;
use super::{diff, table};

const DAY_MS: u64 = 86_400_000;

/// A duration in days if it is several whole days, and any other value as it displays.
pub(super) fn show(value: &Value) -> String {
    if let Value::Milliseconds(ms) = value
        && *ms > DAY_MS
        && ms.is_multiple_of(DAY_MS)
    {
        return format!("{}d", ms / DAY_MS);
    }
    value.to_string()
}

/// The value of a row, which `settings set` still accepts: `14d` for `336h`.
pub fn value(key: &str, text: &str) -> String {
    if let Some(Ok(value @ Value::Milliseconds(_))) =
        table::find(key).map(|setting| setting.parse(text))
    {
        return show(&value);
    }
    text.to_owned()
}

/// Rewords each `key old -> new` in a comma-separated list. Any other text is kept.
pub fn changes(text: &str) -> String {
    let parts = text
        .split(", ")
        .map(|part| change(part).unwrap_or_else(|| part.to_owned()));
    parts.collect::<Vec<_>>().join(", ")
}

fn change(text: &str) -> Option<String> {
    let (key, values) = text.split_once(' ')?;
    let (old, new) = values.split_once(" -> ")?;
    let setting = table::find(key);
    let [old, new] = [old, new].map(|side| {
        if side != diff::absent(key) {
            return value(key, side);
        }
        if key.starts_with("members.") {
            return "not set".to_owned();
        }
        let default = setting.map(|setting| show(&setting.default_value()));
        default
            .filter(|text| !text.is_empty())
            .unwrap_or_else(|| side.to_owned())
    });
    Some(format!("{} {old} -> {new}", table::name(key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_named_and_long_durations_are_in_days() {
        for (stored, shown) in [
            ("keep_window none -> 336h", "keep_window 7d -> 14d"),
            ("rpo 90s -> none", "rpo 90s -> off"),
            ("k 1 -> 2, by ann", "sync_standbys 1 -> 2, by ann"),
            (
                "members.a.nosync as announced -> true",
                "members.a.nosync not set -> true",
            ),
        ] {
            assert_eq!(changes(stored), shown);
        }
        for kept in [
            "parameters.a.b none -> 336h, x",
            "backup_repository none -> /b",
            "",
        ] {
            assert_eq!(changes(kept), kept);
        }
    }
}
