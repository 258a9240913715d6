//! Checks stored entries of the audit log against a known head.

use serde::{Deserialize, Serialize};

use super::{AuditChain, AuditEntry};

/// The number of problems and of gaps after which further ones are not listed.
const MAX_FINDINGS: usize = 20;

/// Consecutive entries of one chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditRange {
    /// The chain.
    pub chain: AuditChain,
    /// The first sequence number.
    pub first: u64,
    /// The last sequence number.
    pub last: u64,
    /// The hash of the last entry.
    pub hash: String,
}

impl AuditRange {
    /// The range from `first` to the entry `last`.
    pub fn ending_at(first: u64, last: &AuditEntry) -> AuditRange {
        AuditRange {
            chain: last.record.chain(),
            first,
            last: last.sequence,
            hash: last.hash.clone(),
        }
    }
}

/// The last line of an export or a repository object. It makes truncation detectable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditTrailer {
    /// The entries that precede this line.
    pub ranges: Vec<AuditRange>,
}

/// The result of a check. The range is verified only if both lists are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditFindings {
    /// Entries that were altered.
    pub problems: Vec<String>,
    /// The first and last sequence number of each gap.
    pub gaps: Vec<(u64, u64)>,
}

/// Checks the entries of a range one at a time, in ascending order.
#[derive(Debug)]
pub struct ChainCheck {
    range: AuditRange,
    /// The sequence number and hash of the latest entry.
    latest: Option<(u64, String)>,
    findings: AuditFindings,
}

impl ChainCheck {
    /// Starts checking `range`.
    pub fn new(range: AuditRange) -> ChainCheck {
        ChainCheck {
            range,
            latest: None,
            findings: AuditFindings::default(),
        }
    }

    /// Checks the next entry. Entries outside the range are ignored.
    pub fn push(&mut self, entry: &AuditEntry) {
        let sequence = entry.sequence;
        if !(self.range.first..=self.range.last).contains(&sequence) {
            return;
        }
        let expected = self.next_sequence();
        if sequence > expected {
            self.gap(expected, sequence - 1);
        }
        let latest = self.latest.replace((sequence, entry.hash.clone()));
        let is_unlinked = latest.is_some_and(|(_, hash)| hash != entry.previous);
        let problem = if !entry.is_intact() || entry.record.chain() != self.range.chain {
            "does not match its hash"
        } else if sequence == expected && is_unlinked {
            "does not follow from the preceding entry"
        } else if sequence == self.range.last && entry.hash != self.range.hash {
            "is not the expected head"
        } else {
            return;
        };
        if self.findings.problems.len() < MAX_FINDINGS {
            let chain = self.range.chain.as_str();
            let text = format!("entry {sequence} of {chain} {problem}");
            self.findings.problems.push(text);
        }
    }

    /// Ends the check.
    pub fn finish(mut self) -> AuditFindings {
        let latest = self.latest.as_ref().map(|(sequence, _)| *sequence);
        if latest != Some(self.range.last) {
            let gap = (self.next_sequence(), self.range.last);
            self.findings.gaps.push(gap);
        }
        self.findings
    }

    fn next_sequence(&self) -> u64 {
        let latest = self.latest.as_ref();
        latest.map_or(self.range.first, |(sequence, _)| sequence.saturating_add(1))
    }

    fn gap(&mut self, first: u64, last: u64) {
        if self.findings.gaps.len() < MAX_FINDINGS {
            self.findings.gaps.push((first, last));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::AuditRecord;
    use super::*;

    fn chain(reasons: &[&str]) -> Vec<AuditEntry> {
        let mut entries: Vec<AuditEntry> = Vec::new();
        for reason in reasons {
            let record = AuditRecord {
                reason: (*reason).to_owned(),
                ..AuditRecord::default()
            };
            let entry = AuditEntry::after(entries.last(), "a".parse().unwrap(), record);
            entries.push(entry);
        }
        entries
    }

    /// Checks `entries` against the head of the chain a, b, c.
    fn check(entries: &[AuditEntry]) -> AuditFindings {
        let mut check = ChainCheck::new(AuditRange::ending_at(1, &chain(&["a", "b", "c"])[2]));
        for entry in entries {
            check.push(entry);
        }
        check.finish()
    }

    #[test]
    fn removed_entries_are_reported_as_gaps() {
        let all = chain(&["a", "b", "c"]);
        assert_eq!(check(&all), AuditFindings::default());
        assert_eq!(check(&all[1..]).gaps, [(1, 1)]);
        assert_eq!(check(&all[..1]).gaps, [(2, 3)]);
        assert_eq!(check(&[all[0].clone(), all[2].clone()]).gaps, [(2, 2)]);
        assert_eq!(check(&[]).gaps, [(1, 3)]);
    }

    #[test]
    fn an_edit_is_detected_however_many_hashes_are_recomputed() {
        let (mut all, forged) = (chain(&["a", "b", "c"]), chain(&["a", "x", "c"]));
        all[1].record.reason = "x".to_owned();
        assert!(check(&all).problems[0].contains("2 of changes does not match"));
        all[1] = forged[1].clone();
        assert!(check(&all).problems[0].contains("3 of changes does not follow"));
        assert!(check(&forged).problems[0].contains("not the expected head"));
    }

    #[test]
    fn the_hash_format_is_stable() {
        assert_eq!(
            chain(&["a"])[0].hash,
            "5c9a661db8aeacbdbd4cfd4230e1886de184aa174c9c28202b4c68299b5f1735"
        );
    }
}
