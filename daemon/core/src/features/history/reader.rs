//! Derives the changes of primary from the history.
//!
//! A fact that is absent makes a value unknown, never zero.

use super::detail::Detail;
use super::entry::{EventKind, HistoryEntry};
use super::primary_change::{Activation, ChangeKind, Estimate, PrimaryChange, Progress};
use crate::base::{Cause, MemberName};
use crate::cluster::state::ClusterState;
use crate::features::sites::state::HandoffStep;
use crate::features::upgrade::state::UpgradeStage;

const NO_LOSS: Estimate = Estimate::Measured(0);

impl ClusterState {
    /// The changes of primary in the retained history, oldest first.
    pub fn primary_changes(&self) -> Vec<PrimaryChange> {
        let bypass = self.bypass.as_ref();
        let has_overrides = bypass.is_some_and(|bypass| !bypass.overrides.is_empty());
        primary_changes(
            &self.history,
            has_overrides,
            self.settings.standby_cluster.is_some(),
        )
    }

    /// The latest recovery from an unplanned loss of the primary, which may be in progress.
    pub fn last_unplanned_change(&self) -> Option<PrimaryChange> {
        let mut changes = self.primary_changes().into_iter();
        changes.rfind(|change| change.kind.is_unplanned())
    }

    /// The latest change that resulted in a primary, planned or not.
    pub fn last_change(&self) -> Option<PrimaryChange> {
        let mut changes = self.primary_changes().into_iter();
        changes.rfind(|change| change.activation.is_some())
    }

    /// The outage of [`Self::last_change`].
    pub fn last_outage_ms(&self) -> Option<u64> {
        self.last_change()?.outage.ms()
    }
}

/// The changes of primary in `history`, oldest first.
///
/// The flags describe the present, because the events that set them may have been dropped: whether
/// a role or database has a lower `synchronous_commit`, and whether this is a standby cluster.
pub fn primary_changes(
    history: &[HistoryEntry],
    has_overrides: bool,
    is_standby_cluster: bool,
) -> Vec<PrimaryChange> {
    let mut entries = history.iter();
    let first = entries.find(|entry| entry.what == EventKind::CommitsOverridden);
    let mut reader = Reader {
        has_overrides: first.map_or(has_overrides, |first| {
            first.detail() == Detail::OverridesEnded
        }),
        ..Reader::default()
    };
    for entry in history {
        reader.read(entry);
    }
    if is_standby_cluster && reader.is_open(ChangeKind::QuorumRecovery) {
        reader.close(Progress::Completed);
    }
    reader.close(Progress::InProgress);
    reader.found
}

#[derive(Default)]
struct Reader {
    found: Vec<PrimaryChange>,
    open: Option<PrimaryChange>,
    /// The demotion in progress. A failover can happen while it is being prepared.
    demotion: Option<PrimaryChange>,
    /// The member that last accepted writes.
    primary: Option<MemberName>,
    /// Whether the end of the latest epoch is accounted for, so that its release adds nothing.
    has_ended: bool,
    has_overrides: bool,
    /// Whether the current primary has acknowledged a commit without a synchronous standby.
    had_bypass: bool,
    /// The undo of an upgrade is about to end the epoch.
    discards_commits: bool,
    /// The time of the last write that survives the open promotion of the site or quorum recovery.
    last_write_unix_ms: Option<u64>,
}

