//! PostgreSQL timelines and timeline history files.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::lsn::Lsn;

/// A PostgreSQL timeline id. It is allocated through Raft and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TimelineId(pub u32);

impl TimelineId {
    /// The timeline that initdb creates.
    pub const FIRST: TimelineId = TimelineId(1);

    /// The following timeline id. The highest id is followed by itself; `Grant` refuses an id that
    /// is already in the ledger.
    pub fn next(self) -> TimelineId {
        TimelineId(self.0.saturating_add(1))
    }

    /// The name of this timeline's history file in `pg_wal`, e.g. `00000002.history`.
    pub fn history_file(self) -> String {
        format!("{:08X}.history", self.0)
    }
}

impl fmt::Display for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// One line of a timeline history file: `parent` ended at `end`, where the next one begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryLine {
    /// The parent timeline.
    pub parent: TimelineId,
    /// The switch point.
    pub end: Lsn,
}

/// The content of a history file that stands for a timeline id that was skipped. PostgreSQL never
/// writes a switch point of `0/0`.
pub const PLACEHOLDER: &str = "1\t0/0\treserved by clusterd; never a real timeline\n";

/// Starts the comment that identifies the promotion in the next entry of a history file.
const PROMOTION_PREFIX: &str = "# clusterd promotion ";

/// An entry of a history file, with the promotion that wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimelineSwitch {
    /// The entry.
    pub line: HistoryLine,
    /// The promotion's random identifier. `None` for plain PostgreSQL or an older release.
    pub promotion: Option<String>,
    /// The id of the cluster in which the promotion happened, if it is known.
    pub cluster: Option<String>,
}

/// The text to append to the parent's history file before a promotion. PostgreSQL copies that file
/// and adds a line break and the new entry.
pub fn promotion_comment(identifier: u128, cluster: Option<&str>) -> String {
    let is_word = |id: &&str| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_graphic());
    match cluster.filter(is_word) {
        Some(cluster) => format!("\n{PROMOTION_PREFIX}{identifier:032x} cluster {cluster}"),
        None => format!("\n{PROMOTION_PREFIX}{identifier:032x}"),
    }
}

/// The content of a history file without the [`promotion_comment`] at its end, if it has one.
pub fn without_pending_comment(mut content: &[u8]) -> &[u8] {
    while let Some(index) = content.iter().rposition(|byte| *byte == b'\n')
        && content[index + 1..].starts_with(PROMOTION_PREFIX.as_bytes())
    {
        content = &content[..index];
    }
    content
}

/// Parses a `.history` file, oldest entry first, skipping comments and blank lines.
///
/// Returns `None` if a line is malformed or out of order.
pub fn parse_history(text: &str) -> Option<Vec<HistoryLine>> {
    let switches = parse_switches(text)?;
    Some(switches.iter().map(|switch| switch.line).collect())
}

/// Like [`parse_history`], but includes the identifiers of the promotions.
pub fn parse_switches(text: &str) -> Option<Vec<TimelineSwitch>> {
    let (mut switches, mut comment) = (Vec::new(), "");
    for line in text.lines().map(str::trim) {
        if line.is_empty() || line.starts_with('#') {
            comment = line.strip_prefix(PROMOTION_PREFIX).unwrap_or_default();
            continue;
        }
        let mut fields = line.split_whitespace();
        let parent = TimelineId(fields.next()?.parse().ok()?);
        let end = fields.next()?.parse().ok()?;
        // PostgreSQL also refuses a file whose timelines do not increase.
        let last: Option<&TimelineSwitch> = switches.last();
        if last.is_some_and(|last| last.line.parent >= parent) {
            return None;
        }
        let mut words = std::mem::take(&mut comment).split_whitespace();
        switches.push(TimelineSwitch {
            line: HistoryLine { parent, end },
            promotion: words.next().map(str::to_owned),
            cluster: words.nth(1).map(str::to_owned),
        });
    }
    Some(switches)
}

/// The history file of `ancestor`, which is the start of a descendant's history file `text`.
pub fn ancestor_history(text: &str, ancestor: TimelineId) -> &str {
    let (mut offset, mut end) = (0, 0);
    for line in text.split_inclusive('\n') {
        offset += line.len();
        match parse_history(line).as_deref() {
            Some([entry]) if entry.parent == ancestor => break,
            Some([_]) => end = offset,
            _ => {}
        }
    }
    &text[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_id_does_not_wrap_around() {
        assert_eq!(TimelineId(u32::MAX).next(), TimelineId(u32::MAX));
    }

    #[test]
    fn a_history_file_is_read_as_postgres_writes_it() {
        let text = "1\t0/3000060\tno recovery target specified\n\n2\t0/5000148\tx\n";
        let lines = parse_history(text).expect("valid");
        assert_eq!(lines.len(), 2);
        assert_eq!(
            lines[1],
            HistoryLine {
                parent: TimelineId(2),
                end: Lsn(0x500_0148)
            }
        );
        assert!(parse_history("one two").is_none());
    }

    #[test]
    fn an_identifier_belongs_to_the_entry_that_follows_it() {
        let second = promotion_comment(0xa, Some("one")) + "\n1\t0/100\tno\n";
        // A server that did not add a comment.
        let third = format!("{second}\n2\t0/200\tno\n");
        let pending = third.clone() + &promotion_comment(0xb, None);
        let fourth = format!("{pending}\n3\t0/300\tno\n");
        let switches = parse_switches(&fourth).expect("valid");
        let found: Vec<_> = switches
            .iter()
            .map(|switch| (switch.promotion.clone(), switch.cluster.as_deref()))
            .collect();
        let id = |number: u128| Some(format!("{number:032x}"));
        assert_eq!(
            found,
            [(id(0xa), Some("one")), (None, None), (id(0xb), None)]
        );
        assert_eq!(parse_switches(&pending), parse_switches(&third));
        for text in [&pending, &third] {
            assert_eq!(without_pending_comment(text.as_bytes()), third.as_bytes());
        }
        assert_eq!(ancestor_history(&fourth, TimelineId(3)), third);
        assert_eq!(ancestor_history(&fourth, TimelineId(2)), second);
    }
}
