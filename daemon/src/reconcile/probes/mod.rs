//! Chores beside the loop: durable probes, slots, foreign settings, the first checkpoint of an
//! epoch. Each is bounded; none decides anything. What they find goes into the member's report.

mod archive_command;
mod sql_access;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cluster_core::decide::slots::WalRoom;
use cluster_core::model::check::CheckResult;
use cluster_core::model::collations::{Collations, OfPrimary};
use cluster_core::model::integrity::IntegrityReport;
use cluster_core::model::lease::Moment;
use cluster_core::model::member::{
    ArchiveReport, Health, Pending, Probe, Refusal, RepositoryIdentity,
};
use cluster_core::model::request::Step;
use cluster_core::model::settings::Mode;
use cluster_core::model::slots::SlotReport;
use cluster_core::model::view::Seen;
use cluster_core::model::{ArchiveAudit, Epoch, MemberName, PostgresStatus};
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::coalesced::interval;
use crate::lease::now;
use crate::postgres::Postgres;
use crate::raft::AppliedState;

use super::commit_watch::CommitFindings;
use super::neighbours::member_addresses;

/// How often a volume and a commit are tried. One small write a second is free.
const PROBE_EVERY: Duration = Duration::from_secs(1);
/// One attempt.
const PROBE_LIMIT: Duration = Duration::from_secs(2);
/// A volume with less free space than this takes no writes. Unit: bytes; two WAL segments of a new
/// cluster.
const FULL: u64 = 8 << 20;
/// How often the addresses of members are compared.
const MEMBERS_EVERY: Duration = Duration::from_secs(2);
/// How often settings from elsewhere are looked for.
const SETTINGS_EVERY: Duration = Duration::from_secs(5);
/// The first checkpoint of an epoch, spread over other work.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(300);
/// For so long a new primary is left to its clients before its first checkpoint. Judgement: they are back in less, and a
/// member that has to be rewound waits for it.
const CLIENTS_FIRST: Duration = Duration::from_secs(1);

/// What the chores have found.
#[derive(Default)]
pub struct Findings {
    inner: Mutex<Inner>,
    archive: Option<watch::Receiver<Option<ArchiveReport>>>,
    audit: Option<watch::Receiver<Option<ArchiveAudit>>>,
    restoring: Option<watch::Receiver<Option<String>>>,
    reads_repository: bool,
    has_restore_command: bool,
    backs_up_primary_only: bool,
    written: Notify,
}

#[derive(Default)]
struct Inner {
    data: Track,
    wal: Track,
    commit: Track,
    checkpointed: Epoch,
    free_bytes: Option<u64>,
    commits: CommitFindings,
    strangers_ended: u64,
    pending: Option<Pending>,
    refusal: Option<Refusal>,
    slots: Vec<SlotReport>,
    collations: Option<Collations>,
    of_primary: Option<OfPrimary>,
    checks: BTreeMap<String, CheckResult>,
    repository: Option<RepositoryIdentity>,
    integrity: Option<Box<IntegrityReport>>,
}

#[derive(Default)]
struct Track {
    last_ok: Option<(Moment, Duration)>,
    has_failed: bool,
}

impl Track {
    fn took<E: std::fmt::Display>(&mut self, what: &str, outcome: Result<Duration, E>) {
        match outcome {
            Ok(took) => {
                self.last_ok = Some((now(), took));
                self.has_failed = false;
            }
            Err(error) => {
                if !self.has_failed {
                    tracing::warn!(what, %error, "durable probe failed");
                }
                self.has_failed = true;
            }
        }
    }

    fn probe(&self) -> Option<Probe> {
        let (at, took) = self.last_ok?;
        let milliseconds = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let age = now().since(at);
        Some(Probe {
            last_ok_age_ms: milliseconds(age),
            took_ms: milliseconds(took),
            is_stuck: age > PROBE_EVERY + PROBE_LIMIT,
            has_failed: self.has_failed,
        })
    }
}