impl Reader {
    fn read(&mut self, entry: &HistoryEntry) {
        let detail = entry.detail();
        let is_handoff = self.is_open(ChangeKind::Handoff);
        match entry.what {
            EventKind::Revoked | EventKind::Released if !self.has_ended => self.ended(entry),
            EventKind::Granted => self.granted(entry),
            EventKind::UnloggedReset => {
                if let Some(change) = self.open.as_mut().filter(|it| !it.resets_unlogged) {
                    change.resets_unlogged = true;
                    change.notes.push(entry.reason.clone());
                }
            }
            EventKind::Activated => self.activated(entry),
            EventKind::CommitsOverridden => self.has_overrides = detail != Detail::OverridesEnded,
            EventKind::WaitsCancelled | EventKind::StrangersEnded => self.had_bypass = true,
            // A restore discards commits, also when it ends an outage that a failure began.
            EventKind::RestoreTurned | EventKind::RestoreUndo => {
                if let Some(change) = &mut self.open {
                    change.loss = Estimate::Unknown;
                }
            }
            EventKind::UpgradeFailed => {
                if let Some(change) = self
                    .open
                    .as_mut()
                    .filter(|it| it.kind == ChangeKind::Upgrade)
                {
                    change
                        .notes
                        .push("the upgrade did not take place".to_owned());
                    change.kind = ChangeKind::Restart;
                }
            }
            EventKind::RestoreUndone => self.set_undo(ChangeKind::Restore, true),
            EventKind::Upgrade => match detail {
                Detail::Stage(UpgradeStage::Reverting) => self.set_undo(ChangeKind::Upgrade, true),
                Detail::Stage(UpgradeStage::Starting) => self.set_undo(ChangeKind::Upgrade, false),
                _ => {}
            },
            EventKind::UpgradeUndo => self.discards_commits = true,
            EventKind::QuorumRecovered => {
                self.replace(self.site_change(Cause::QuorumRecovery, entry))
            }
            EventKind::SitePromotion => {
                self.replace(self.site_change(Cause::PromoteCluster, entry))
            }
            EventKind::HandoffStepCompleted
                if !is_handoff && matches!(detail, Detail::Step(HandoffStep::Confirmation, _)) =>
            {
                self.replace(PrimaryChange {
                    kind: ChangeKind::Handoff,
                    ..self.site_change(Cause::PromoteCluster, entry)
                });
            }
            EventKind::Handoff if is_handoff && entry.by.is_some() => {
                if let Some(change) = &mut self.open {
                    change.by.clone_from(&entry.by);
                }
            }
            EventKind::HandoffFailed if is_handoff && !matches!(detail, Detail::Step(..)) => {
                self.close(Progress::Aborted);
            }
            EventKind::SiteDemotion => {
                self.demotion = Some(self.site_change(Cause::DemoteCluster, entry))
            }
            EventKind::SiteDemotionFailed => self.demoted(entry, Progress::Aborted),
            EventKind::SiteDemoted | EventKind::SiteSuperseded => {
                self.become_passive(true);
                self.demoted(entry, Progress::Completed);
            }
            EventKind::StandbyLeader if !is_handoff => self.become_passive(self.demotion.is_some()),
            _ => {}
        }
    }

    fn set_undo(&mut self, kind: ChangeKind, is_undo: bool) {
        if let Some(change) = self.open.as_mut().filter(|it| it.kind == kind) {
            change.is_undo = is_undo;
        }
    }

    fn is_open(&self, kind: ChangeKind) -> bool {
        self.open.as_ref().is_some_and(|change| change.kind == kind)
    }

    fn begin(&self, cause: Cause, entry: &HistoryEntry) -> PrimaryChange {
        PrimaryChange {
            kind: ChangeKind::of(&cause),
            cause,
            is_undo: false,
            progress: Progress::InProgress,
            from: self.primary.clone(),
            to: None,
            by: entry.by.clone(),
            drill: entry.drill(),
            began_unix_ms: entry.at_unix_ms,
            failure_index: None,
            activation: None,
            outage: Estimate::Unknown,
            loss: Estimate::Unknown,
            resets_unlogged: false,
            notes: Vec::new(),
        }
    }

    fn site_change(&self, cause: Cause, entry: &HistoryEntry) -> PrimaryChange {
        let mut change = self.begin(cause, entry);
        change.notes.push(entry.reason.clone());
        change.loss = recorded_loss(entry);
        if entry.detail() == Detail::SiteSwitchover {
            (change.kind, change.loss) = (ChangeKind::SiteSwitchover, NO_LOSS);
        }
        change
    }

    fn ended(&mut self, entry: &HistoryEntry) {
        self.has_ended = true;
        let cause = cause_of(entry);
        let mut change = self.open.take().unwrap_or_else(|| PrimaryChange {
            from: entry.member.clone(),
            // A grant records any loss that it cannot rule out.
            loss: NO_LOSS,
            ..self.begin(cause.clone(), entry)
        });
        if !cause.is_planned() {
            change.failure_index.get_or_insert(entry.index);
        }
        if std::mem::take(&mut self.discards_commits)
            || matches!(cause, Cause::Restore | Cause::DemoteCluster)
        {
            change.loss = Estimate::Unknown;
        }
        if ChangeKind::of(&cause).is_unplanned()
            && matches!(change.kind, ChangeKind::Switchover | ChangeKind::Restart)
        {
            change.notes.push(format!("began as a {}", change.kind));
            (change.kind, change.cause) = (ChangeKind::Failover, cause);
        }
        self.open = Some(change);
    }

