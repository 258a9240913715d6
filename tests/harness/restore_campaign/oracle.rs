//! Decides whether a copy is exact and whether a refusal is true. It reads no WAL.

use anyhow::{Result, ensure};
use jiff::Timestamp;

use super::content::Content;
use super::inventory::Inventory;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    #[default]
    Time,
    TimeDuringEvent,
    TimeWhilePrepared,
    Lsn,
    Name,
    Commit,
    CommitPrepared,
    RollbackPrepared,
    Latest,
    FutureTime,
    FutureLsn,
    FutureXid,
    UnusedName,
}

/// A recovery target, and what was observed on the primary when it was recorded.
#[derive(Clone, Debug, Default)]
pub(super) struct Point {
    pub kind: Kind,
    pub value: String,
    /// The ledger at the target, and the concurrent transactions that were visible before it.
    pub content: Content,
    /// A time before the target.
    pub time: Timestamp,
    /// The first XID that the campaign was assigned after the target.
    pub next_xid: u64,
    /// The WAL segment in use after that transaction.
    pub segment: String,
    /// The backups that had been completed in this target's history.
    pub backups: Vec<String>,
    /// The previous point in this target's history.
    pub parent: Option<usize>,
    /// The timeline in use at the next in-place restore.
    pub last_timeline: Option<u32>,
    pub is_abandoned: bool,
}

impl Point {
    /// LSNs and XIDs are reused after a restore, so those of an abandoned timeline need `--timeline`.
    pub fn arguments(&self) -> Vec<String> {
        let (flag, is_unique) = match self.kind {
            Kind::Time | Kind::TimeDuringEvent | Kind::TimeWhilePrepared | Kind::FutureTime => {
                ("--to=", true)
            }
            Kind::Name | Kind::UnusedName => ("--name=", true),
            Kind::Lsn | Kind::FutureLsn => ("--lsn=", false),
            Kind::Commit | Kind::CommitPrepared | Kind::RollbackPrepared | Kind::FutureXid => {
                ("--xid=", false)
            }
            Kind::Latest => ("--latest", false),
        };
        let timeline = self
            .last_timeline
            .filter(|_| self.is_abandoned && !is_unique);
        let mut arguments = vec![format!("{flag}{}", self.value)];
        arguments.extend(timeline.map(|timeline| format!("--timeline={timeline}")));
        arguments
    }

    pub fn require_exact(&self, found: &Content) -> Result<()> {
        self.require_complete(found)?;
        for (key, xid) in &found.transactions {
            ensure!(
                *xid < self.next_xid,
                "transaction `{key}` started after the target"
            );
        }
        Ok(())
    }

    /// The part of [`Self::require_exact`] that still holds once the concurrent clients write again.
    pub fn require_complete(&self, found: &Content) -> Result<()> {
        let expected = &self.content;
        ensure!(
            found.ledger == expected.ledger,
            "the ledger has `{}` instead of `{}`",
            found.ledger,
            expected.ledger
        );
        for key in expected.transactions.keys() {
            ensure!(
                found.transactions.contains_key(key),
                "transaction `{key}` is missing"
            );
        }
        Ok(())
    }

    /// The reason that a refusal gives, if it is true.
    pub fn true_reason(&self, message: &str, inventory: &Inventory) -> Option<&'static str> {
        const NOT_FOUND: &str = "is not in the WAL archive";
        let never_written = |text| message.contains(text).then_some("never written");
        match self.kind {
            Kind::FutureTime => return never_written("is in the future"),
            Kind::FutureLsn => return never_written("is after the end of the WAL archive"),
            Kind::FutureXid | Kind::UnusedName => return never_written(NOT_FOUND),
            _ if !self.backups.is_empty() && self.time >= inventory.window => return None,
            _ => {}
        }
        let has_backup = self
            .backups
            .iter()
            .any(|id| inventory.backups.contains_key(id));
        let no_backup = [
            "no backup ended before the target",
            "no backup before the target leads",
            NOT_FOUND,
        ];
        if !has_backup && no_backup.iter().any(|text| message.contains(text)) {
            return Some("before the oldest retained backup");
        }
        let is_cause = |segment: &String| message.contains(segment) && *segment <= self.segment;
        (message.contains("pruned") && inventory.pruned.iter().any(is_cause))
            .then_some("WAL was pruned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restore_campaign::inventory::Backup;

    fn content(ledger: &str, xids: &[u64]) -> Content {
        Content {
            ledger: ledger.to_owned(),
            transactions: xids.iter().map(|xid| (xid.to_string(), *xid)).collect(),
        }
    }

    #[test]
    fn a_different_ledger_and_a_missing_or_later_transaction_are_rejected() {
        let point = Point {
            content: content("a", &[1]),
            next_xid: 3,
            ..Point::default()
        };
        point.require_exact(&content("a", &[1, 2])).unwrap();
        for wrong in [
            content("b", &[1]),
            content("a", &[2]),
            content("a", &[1, 4]),
        ] {
            assert!(point.require_exact(&wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_refusal_counts_only_if_its_reason_is_true() {
        const NO_BACKUP: &str = "no backup ended before the target";
        let point = Point {
            backups: vec!["b".to_owned()],
            segment: "05".to_owned(),
            ..Point::default()
        };
        let mut inventory = Inventory {
            backups: [(
                "b".to_owned(),
                Backup {
                    is_incremental: false,
                },
            )]
            .into(),
            pruned: ["04", "06"].map(str::to_owned).into(),
            window: Timestamp::MAX,
            ..Inventory::default()
        };
        assert!(point.true_reason("04 was pruned", &inventory).is_some());
        for untrue in [
            NO_BACKUP,
            "03 was pruned",
            "06 was pruned",
            "a gap at 04",
            "is in the future",
        ] {
            assert_eq!(point.true_reason(untrue, &inventory), None, "{untrue}");
        }
        inventory.backups.clear();
        assert!(point.true_reason(NO_BACKUP, &inventory).is_some());
        // Nothing excuses a refusal inside the retention window.
        inventory.window = Timestamp::MIN;
        assert_eq!(point.true_reason(NO_BACKUP, &inventory), None);
    }
}
