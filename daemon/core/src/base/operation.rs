//! An open operation of any state machine. Operations are derived, never stored.

use super::ids::MemberName;

/// What an operation does. The names appear in `status` and in metrics.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::EnumString, strum::EnumIter,
)]
#[strum(serialize_all = "kebab-case")]
#[allow(missing_docs)]
pub enum OperationKind {
    Switchover,
    /// A failover that an operator requested.
    Failover,
    Restart,
    RollingRestart,
    Reload,
    Reinit,
    Restore(RestorePhase),
    Snapshot,
    Backup,
    Verify,
    Prune,
    Scrub,
    Drill,
    /// The demotion of this site, with which a site switchover also begins.
    Demotion,
    /// The promotion of this site, except as a step of a handoff.
    Promotion,
    Handoff(HandoffPhase),
    QuorumRecovery,
    CaRotation,
    /// An added or replaced member that does not vote yet.
    MemberJoin,
    Pause,
    Maintenance,
    /// A switchover or restart that is not due yet.
    Schedule,
    /// An upgrade to a new major version.
    Upgrade(UpgradePhase),
    /// A stop of the whole cluster, until it is started.
    Stop,
}

impl OperationKind {
    /// Every kind once, in its first phase.
    pub fn all() -> impl Iterator<Item = OperationKind> {
        <Self as strum::IntoEnumIterator>::iter()
    }

    /// The name, without the phase.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// How far an open restore has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::EnumIter)]
pub enum RestorePhase {
    /// One member restores a copy. The cluster is not affected.
    #[default]
    Copying,
    /// The copy is ready, and the primary stops.
    Stopping,
    /// The copy is the only valid data, and does not accept writes yet.
    Promoting,
    /// The restored cluster runs, and the members keep their previous data.
    Unconfirmed,
    /// The primary stops for an undo.
    Undoing,
    /// The previous data is valid again, and has no primary yet.
    Reverting,
}

/// How far an open upgrade has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::EnumIter)]
pub enum UpgradePhase {
    /// The primary stops, and new data directories are built beside the old ones.
    #[default]
    Converting,
    /// The members change to the new database, or back to the old one.
    Switching,
    /// The new version runs, and the members keep their old data.
    Unconfirmed,
}

/// How far an open handoff has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::EnumIter)]
pub enum HandoffPhase {
    /// No report of the surviving state is accepted.
    #[default]
    Unconfirmed,
    /// A report is accepted, and no member accepts writes yet.
    Confirmed,
    /// This site is active.
    Promoted,
}

/// An operation that has begun and not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// What it does.
    pub kind: OperationKind,
    /// Identifies it for `clusterctl cancel`.
    pub id: String,
    /// A noun phrase, such as `restart of n2`.
    pub description: String,
    /// The members that it names.
    pub members: Vec<MemberName>,
    /// The actor and the reason, if the state records them.
    pub by: Option<String>,
    /// When it began, in Unix milliseconds, if the state records that.
    pub since_unix_ms: Option<u64>,
    /// The current step of its state machine.
    pub stage: &'static str,
    /// What happens next, or what the operator must do.
    pub next_step: String,
    /// Whether it stays open until an operator acts.
    pub needs_operator: bool,
    /// Whether `clusterctl cancel` can end it now.
    pub can_cancel: bool,
}

impl Operation {
    pub(crate) fn new(
        kind: OperationKind,
        id: impl ToString,
        description: impl Into<String>,
        stage: &'static str,
        next_step: impl Into<String>,
    ) -> Operation {
        Operation {
            kind,
            id: id.to_string(),
            description: description.into(),
            members: Vec::new(),
            by: None,
            since_unix_ms: None,
            stage,
            next_step: next_step.into(),
            needs_operator: false,
            can_cancel: false,
        }
    }

    pub(crate) fn started(mut self, by: &str, unix_ms: u64) -> Operation {
        (self.by, self.since_unix_ms) = (Some(by.to_owned()), Some(unix_ms));
        self
    }

    pub(crate) fn on<'a>(mut self, members: impl IntoIterator<Item = &'a MemberName>) -> Operation {
        self.members.extend(members.into_iter().cloned());
        self
    }

    pub(crate) fn cancellable(mut self, can_cancel: bool) -> Operation {
        self.can_cancel = can_cancel;
        self
    }

    pub(crate) fn awaiting_operator(mut self, needs_operator: bool) -> Operation {
        self.needs_operator = needs_operator;
        self
    }
}
