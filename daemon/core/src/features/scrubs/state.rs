//! What is known about corruption in each member's data directory.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::text::bounded;
use crate::base::{Epoch, Incarnation, InvalidKeyword, MemberName, Recurrence};

/// The shortest wait before a scrub that could not finish is repeated.
const RETRY_AFTER_MS: u64 = 60_000;

/// The setting `corruption_policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
#[strum(parse_err_ty = InvalidKeyword, parse_err_fn = invalid_policy)]
pub enum CorruptionPolicy {
    /// Report the member and avoid it.
    #[default]
    Alert,
    /// Also rebuild it from a verified member.
    Repair,
}

fn invalid_policy(text: &str) -> InvalidKeyword {
    InvalidKeyword::new("policy", text, "alert or repair")
}

/// The replicated part. Log indexes order scrubs and findings without comparing clocks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IntegrityState {
    /// The log index of the latest `clusterctl scrub`.
    pub requested: Option<u64>,
    /// Members with confirmed corruption, and the log index that recorded it.
    pub corrupt: BTreeMap<MemberName, u64>,
}

impl IntegrityState {
    /// Whether nothing is recorded.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Evidence that a data directory is corrupt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// What was found, and where.
    pub detail: String,
    /// A scrub found it in the current data directory. Otherwise it is only suspected.
    pub is_confirmed: bool,
}

/// Another member whose relation files show what this member must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// Its name.
    pub member: MemberName,
    /// The epoch that both members follow. LSNs are comparable only within its history.
    pub epoch: Epoch,
    /// Whether it replays WAL late on purpose.
    pub is_delayed: bool,
    /// Why it cannot be compared now.
    pub obstacle: Option<&'static str>,
}

/// What a scrub examined.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The size of the relation files that were read.
    pub bytes: u64,
    /// The part of `bytes` in tablespaces outside the data directory.
    pub tablespace_bytes: u64,
    /// Without data checksums only page headers are verified.
    pub has_checksums: bool,
    /// The databases that allow connections.
    pub databases: u32,
    /// Those in which amcheck ran.
    pub amcheck_databases: u32,
}

/// A scrub that has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scrub {
    /// The log index that the member had applied when it began.
    pub index: u64,
    /// When it began, by the member's clock.
    pub began_unix_ms: u64,
    /// When it ended.
    pub ended_unix_ms: u64,
    /// What it examined.
    pub coverage: Coverage,
    /// Why it could not finish.
    pub error: Option<String>,
}

/// What a member knows about its own data. It is reported to the leader and survives a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IntegrityReport {
    /// The data directory that this describes.
    pub incarnation: Option<Incarnation>,
    /// Set until a complete scrub finds nothing.
    pub damage: Option<Damage>,
    /// The latest scrub of this incarnation.
    pub last_scrub: Option<Scrub>,
    /// When a complete scrub on this member last found nothing, if that is not `last_scrub`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earlier_success_unix_ms: Option<u64>,
    /// Whether a scrub is running.
    pub is_scrubbing: bool,
    /// Evidence arrived after the latest scrub began.
    pub has_new_evidence: bool,
    /// A standby needs a checkpoint on the primary. Each request has another number.
    pub checkpoint_request: Option<u64>,
}

impl IntegrityReport {
    /// Whether a scrub has confirmed corruption.
    pub fn is_confirmed_corrupt(&self) -> bool {
        self.damage
            .as_ref()
            .is_some_and(|damage| damage.is_confirmed)
    }

    /// Whether a complete scrub that began at or after this log index found nothing.
    pub fn is_verified_since(&self, index: u64) -> bool {
        let last = self.last_scrub.as_ref();
        self.damage.is_none()
            && last.is_some_and(|last| last.index >= index && last.error.is_none())
    }

    /// When a complete scrub on this member last found nothing.
    pub fn last_success_unix_ms(&self) -> Option<u64> {
        let last = self.last_scrub.as_ref();
        let clean = last.filter(|last| last.error.is_none() && !self.is_confirmed_corrupt());
        clean
            .map(|last| last.ended_unix_ms)
            .or(self.earlier_success_unix_ms)
    }

    /// Records evidence from outside a scrub.
    pub fn suspect(&mut self, detail: &str) {
        self.has_new_evidence = true;
        self.damage.get_or_insert_with(|| Damage {
            detail: bounded(detail),
            is_confirmed: false,
        });
    }

