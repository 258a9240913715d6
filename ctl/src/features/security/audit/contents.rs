//! Entries of the audit log from members or a file, and the check of their chains.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Read as _, Write};

use cluster_core::features::security::state::audit::check::{AuditRange, AuditTrailer, ChainCheck};
use cluster_core::features::security::state::audit::{AuditChain, AuditEntry};
use cluster_host::text::MAX_BYTES;

/// Entries, and the ranges that they must cover.
#[derive(Debug, Default)]
pub(super) struct Contents {
    ranges: Vec<AuditRange>,
    entries: BTreeMap<(AuditChain, u64), AuditEntry>,
    problems: Vec<String>,
}

impl Contents {
    pub(super) fn expecting(ranges: Vec<AuditRange>) -> Contents {
        Contents {
            ranges,
            ..Contents::default()
        }
    }

    /// Reads an export, or several concatenated repository objects.
    pub(super) fn read(mut file: impl BufRead) -> io::Result<Contents> {
        let mut contents = Contents::default();
        let mut ends_with_trailer = false;
        for number in 1_u64.. {
            let mut line = Vec::new();
            let mut limited = file.by_ref().take(MAX_BYTES as u64 + 1);
            match limited.read_until(b'\n', &mut line)? {
                0 => break,
                1..=MAX_BYTES => {}
                _ => {
                    let cause = format!("line {number} is longer than {} MiB", MAX_BYTES >> 20);
                    return Err(io::Error::new(io::ErrorKind::InvalidData, cause));
                }
            }
            ends_with_trailer = false;
            if let Ok(entry) = serde_json::from_slice::<AuditEntry>(&line) {
                contents.add(entry);
            } else if let Ok(trailer) = serde_json::from_slice::<AuditTrailer>(&line) {
                contents.ranges.extend(trailer.ranges);
                ends_with_trailer = true;
            } else {
                let problem = format!("line {number} is not an audit entry");
                contents.problems.push(problem);
                return Ok(contents);
            }
        }
        if !ends_with_trailer {
            let problem = "the file is truncated: its last line is not a trailer";
            contents.problems.push(problem.to_owned());
        } else if let Some((chain, sequence)) = contents.first_unlisted() {
            let problem = format!("entry {sequence} of {} is in no trailer", chain.as_str());
            contents.problems.push(problem);
        }
        Ok(contents)
    }

    fn first_unlisted(&self) -> Option<(AuditChain, u64)> {
        let spans = self.spans();
        let mut keys = self.entries.keys().copied();
        keys.find(|(chain, sequence)| !spans.iter().any(|span| covers(span, *chain, *sequence)))
    }

    /// Adds an entry. A second copy of it must be identical.
    pub(super) fn add(&mut self, entry: AuditEntry) {
        let (chain, sequence) = (entry.record.chain(), entry.sequence);
        let known = self.entries.entry((chain, sequence));
        if *known.or_insert_with(|| entry.clone()) != entry {
            let problem = format!("entry {sequence} of {} has two versions", chain.as_str());
            self.problems.push(problem);
        }
    }

    /// Drops the entries that a member appended after the ranges were read.
    pub(super) fn trim(&mut self) {
        let spans = self.spans();
        self.entries.retain(|(chain, sequence), _| {
            spans.iter().any(|span| covers(span, *chain, *sequence))
        });
    }

    /// For each chain, one range from its first entry to its newest head.
    pub(super) fn spans(&self) -> Vec<AuditRange> {
        let span = |chain: AuditChain| {
            let ranges = self.ranges.iter().filter(|range| range.chain == chain);
            let first = ranges.clone().map(|range| range.first).min()?;
            let newest = ranges.max_by_key(|range| range.last)?.clone();
            Some(AuditRange { first, ..newest })
        };
        AuditChain::ALL.into_iter().filter_map(span).collect()
    }

    /// Everything that is altered or missing. Empty if the contents are verified.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = self.problems.clone();
        for span in self.spans() {
            let chain = span.chain;
            let mut check = ChainCheck::new(span);
            for (_, entry) in self.entries.range((chain, 0)..=(chain, u64::MAX)) {
                check.push(entry);
            }
            let findings = check.finish();
            problems.extend(findings.problems);
            for (first, last) in findings.gaps {
                let name = chain.as_str();
                problems.push(format!("entries {first} to {last} of {name} are missing"));
            }
        }
        problems
    }

    pub(super) fn write(&self, file: &mut impl Write) -> io::Result<()> {
        for entry in self.entries.values() {
            writeln!(file, "{}", serde_json::to_string(entry)?)?;
        }
        let ranges = self.spans();
        writeln!(file, "{}", serde_json::to_string(&AuditTrailer { ranges })?)
    }
}

fn covers(range: &AuditRange, chain: AuditChain, sequence: u64) -> bool {
    range.chain == chain && (range.first..=range.last).contains(&sequence)
}

#[cfg(test)]
mod tests {
    use cluster_core::features::security::state::audit::AuditRecord;

    use super::*;

    fn export() -> String {
        let (mut contents, mut head) = (Contents::default(), None::<AuditEntry>);
        for _ in 0..3 {
            let member = "a".parse().unwrap();
            let entry = AuditEntry::after(head.as_ref(), member, AuditRecord::default());
            contents.add(entry.clone());
            head = Some(entry);
        }
        contents.ranges = vec![AuditRange::ending_at(1, &head.unwrap())];
        let mut file = Vec::new();
        contents.write(&mut file).unwrap();
        String::from_utf8(file).unwrap()
    }

    fn is_verified(text: &str) -> bool {
        let contents = Contents::read(text.as_bytes()).unwrap();
        contents.problems().is_empty()
    }

    #[test]
    fn an_endless_line_is_refused() {
        let error = Contents::read(io::BufReader::new(io::repeat(0))).unwrap_err();
        assert_eq!(error.to_string(), "line 1 is longer than 1 MiB");
    }

    #[test]
    fn an_export_fails_after_any_edit_or_removal() {
        let text = export();
        assert!(is_verified(&text));
        assert!(is_verified(&text.repeat(2)), "objects may overlap");
        assert!(!is_verified(""));
        assert!(!is_verified(&text[..text.len() / 2]));
        assert!(!is_verified(&text.replacen("unknown", "failed", 1)));
        assert!(!is_verified(&text.replace("\"first\":1", "\"first\":2")));
        for line in text.split_inclusive('\n') {
            assert!(!is_verified(&text.replace(line, "")), "without {line}");
        }
    }
}