impl Findings {
    /// With what is told of the archive, when there is one.
    pub fn with_archive(
        archive: Option<watch::Receiver<Option<ArchiveReport>>>,
        audit: watch::Receiver<Option<ArchiveAudit>>,
        restoring: watch::Receiver<Option<String>>,
        (reads_repository, backs_up_primary_only): (bool, bool),
        has_restore_command: bool,
    ) -> Findings {
        Findings {
            archive,
            audit: Some(audit),
            restoring: Some(restoring),
            reads_repository,
            has_restore_command,
            backs_up_primary_only,
            ..Findings::default()
        }
    }

    /// What is known now.
    pub fn health(&self) -> Health {
        let inner = self.lock();
        Health {
            data_volume: inner.data.probe(),
            wal_volume: inner.wal.probe(),
            commit: inner.commit.probe(),
            free_bytes: inner.free_bytes,
            commits_watched: inner.commits.is_known,
            commit_overrides: inner.commits.overrides.clone(),
            cancelled_waits: inner.commits.cancelled,
            cancelled_waits_unknown: inner.commits.is_count_unknown,
            strangers_ended: inner.strangers_ended,
            pending_restart: inner.pending.clone(),
            refusal: inner.refusal.clone(),
            slots: inner.slots.clone(),
            archive: self.archive.as_ref().and_then(|it| it.borrow().clone()),
            audit: self.audit.as_ref().and_then(|it| it.borrow().clone()),
            has_repository: self.archive.is_some(),
            reads_repository: self.reads_repository,
            backs_up_primary_only: self.backs_up_primary_only,
            has_restore_command: self.has_restore_command,
            knows_catalogue: true,
            collations: inner.collations.clone(),
            restoring: self.restoring.as_ref().and_then(|it| it.borrow().clone()),
            repository: inner.repository.clone(),
            integrity: inner.integrity.clone(),
            checks: inner.checks.clone(),
            ..Health::default()
        }
    }

    /// Records which repository this member expects.
    pub fn set_repository(&self, repository: Option<RepositoryIdentity>) {
        self.lock().repository = repository;
    }

    /// Records the result of a check for this member's report. `None`: it does not apply now.
    pub fn set_check(&self, name: &str, result: Option<CheckResult>) {
        let problem = result.as_ref().and_then(CheckResult::problem).cloned();
        let before = match result {
            Some(result) => self.lock().checks.insert(name.to_owned(), result),
            None => self.lock().checks.remove(name),
        };
        match (before.as_ref().and_then(CheckResult::problem), problem) {
            (None, Some(problem)) => {
                tracing::warn!(check = name, error = problem.message, "check failed");
            }
            (Some(_), None) => tracing::info!(check = name, "check no longer fails"),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }

    pub(super) fn set_integrity(&self, report: IntegrityReport) {
        self.lock().integrity = Some(Box::new(report));
    }

    pub(super) fn set_pending(&self, found: Option<Pending>) {
        self.lock().pending = found;
    }

    pub(super) fn set_refusal(&self, found: Option<Refusal>) {
        self.lock().refusal = found;
    }

    pub(super) fn set_collations(&self, found: Option<Collations>) {
        self.lock().collations = found;
    }

    pub(super) fn collations(&self) -> Option<Collations> {
        self.lock().collations.clone()
    }

    pub(super) fn set_collations_of_primary(&self, told: Option<OfPrimary>) {
        self.lock().of_primary = told;
    }

    /// How the newest primary that was heard sorts text.
    pub(super) fn collations_of_primary(&self) -> Option<OfPrimary> {
        self.lock().of_primary.clone()
    }

    pub(super) fn set_slots(&self, found: Vec<SlotReport>) {
        self.lock().slots = found;
    }

    /// Parameters were written: what waits for a restart is another question now.
    pub(super) fn ask_again(&self) {
        self.lock().pending = None;
        self.written.notify_one();
    }

    /// Resolves with the next [`Findings::ask_again`].
    pub(super) fn asked_again(&self) -> Notified<'_> {
        self.written.notified()
    }