    fn granted(&mut self, entry: &HistoryEntry) {
        self.has_ended = false;
        let cause = cause_of(entry);
        // An unpaired site records no promotion, and the history may begin within a change.
        if cause == Cause::PromoteCluster
            && self.open.as_ref().is_some_and(|open| open.cause != cause)
        {
            self.close(Progress::Superseded);
        }
        let mut change = self.open.take().unwrap_or_else(|| self.begin(cause, entry));
        if change.kind == ChangeKind::Demotion {
            change.kind = ChangeKind::Restart;
        }
        change.drill = change.drill.or(entry.drill());
        match entry.detail() {
            Detail::Granted(_, None) => {}
            Detail::Granted(_, Some(loss)) => {
                change
                    .notes
                    .push(format!("may be lost: {}", loss.description));
                change.loss = match (change.loss.ms(), loss.period_ms) {
                    (Some(earlier), Some(ms)) => Estimate::AtMost(earlier.max(ms)),
                    _ => Estimate::Unknown,
                };
            }
            _ => change.loss = Estimate::Unknown,
        }
        if let Some(ms) = entry.outage_ms {
            self.last_write_unix_ms
                .get_or_insert(entry.at_unix_ms.saturating_sub(ms));
            // The operator has fenced the former primary by now.
            if change.loss == Estimate::Unknown {
                change.loss = Estimate::AtMost(ms);
            }
        }
        self.open = Some(change);
    }

    fn activated(&mut self, entry: &HistoryEntry) {
        let had_bypass = std::mem::take(&mut self.had_bypass) || self.has_overrides;
        self.primary.clone_from(&entry.member);
        let Some(change) = &mut self.open else {
            return;
        };
        change.to.clone_from(&entry.member);
        change.activation = Some(Activation {
            index: entry.index,
            at_unix_ms: entry.at_unix_ms,
            epoch: entry.epoch,
        });
        let since_last_write = self.last_write_unix_ms;
        let since_last_write = since_last_write.and_then(|at| entry.at_unix_ms.checked_sub(at));
        change.outage = match (entry.outage_ms, since_last_write) {
            (Some(ms), _) if change.kind.is_unplanned() => Estimate::Measured(ms),
            (_, Some(ms)) => Estimate::Measured(ms),
            _ => change.elapsed(entry.at_unix_ms),
        };
        // A bound that follows from the last surviving write does not rely on replication.
        let is_bounded = since_last_write.is_some() && change.loss != NO_LOSS;
        if had_bypass
            && !is_bounded
            && matches!(
                change.kind,
                ChangeKind::Failover | ChangeKind::QuorumRecovery
            )
        {
            let note = "some commits bypassed synchronous replication";
            change.notes.push(note.to_owned());
            change.loss = Estimate::Unknown;
        }
        if change.kind == ChangeKind::Failover && change.from == change.to {
            change.kind = ChangeKind::UnplannedRestart;
        }
        self.close(Progress::Completed);
    }

    /// With `has_own_events`, [`Reader::demoted`] reports the demotion, which includes the stop of
    /// the primary.
    fn become_passive(&mut self, has_own_events: bool) {
        (self.has_ended, self.primary) = (true, None);
        match self.open.as_ref().map(|change| change.kind) {
            Some(ChangeKind::Demotion) if has_own_events => self.open = None,
            Some(ChangeKind::Demotion | ChangeKind::QuorumRecovery) => {
                self.close(Progress::Completed)
            }
            _ => self.close(Progress::Superseded),
        }
    }

    /// Only a paired site learns when the other one accepts writes, and adds the outage to `entry`.
    fn demoted(&mut self, entry: &HistoryEntry, progress: Progress) {
        let began = self.demotion.take();
        // `promote-cluster` at the other site has ended the outage that `demote-cluster` began.
        let continued = self.found.pop_if(|last| {
            entry.what == EventKind::SiteSuperseded
                && began.is_none()
                && (last.kind, last.outage) == (ChangeKind::Demotion, Estimate::Unknown)
                && last.loss == NO_LOSS
        });
        let loss = continued.as_ref().map(|demotion| demotion.loss);
        let change = began.or(continued);
        let mut change = change.unwrap_or_else(|| self.begin(Cause::DemoteCluster, entry));
        change.notes.push(entry.reason.clone());
        change.progress = progress;
        change.outage = Estimate::measured(entry.outage_ms);
        change.loss = match (loss.unwrap_or(recorded_loss(entry)), entry.outage_ms) {
            (Estimate::Unknown, Some(ms)) => Estimate::AtMost(ms),
            (loss, _) => loss,
        };
        self.found.push(change);
    }

    fn replace(&mut self, change: PrimaryChange) {
        self.close(Progress::Superseded);
        self.open = Some(change);
    }

    fn close(&mut self, progress: Progress) {
        self.last_write_unix_ms = None;
        if let Some(mut change) = self.open.take() {
            change.progress = progress;
            if progress != Progress::Completed {
                change.loss = Estimate::Unknown;
            }
            self.found.push(change);
        }
    }
}

fn recorded_loss(entry: &HistoryEntry) -> Estimate {
    Estimate::measured((entry.detail() == Detail::Lossless).then_some(0))
}

/// An unknown cause counts as a failure.
fn cause_of(entry: &HistoryEntry) -> Cause {
    let known = entry.detail().cause().cloned();
    known.unwrap_or_else(|| Cause::Other(entry.reason.clone()))
}