    /// Follows a clone, rewind or restore. A rewind keeps damaged pages, and a failing disk can
    /// damage a new copy, so the member stays suspect until it is scrubbed.
    pub fn set_incarnation(&mut self, incarnation: Option<Incarnation>) {
        if self.incarnation == incarnation {
            return;
        }
        self.incarnation = incarnation;
        self.earlier_success_unix_ms = self.last_success_unix_ms();
        self.last_scrub = None;
        if self.damage.take().is_some() {
            self.suspect(
                "the corrupt data directory was replaced or rewound, and is not verified yet",
            );
        }
    }

    /// Whether `member` should start a scrub.
    pub fn is_scrub_due(
        &self,
        member: &MemberName,
        state: &IntegrityState,
        schedule: &Recurrence,
        now_unix_ms: u64,
    ) -> bool {
        let is_suspect = self.damage.is_some() && !self.is_confirmed_corrupt();
        let Some(last) = &self.last_scrub else {
            return is_suspect || !state.is_empty() || !schedule.is_off();
        };
        // Corruption elsewhere makes this member a possible source for the repair.
        let others = state.corrupt.iter().filter(|(name, _)| *name != member);
        let mut wanted = others.map(|(_, index)| *index).chain(state.requested);
        if wanted.any(|index| index > last.index) {
            return true;
        }
        if last.error.is_some() {
            let took = last.ended_unix_ms.saturating_sub(last.began_unix_ms);
            return now_unix_ms.abs_diff(last.ended_unix_ms) >= took.max(RETRY_AFTER_MS);
        }
        is_suspect || schedule.latest(now_unix_ms) > Some(last.began_unix_ms)
    }

    /// Records that a scrub begins.
    pub fn begin_scrub(&mut self) {
        self.is_scrubbing = true;
        self.has_new_evidence = false;
    }

    /// Records that no scrub is running.
    pub fn stop_scrub(&mut self) {
        self.is_scrubbing = false;
        self.checkpoint_request = None;
    }

    /// Records the end of a scrub, and the damage that it found.
    pub fn finish_scrub(&mut self, mut scrub: Scrub, found: Option<&str>) {
        self.earlier_success_unix_ms = self.last_success_unix_ms();
        if let Some(detail) = found {
            self.damage = Some(Damage {
                detail: bounded(detail),
                is_confirmed: true,
            });
        } else if scrub.error.is_none() {
            self.damage = None;
            if self.has_new_evidence {
                self.suspect("PostgreSQL reported a damaged page during the last scrub");
            }
        }
        scrub.error = scrub.error.as_deref().map(bounded);
        self.last_scrub = Some(scrub);
        self.stop_scrub();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_due(report: &IntegrityReport, now_unix_ms: u64) -> bool {
        let member = "a".parse().expect("a name");
        report.is_scrub_due(
            &member,
            &IntegrityState::default(),
            &Recurrence::Off,
            now_unix_ms,
        )
    }

    #[test]
    fn only_a_complete_scrub_that_began_after_the_evidence_clears_it() {
        let mut report = IntegrityReport::default();
        assert!(!is_due(&report, 0) && !report.is_verified_since(0));
        report.begin_scrub();
        report.suspect("counter");
        report.finish_scrub(Scrub::default(), None);
        assert!(report.damage.is_some() && is_due(&report, 0));

        report.begin_scrub();
        let error = Some("locked".to_owned());
        report.finish_scrub(
            Scrub {
                error,
                ..Scrub::default()
            },
            None,
        );
        assert!(report.damage.is_some());
        assert!(!is_due(&report, 0) && is_due(&report, RETRY_AFTER_MS));

        report.begin_scrub();
        report.finish_scrub(Scrub::default(), None);
        assert!(report.is_verified_since(0) && !report.is_verified_since(1));
    }

    #[test]
    fn a_rewind_does_not_clear_corruption() {
        let mut report = IntegrityReport::default();
        report.finish_scrub(Scrub::default(), Some("block 1"));
        assert!(report.is_confirmed_corrupt() && !is_due(&report, 0));
        report.set_incarnation(Some(Incarnation(2)));
        assert!(report.damage.is_some() && !report.is_confirmed_corrupt());
        assert!(is_due(&report, 0));
    }
}
