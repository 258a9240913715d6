//! The commands of a major upgrade.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::state::{Converted, UpgradeFindings, UpgradeSpec};
use crate::base::{Incarnation, MemberName};

/// A change of [`super::state::Upgrades`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum UpgradeCommand {
    /// Starts the checks, and replaces an upgrade that has not gone beyond them.
    Begin(UpgradeSpec),
    /// Records that a member's check has passed.
    Checked(MemberName, UpgradeFindings),
    /// Stops the primary.
    Proceed,
    /// Records the data directories that contain the shutdown checkpoint.
    Stopped(BTreeMap<MemberName, Incarnation>),
    /// Records a member's new data directory. The source's comes first.
    Staged(MemberName, Incarnation, Converted),
    /// Records why a standby could not link its files.
    Declined(MemberName, String),
    /// Switches to the new database.
    Switch,
    /// Ends an upgrade that has not switched, for this cause.
    Fail(String),
    /// Cancels an upgrade that has not switched, or reverts one that has.
    Undo {
        /// The actor, or the failure.
        cause: String,
        /// Whether commits in the new database may be discarded.
        discards_commits: bool,
    },
    /// Switches back to the old database.
    SwitchBack,
    /// Records that the planner statistics have been collected.
    Analyzed,
    /// Makes the upgrade final.
    Confirm {
        /// The operator.
        by: String,
    },
    /// Returns to the new database, because the old one was lost during the undo.
    Redo {
        /// The actor, or the failure.
        cause: String,
        /// Whether commits since the undo may be discarded.
        discards_commits: bool,
    },
}

impl UpgradeCommand {
    /// Whether `member` may send this command to the leader.
    pub fn may_come_from(&self, member: &MemberName) -> bool {
        use UpgradeCommand::*;
        match self {
            Checked(own, _) | Staged(own, ..) | Declined(own, _) => own == member,
            Stopped(_) | Switch | SwitchBack => false,
            Begin(_)
            | Proceed
            | Fail(_)
            | Undo { .. }
            | Redo { .. }
            | Analyzed
            | Confirm { .. } => true,
        }
    }

    /// The texts whose length is limited.
    pub(crate) fn texts(&mut self) -> Vec<&mut String> {
        use UpgradeCommand::*;
        match self {
            Begin(spec) => vec![&mut spec.by],
            Checked(_, found) => found.losses.iter_mut().chain(&mut found.notes).collect(),
            Declined(_, text)
            | Fail(text)
            | Undo { cause: text, .. }
            | Redo { cause: text, .. }
            | Confirm { by: text } => {
                vec![text]
            }
            Proceed | Stopped(_) | Staged(..) | Switch | SwitchBack | Analyzed => Vec::new(),
        }
    }
}
