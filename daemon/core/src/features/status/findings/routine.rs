//! The routine work that is under way, and the findings that it explains.
//!
//! It never explains a finding about the cluster's protection, such as `quorum` or `failover`, nor
//! a problem that the webhooks have reported already.

use crate::base::MemberName;
use crate::base::delivery::OpenProblem;
use crate::base::finding::{Code, Finding, Property};
use crate::base::operation::OperationKind;
use crate::cluster::state::ClusterState;
use crate::cluster::view::ClusterView;
use crate::features::history::entry::EventKind;
use crate::features::history::primary_change::ChangeKind;
use crate::features::planned_work::state::request::{Request, RequestKind, RequestOutcome, Step};
use crate::features::settings::values::Settings;

/// How long a server or a pooler may take to settle after the work.
const SETTLING_MS: u64 = 20_000;

/// The same after a reload, which leaves them running.
const RELOAD_SETTLING_MS: u64 = 10_000;

/// How long the members may take to join, or to apply a setting in turn.
const ROLLOUT_MS: u64 = 60_000;

/// How long after a repository is set up a backup counts as the first.
const FIRST_BACKUP_MS: u64 = 86_400_000;

/// A request that stays open for longer is no longer routine, unless it copies data.
const OPEN_LIMIT_MS: u64 = 300_000;

/// A kind of routine work. The names are released as labels of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::EnumIter)]
#[strum(serialize_all = "kebab-case")]
pub enum Work {
    /// The daemon reloads its configuration.
    Reload,
    /// The server restarts, or follows a new primary.
    Restart,
    /// The member joins, or is cloned again.
    Clone,
    /// The member may be down.
    Maintenance,
    /// The member applies a new repository or endpoint.
    Settings,
}

impl Work {
    /// Every kind.
    pub fn all() -> impl Iterator<Item = Work> {
        <Self as strum::IntoEnumIterator>::iter()
    }

    /// Whether it explains a finding about the member that it concerns.
    fn explains(self, found: &Finding) -> bool {
        let is_transient = found.code.has(Property::Transient);
        match self {
            // Passed checks survive a reload, so one without a result had not passed before.
            Work::Reload => is_transient && !found.is_unknown,
            Work::Settings => found.is_unknown,
            Work::Restart | Work::Clone => is_transient || found.is_unknown,
            Work::Maintenance => is_transient || found.is_unknown || found.code == Code::Daemon,
        }
    }
}

/// The routine work at one moment.
#[derive(Clone, Debug, Default)]
pub struct Routine {
    pub(super) work: Vec<(Work, MemberName)>,
    /// The findings that are explained one by one: a code, and a member or an empty name.
    pub(super) expected: Vec<(Code, String)>,
    pub(super) reported: Vec<OpenProblem>,
}

/// The clocks of the members may differ in either direction.
fn is_within(at: u64, now: u64, limit: u64) -> bool {
    at.abs_diff(now) <= limit
}

impl Routine {
    /// `now` is in Unix milliseconds.
    pub fn of(view: &ClusterView, now: u64) -> Routine {
        let state = view.state;
        let mut routine = Routine {
            reported: state.security.webhooks.problems.clone(),
            ..Routine::default()
        };
        for request in state
            .requests
            .values()
            .filter(|it| is_under_way(state, it, now))
        {
            match &request.kind {
                RequestKind::Reload { member } => routine.add(Work::Reload, [member]),
                RequestKind::Restart { member } => routine.add(Work::Restart, [member]),
                RequestKind::Reinit { member, .. } => routine.add(Work::Clone, [member]),
                RequestKind::Switchover { .. } => routine.add(Work::Restart, state.members.keys()),
                RequestKind::RestartPending | RequestKind::Failover { .. } => {}
            }
        }
        routine.add(Work::Maintenance, state.maintenance.keys());
        routine.add_members(state, now);
        routine.add_new_primary(state, now);
        routine.add_settings(view, now);
        routine
    }