    /// What is known of commits that wait for nobody.
    pub(super) fn commits(&self) -> CommitFindings {
        self.lock().commits.clone()
    }

    pub(super) fn set_commits(&self, found: CommitFindings) {
        self.lock().commits = found;
    }

    pub(super) fn add_strangers(&self, count: usize) {
        self.lock().strangers_ended += count as u64;
    }

    /// The newest epoch under which a checkpoint was completed here.
    pub fn checkpointed(&self) -> Epoch {
        self.lock().checkpointed
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What the chores look at.
#[derive(Clone)]
pub struct Chores {
    /// Own name.
    pub me: MemberName,
    /// The server.
    pub postgres: Postgres,
    /// What it is, as the loop last saw it.
    pub seen: watch::Receiver<PostgresStatus>,
    /// The applied truth.
    pub state: watch::Receiver<Arc<AppliedState>>,
    /// The merged reports.
    pub merged: watch::Receiver<Arc<BTreeMap<MemberName, Seen>>>,
    /// Where findings go.
    pub findings: Arc<Findings>,
}

impl Chores {
    /// Starts every chore; they end with the runtime.
    pub fn start(&self) {
        self.postgres.remove_doomed();
        tokio::spawn(self.clone().probe_volumes());
        tokio::spawn(self.clone().probe_sql());
        tokio::spawn(self.clone().maintain_session());
        tokio::spawn(self.clone().maintain_roles());
        tokio::spawn(self.clone().check_logins());
        tokio::spawn(self.clone().keep_slots());
        tokio::spawn(self.clone().keep_permanent_slots());
        tokio::spawn(self.clone().admit_members());
        tokio::spawn(self.clone().watch_settings());
        tokio::spawn(self.clone().follow_settings());
        tokio::spawn(self.clone().watch_pending());
        tokio::spawn(self.clone().watch_commits());
        tokio::spawn(self.clone().checkpoint_each_epoch());
        tokio::spawn(self.clone().make_way());
        tokio::spawn(self.clone().discard_replaced());
    }

    async fn probe_volumes(self) {
        let mut tick = interval(PROBE_EVERY);
        loop {
            tick.tick().await;
            let outcome = self.postgres.probe_volumes(PROBE_LIMIT).await;
            let free = self.free_bytes().await;
            let mut found = self.findings.lock();
            found.free_bytes = free;
            match outcome {
                Ok(took) => {
                    // A block that is there already can be written over on a full volume; PostgreSQL
                    // cannot extend anything there.
                    let data = match free {
                        Some(free) if free < FULL => Err(format!("only {free} bytes are free")),
                        Some(_) | None => Ok(took.data),
                    };
                    found.data.took("data volume", data);
                    found.wal.took("WAL volume", Ok::<_, String>(took.wal));
                }
                Err(error) => {
                    let text = error.to_string();
                    found.data.took("data volume", Err(text.clone()));
                    found.wal.took("WAL volume", Err(text));
                }
            }
        }
    }

    /// Asked of a thread that may stand still: a volume that hangs must not hold up the member's loop.
    async fn free_bytes(&self) -> Option<u64> {
        let data_dir = self.postgres.options().data_dir.clone();
        let asked = tokio::task::spawn_blocking(move || free_bytes(&data_dir));
        timeout(PROBE_LIMIT, asked).await.ok()?.ok()?
    }

    /// Whether a switchover or a similar request is open.
    pub(super) fn is_primary_moving(&self) -> bool {
        let applied = self.state.borrow();
        let requests = applied.state.open_requests();
        requests.iter().any(|request| request.kind.moves_primary())
    }

    /// A member whose address Raft learns only while this primary runs (one that was silent when it was
    /// promoted, or has moved to another host) could not stream from it otherwise.
    async fn admit_members(self) {
        let mut tick = interval(MEMBERS_EVERY);
        loop {
            tick.tick().await;
            if !matches!(*self.seen.borrow(), PostgresStatus::Primary(_)) {
                continue;
            }
            let state = Arc::clone(&self.state.borrow().state);
            let members = member_addresses(&self.me, &state);
            match self.postgres.admit_members(&members).await {
                Ok(true) => tracing::info!("the members that may stream from here have changed"),
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "members could not be let in"),
            }
        }
    }

    /// Managed parameters that come from somewhere else are taken out and named.
    async fn watch_settings(self) {
        let mut tick = interval(SETTINGS_EVERY);
        loop {
            tick.tick().await;
            let is_up = matches!(
                *self.seen.borrow(),
                PostgresStatus::Primary(_) | PostgresStatus::Standby(_)
            );
            if !is_up {
                continue;
            }
            match self.postgres.take_foreign_settings().await {
                Ok(names) if !names.is_empty() => {
                    tracing::warn!(
                        ?names,
                        "managed parameters set by somebody else were removed"
                    );
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "settings could not be looked at"),
            }
        }
    }

    /// A hand-over to this member has begun; its gap has not.
    async fn make_way(mut self) {
        let mut known = None;
        while self.state.changed().await.is_ok() {
            let state = Arc::clone(&self.state.borrow_and_update().state);
            let request = state.moving_request();
            let request = request
                .filter(|request| matches!(&request.step, Step::Drain { to } if *to == self.me));
            let Some(id) = request.map(|request| request.id.clone()) else {
                continue;
            };
            if known.replace(id.clone()) != Some(id)
                && let Err(error) = self.postgres.hasten_replay().await
            {
                tracing::debug!(%error, "replay keeps its priority");
            }
        }
    }

    /// A member can be rewound from this primary only after its first checkpoint [D8].
    async fn checkpoint_each_epoch(mut self) {
        loop {
            let epoch = self.serving_epoch();
            if let Some(epoch) = epoch.filter(|epoch| *epoch > self.findings.checkpointed()) {
                // It writes all at once, and the clients that come back now want the disk as well.
                sleep(CLIENTS_FIRST).await;
                match self.postgres.checkpoint(CHECKPOINT_LIMIT).await {
                    Ok(()) if self.serving_epoch() == Some(epoch) => {
                        self.findings.lock().checkpointed = epoch;
                    }
                    Ok(()) => {}
                    Err(error) => {
                        tracing::warn!(%error, "the first checkpoint of the epoch failed");
                        sleep(Duration::from_secs(1)).await;
                    }
                }
                continue;
            }
            if self.seen.changed().await.is_err() {
                return;
            }
        }
    }

    /// The epoch this member is primary of, if it is, and may be copied from.
    pub(super) fn serving_epoch(&self) -> Option<Epoch> {
        let seen = self.seen.borrow();
        let PostgresStatus::Primary(primary) = &*seen else {
            return None;
        };
        let applied = self.state.borrow();
        let reign = applied.state.granted()?;
        // In `strict` one that is not open yet may wait for a member that must be rewound first.
        let is_strict = applied.state.settings.mode == Mode::Strict;
        let is_due = reign.is_activated || is_strict && reign.fork.is_some();
        (is_due && reign.holder == self.me && reign.timeline == primary.timeline)
            .then_some(reign.epoch)
    }
}

/// Free bytes of the volume of `path`, for an ordinary user.
fn free_bytes(path: &std::path::Path) -> Option<u64> {
    room(path).map(|room| room.free)
}

/// The volume of `path`.
pub(super) fn room(path: &std::path::Path) -> Option<WalRoom> {
    let volume = rustix::fs::statvfs(path).ok()?;
    Some(WalRoom {
        free: volume.f_bavail.saturating_mul(volume.f_frsize),
        total: volume.f_blocks.saturating_mul(volume.f_frsize),
    })
}
