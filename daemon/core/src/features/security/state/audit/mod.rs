//! The audit log: its entries, their hash chains, and the part that is replicated.

pub mod check;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::base::MemberName;

/// The log has two chains, so that refused requests cannot displace changes from any store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditChain {
    /// Requests that were authorized.
    Changes,
    /// Requests that were not.
    Refusals,
}

impl AuditChain {
    /// Both chains.
    pub const ALL: [AuditChain; 2] = [AuditChain::Changes, AuditChain::Refusals];

    /// The name used in file names and output.
    pub fn as_str(self) -> &'static str {
        match self {
            AuditChain::Changes => "changes",
            AuditChain::Refusals => "refusals",
        }
    }
}

/// How a request ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum AuditOutcome {
    /// The request succeeded.
    Succeeded,
    /// The operation started or was scheduled, and the request ended before it did.
    Accepted,
    /// The request was authorized, but failed.
    Failed,
    /// The request timed out or was interrupted. It may have taken effect.
    #[default]
    Unknown,
    /// The request was not authorized.
    Refused,
    /// Not a request: the member could not keep some records.
    Lost,
}

impl AuditOutcome {
    /// The stored name. It is part of the hash.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// What a member recorded about a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditRecord {
    /// A random identifier, by which a repeated submission is recognized.
    pub id: String,
    /// When the request arrived, on the member's clock.
    pub at_unix_ms: u64,
    /// The authenticated caller.
    pub actor: String,
    /// The name that the caller gave. It is not authenticated.
    pub claimed_actor: String,
    /// The caller's address.
    pub source: String,
    /// The RPC or HTTP route.
    pub operation: String,
    /// The objects that the request names.
    pub details: String,
    /// The reason that the caller gave.
    pub reason: String,
    /// How the request ended.
    pub outcome: AuditOutcome,
    /// The response status, or why the request was refused.
    pub status: String,
    /// The number of requests that this record stands for.
    pub count: u64,
}

/// The approximate size of an entry's hashes, numbers and member name, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 192;

impl AuditRecord {
    /// The chain that the record belongs to.
    pub fn chain(&self) -> AuditChain {
        if self.outcome == AuditOutcome::Refused {
            AuditChain::Refusals
        } else {
            AuditChain::Changes
        }
    }

    /// Replaces control characters and shortens each text to its limit.
    #[must_use]
    pub fn bounded(mut self) -> AuditRecord {
        for (text, max_bytes) in [
            (&mut self.id, 32),
            (&mut self.actor, 128),
            (&mut self.claimed_actor, 128),
            (&mut self.source, 64),
            (&mut self.operation, 128),
            (&mut self.details, 256),
            (&mut self.reason, 1024),
            (&mut self.status, 160),
        ] {
            let mut end = text.len().min(max_bytes);
            while !text.is_char_boundary(end) {
                end -= 1;
            }
            *text = text[..end].replace(char::is_control, " ");
        }
        self
    }

    /// The approximate size of the record's entry, in bytes.
    pub fn size(&self) -> usize {
        let texts: usize = self.texts().into_iter().map(str::len).sum();
        texts + ENTRY_OVERHEAD_BYTES
    }

    fn texts(&self) -> [&str; 9] {
        [
            &self.id,
            &self.actor,
            &self.claimed_actor,
            &self.source,
            &self.operation,
            &self.details,
            &self.reason,
            self.outcome.as_str(),
            &self.status,
        ]
    }
}

/// A record at its position in a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditEntry {
    /// The position in the chain, from 1.
    pub sequence: u64,
    /// The member that received the request.
    pub member: MemberName,
    /// What it recorded.
    pub record: AuditRecord,
    /// The hash of the preceding entry; empty in the first.
    pub previous: String,
    /// The SHA-256 of all other fields, in hexadecimal.
    pub hash: String,
}

impl AuditEntry {
    /// Creates the entry that follows `head`.
    pub fn after(head: Option<&AuditEntry>, member: MemberName, record: AuditRecord) -> AuditEntry {
        let mut entry = AuditEntry {
            sequence: head.map_or(1, |head| head.sequence.saturating_add(1)),
            member,
            record,
            previous: head.map(|head| head.hash.clone()).unwrap_or_default(),
            hash: String::new(),
        };
        entry.hash = entry.compute_hash();
        entry
    }

    /// Whether the content matches the hash.
    pub fn is_intact(&self) -> bool {
        self.hash == self.compute_hash()
    }

    /// This encoding is a stored format. Lengths keep text from moving between fields.
    fn compute_hash(&self) -> String {
        let mut hasher = Sha256::new();
        for number in [self.sequence, self.record.at_unix_ms, self.record.count] {
            hasher.update(number.to_be_bytes());
        }
        let position = [self.previous.as_str(), self.member.as_str()];
        for text in position.into_iter().chain(self.record.texts()) {
            hasher.update((text.len() as u64).to_be_bytes());
            hasher.update(text.as_bytes());
        }
        hex::encode(hasher.finalize())
    }
}

/// The end of one chain. Each member copies the entries to its own files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AuditTail {
    /// The newest entries, oldest first. The last is the head of the chain.
    pub entries: Vec<AuditEntry>,
    /// The record identifiers of each member's latest batch, which it may repeat after a crash.
    pub last_batches: BTreeMap<MemberName, Vec<String>>,
}

/// The replicated part of the audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AuditState {
    /// Requests that were authorized.
    pub changes: AuditTail,
    /// Requests that were not.
    pub refusals: AuditTail,
}

impl AuditState {
    /// The newest entries of a chain, oldest first.
    pub fn tail(&self, chain: AuditChain) -> &[AuditEntry] {
        match chain {
            AuditChain::Changes => &self.changes.entries,
            AuditChain::Refusals => &self.refusals.entries,
        }
    }

    /// The sequence number of a chain's head, or 0 if the chain is empty.
    pub fn length(&self, chain: AuditChain) -> u64 {
        self.tail(chain).last().map_or(0, |head| head.sequence)
    }
}
