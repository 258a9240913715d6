//! Validates PostgreSQL's `backup_manifest`: its checksum, file list and WAL ranges.

use std::collections::BTreeMap;

use cluster_core::{Lsn, TimelineId};
use serde::Deserialize;

use crate::format::digest;
use crate::format::manifest::Manifest;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Document {
    files: Vec<File>,
    #[serde(rename = "WAL-Ranges")]
    wal_ranges: Vec<Range>,
    #[serde(rename = "Manifest-Checksum")]
    checksum: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct File {
    path: Option<String>,
    size: u64,
}

#[derive(Deserialize)]
struct Range {
    #[serde(rename = "Timeline")]
    timeline: u32,
    #[serde(rename = "Start-LSN")]
    start: String,
    #[serde(rename = "End-LSN")]
    end: String,
}

/// The parsed content of a `backup_manifest`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PostgresManifest {
    /// The size of each file, in bytes.
    pub files: BTreeMap<String, u64>,
    /// The problems found.
    pub problems: Vec<String>,
}

/// Parses a `backup_manifest`, and checks that its WAL ranges match `backup`.
pub fn read(text: &[u8], backup: &Manifest) -> PostgresManifest {
    let mut listed = PostgresManifest::default();
    let document: Document = match serde_json::from_slice(text) {
        Ok(document) => document,
        Err(error) => {
            listed
                .problems
                .push(format!("could not parse backup_manifest: {error}"));
            return listed;
        }
    };
    // The checksum covers everything before the last line, which contains it.
    let body = text.strip_suffix(b"\n").unwrap_or(text);
    let until = body.iter().rposition(|byte| *byte == b'\n');
    let found = digest::hash(&text[..until.map_or(0, |at| at + 1)]);
    if found != document.checksum {
        listed.problems.push(format!(
            "backup_manifest is damaged: its own checksum is {}, but its content hashes to \
             {found}",
            document.checksum
        ));
    }
    if let Some(reason) = differs(&document.wal_ranges, backup) {
        listed.problems.push(reason);
    }
    for file in document.files {
        // A file name that is not UTF-8 is in another field. `pg_verifybackup` checks those files.
        if let Some(path) = file.path {
            listed.files.insert(path, file.size);
        }
    }
    listed
}

/// A backup that spans timelines has one range for each, newest first. Its start is the lowest LSN;
/// its end and timeline are those of the range that ends last.
fn differs(ranges: &[Range], backup: &Manifest) -> Option<String> {
    let position = |text: &str| text.parse::<Lsn>().ok();
    let start = ranges
        .iter()
        .filter_map(|range| position(&range.start))
        .min();
    let last = ranges.iter().max_by_key(|range| position(&range.end));
    let end = last.and_then(|range| position(&range.end));
    let timeline = last.map(|range| TimelineId(range.timeline));
    let is_same =
        (start, end, timeline) == (Some(backup.start), Some(backup.end), Some(backup.timeline));
    let described: Vec<String> = ranges
        .iter()
        .map(|range| describe_range(TimelineId(range.timeline), &range.start, &range.end))
        .collect();
    let (start, end) = (backup.start.to_string(), backup.end.to_string());
    (!is_same).then(|| {
        format!(
            "the manifest has {}, but PostgreSQL's backup_manifest has {}",
            describe_range(backup.timeline, &start, &end),
            described.join(" and ")
        )
    })
}

fn describe_range(timeline: TimelineId, start: &str, end: &str) -> String {
    format!("WAL of timeline {timeline} from {start} to {end}")
}