    fn add<'a>(&mut self, work: Work, members: impl IntoIterator<Item = &'a MemberName>) {
        self.work
            .extend(members.into_iter().map(|name| (work, name.clone())));
    }

    fn add_members(&mut self, state: &ClusterState, now: u64) {
        for entry in &state.history {
            let Some((name, member)) = entry
                .member
                .as_ref()
                .and_then(|it| state.members.get_key_value(it))
            else {
                continue;
            };
            let is_recent = |limit| is_within(entry.at_unix_ms, now, limit);
            let lacks_data =
                member.incarnation.is_none() && state.databases().any(|(it, _)| it == name);
            match entry.what {
                EventKind::MemberAdded | EventKind::Replace
                    if lacks_data || is_recent(ROLLOUT_MS) =>
                {
                    self.add(Work::Clone, [name]);
                    if member.joining == Some(member.node) && is_recent(ROLLOUT_MS) {
                        self.expected.push((Code::Daemon, name.to_string()));
                    }
                }
                EventKind::MaintenanceEnded if is_recent(SETTLING_MS) => {
                    self.add(Work::Restart, [name])
                }
                _ => {}
            }
        }
    }

    fn add_new_primary(&mut self, state: &ClusterState, now: u64) {
        let planned = state.last_change().filter(|it| {
            matches!(
                it.kind,
                ChangeKind::Switchover | ChangeKind::Restart | ChangeKind::Shutdown
            )
        });
        let Some(opened) = planned.and_then(|change| change.activation) else {
            return;
        };
        if is_within(opened.at_unix_ms, now, SETTLING_MS) {
            self.add(Work::Restart, state.members.keys());
        }
        // None of its commits can be older than the objective yet.
        let rpo_ms = state.settings.recovery.rpo_ms;
        if rpo_ms.is_some_and(|limit| is_within(opened.at_unix_ms, now, limit)) {
            self.expected
                .push((Code::ObjectiveNotMeasured, String::new()));
        }
    }

    fn add_settings(&mut self, view: &ClusterView, now: u64) {
        let state = view.state;
        let setup = |settings: &Settings| settings.recovery.backup_setup();
        for (before, after) in state
            .settings_log
            .iter()
            .zip(state.settings_log.iter().skip(1))
        {
            let (old, new) = (&before.settings, &after.settings);
            let is_recent = |limit| is_within(after.at_unix_ms, now, limit);
            if is_recent(ROLLOUT_MS) && (setup(old) != setup(new) || old.endpoint != new.endpoint) {
                self.add(Work::Settings, state.members.keys());
            }
            // A cluster that had no repository loses nothing while its first backup is taken.
            let is_first = is_within(after.at_unix_ms, now, FIRST_BACKUP_MS)
                && setup(old).store().is_none()
                && setup(new).store().is_some();
            let is_running = || {
                let mut history = state.history.iter();
                view.operations()
                    .iter()
                    .any(|it| it.kind == OperationKind::Backup)
                    && !history.any(|it| {
                        matches!(
                            it.what,
                            EventKind::BackupCompleted | EventKind::BackupFailed
                        )
                    })
            };
            if is_first
                && state.catalogue.is_empty()
                && (is_recent(SETTLING_MS) || is_running() || has_just_completed(state, now))
            {
                self.expected.push((Code::NoBackup, String::new()));
            }
        }
    }

    /// Whether this work concerns the member.
    pub fn concerns(&self, work: Work, member: &str) -> bool {
        self.work
            .iter()
            .any(|(it, name)| *it == work && name.as_str() == member)
    }

    pub(super) fn explains(&self, found: &Finding) -> bool {
        let by_work = self.work.iter().any(|(work, member)| match found.code {
            Code::ObjectiveNotMeasured => matches!(work, Work::Reload | Work::Settings),
            code if code.has(Property::Rollout)
                && !matches!(work, Work::Maintenance | Work::Clone) =>
            {
                true
            }
            code => {
                member.as_str() == found.member
                    && (work.explains(found) || code.has(Property::Rollout))
            }
        });
        let is_listed = self
            .expected
            .iter()
            .any(|(code, member)| (*code, member) == (found.code, &found.member));
        (by_work || is_listed) && !self.reported.iter().any(|open| open.is(found))
    }
}

/// The catalog follows a backup after a moment.
fn has_just_completed(state: &ClusterState, now: u64) -> bool {
    let first = state
        .history
        .iter()
        .find(|it| it.what == EventKind::BackupCompleted);
    first.is_some_and(|it| is_within(it.at_unix_ms, now, RELOAD_SETTLING_MS))
}

fn is_under_way(state: &ClusterState, request: &Request, now: u64) -> bool {
    let (open_limit, settling) = match request.kind {
        RequestKind::Reload { .. } => (ROLLOUT_MS, RELOAD_SETTLING_MS),
        RequestKind::Reinit { .. } => (u64::MAX, SETTLING_MS),
        _ => (OPEN_LIMIT_MS, SETTLING_MS),
    };
    match &request.step {
        _ if request.is_repair() => false,
        Step::Ended(RequestOutcome::Failed { .. }) => false,
        Step::Ended(RequestOutcome::Done { .. }) => {
            // A request does not store its end. If requests overlap, this time is too early.
            let start = state
                .history
                .partition_point(|entry| entry.index <= request.index);
            let end = state.history[start..]
                .iter()
                .find(|entry| matches!(entry.what, EventKind::RequestEnded | EventKind::Activated));
            start > 0 && end.is_some_and(|entry| is_within(entry.at_unix_ms, now, settling))
        }
        _ => is_within(request.at_unix_ms, now, open_limit),
    }
}
