//! Keeps this member's backup configuration equal to the cluster's, and reports any difference.
//!
//! A change takes effect like any other change of the configuration, by re-executing the daemon.
//! The members take turns, so that the quorum remains.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::base::operation::{OperationKind, RestorePhase};
use cluster_core::features::backups::state::repository::{
    BackupSetup, BackupSetupReport, Destination,
};
use cluster_core::{Health, MemberName};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::config::inherited::{BackupSources, Inherited};
use crate::reconcile::background::Findings;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::reexec::Reexec;

const INTERVAL: Duration = Duration::from_secs(1);
/// Time for the others to notice the same change and to report that.
const ANNOUNCEMENT: Duration = Duration::from_secs(2);
/// A member that is silent for longer is not merely reloading.
const SILENCE: Duration = Duration::from_secs(15);
/// A cluster that has had no primary for longer may need the new configuration to get one.
const FAILOVER_LIMIT: Duration = Duration::from_secs(30);
/// The delay after a failure, because validating the config files starts processes.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The task that follows the cluster's backup configuration.
#[derive(Clone)]
pub struct Inheritance {
    /// The inputs of the running configuration.
    pub sources: BackupSources,
    /// Whether this member had no data when the daemon started.
    pub is_empty: bool,

    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// Receives the report and the check.
    pub findings: Arc<Findings>,
    /// Applies a change.
    pub reexec: Reexec,
}

impl Inheritance {
    /// Runs until the runtime ends.
    pub async fn run(mut self) {
        self.findings
            .require_check(Code::BackupConfiguration, INTERVAL);
        self.report(false);
        // A state that is still being replayed could name an earlier repository.
        let is_current = |status: &Arc<LocalStatus>| {
            status
                .leader_index
                .is_some_and(|index| status.applied_index >= index)
        };
        if self.status.wait_for(is_current).await.is_err() {
            return;
        }
        let has_joined = self.is_empty && self.status.borrow().state.system_identifier.is_some();
        let (running, mut saved) = (self.sources.running(), self.sources.inherited.clone());
        // A new host reloads at once, while its clone has only just begun. It can then clone from
        // the repository, and is never promoted without it.
        let mut skips_queue = has_joined;
        let (mut announced, mut had_primary_at) = (None, None);
        loop {
            let status = Arc::clone(&self.status.borrow());
            let wanted = Inherited {
                settings: status.state.settings.recovery.backup_setup(),
                members: self.of_members(&status, &saved.members, has_joined),
            };
            let is_outdated =
                self.sources.setup(&wanted) != running || self.sources.has_unused_identity();

            let has_primary = status.has_open_primary(status.refreshed_at);
            had_primary_at = has_primary.then(Instant::now).or(had_primary_at);
            let obstacle = match had_primary_at {
                _ if !is_outdated => None,
                Some(at) if !has_primary && at.elapsed() < FAILOVER_LIMIT => {
                    Some("a new primary".to_owned())
                }
                _ => obstacle(&status),
            };
            announced =
                (is_outdated && obstacle.is_none()).then(|| announced.unwrap_or_else(Instant::now));
            self.report(announced.is_some());
            let reloads = std::mem::take(&mut skips_queue) && is_outdated
                || announced.is_some_and(|since| is_my_turn(&status, since.elapsed()));
            if let Err(error) = self.apply(wanted, &mut saved, reloads).await {
                let message =
                    format!("could not apply the cluster's backup configuration: {error:#}");
                self.set_check(Some(CheckResult::failed(
                    message,
                    "correct the cause; the member keeps trying",
                )));
                announced = None;
                self.report(false);
                sleep(RETRY_DELAY).await;
                continue;
            }
            self.set_check(if is_outdated {
                let awaited = obstacle.as_deref().unwrap_or("its turn");
                let message = format!("the cluster's backup configuration is not applied yet: the member waits for {awaited}");
                Some(CheckResult::failed(message, "wait, or apply it now with `systemctl reload clusterd` on its host"))
            } else {
                compare(&status, &running)
            });
            sleep(INTERVAL).await;
        }
    }

    async fn apply(
        &self,
        wanted: Inherited,
        saved: &mut Inherited,
        reloads: bool,
    ) -> anyhow::Result<()> {
        if wanted != *saved {
            self.sources.resolve(&self.sources.setup(&wanted))?;
            let sources = self.sources.clone();
            *saved = tokio::task::spawn_blocking(move || sources.save(&wanted).map(|()| wanted))
                .await??;
        }
        if reloads {
            self.reexec.check().await?;
            // The check took a while, and a new process would start PostgreSQL again.
            if !self.status.borrow().own.health.membership.is_leaving {
                tracing::info!("applying the cluster's backup configuration");
                self.reexec.exec_or_exit().await;
            }
        }
        Ok(())
    }

    /// What to take from the other members of a cluster that is configured by files. Only a new
    /// host starts to inherit: on any other, the operator has removed or omitted `[backup]`. It
    /// then keeps the configuration, also when the last host that has the file is replaced.
    fn of_members(
        &self,
        status: &LocalStatus,
        before: &BackupSetup,
        has_joined: bool,
    ) -> BackupSetup {
        if self.sources.in_file().is_some() {
            return BackupSetup::default();
        }
        let settings = status.state.settings.recovery.backup_setup();
        if settings.repository != Destination::Unset {
            // Encryption must not end only because the repository became a setting.
            let mut kept = BackupSetup::default();
            if settings.recipients.is_empty() {
                kept.recipients.clone_from(&before.recipients);
            }
            return kept;
        }
        let inherits = before.store().is_some();
        let mut offers = others(status)
            .filter_map(|(_, health)| health.backups.setup.as_deref())
            .filter(|report| {
                if inherits {
                    report.is_in_file
                } else {
                    has_joined
                }
            })
            .filter_map(|report| Some((report.setup.store()?, &report.setup)));
        match offers.next() {
            Some((store, setup))
                if offers.all(|(at, other)| {
                    store.is_at(&at.location) && setup.differences(other).is_empty()
                }) =>
            {
                setup.clone()
            }
            Some(_) | None => before.clone(),
        }
    }

    fn report(&self, wants_reload: bool) {
        let report = BackupSetupReport {
            setup: self.sources.running(),
            is_in_file: self.sources.in_file().is_some(),
            wants_reload,
        };
        let is_relevant = wants_reload || report.setup.store().is_some();
        self.findings.set_backup(is_relevant.then_some(report));
    }

    fn set_check(&self, result: Option<CheckResult>) {
        self.findings.set_check(Code::BackupConfiguration, result);
    }
}

fn others(status: &LocalStatus) -> impl Iterator<Item = (&MemberName, &Health)> {
    let reports = status.reports.iter();
    reports
        .filter(|(name, seen)| **name != status.me && seen.age < SILENCE)
        .map(|(name, seen)| (name, &seen.report.health))
}

/// Orders the members with the primary first, because it is the one that archives.
fn precedence<'a>(status: &LocalStatus, name: &'a MemberName) -> (bool, &'a MemberName) {
    (
        status
            .state
            .granted()
            .is_none_or(|epoch| epoch.holder != *name),
        name,
    )
}

/// The work that a reload would interrupt.
fn obstacle(status: &LocalStatus) -> Option<String> {
    use OperationKind::*;
    let own = &status.own;
    let has_job = own
        .health
        .backups
        .jobs
        .iter()
        .any(|job| job.ended_unix_ms.is_none());
    let granted = status.state.granted();
    let is_promoted = granted.is_some_and(|it| it.holder == status.me && it.fork.is_none());
    if own.health.membership.is_leaving || has_job || is_promoted || own.busy.is_some() {
        return Some("its current operation".to_owned());
    }
    let open = status
        .state
        .operations()
        .into_iter()
        .find(|open| match open.kind {
            Switchover | Failover | Reload | Drill | Demotion | Promotion => true,
            Restore(phase) => phase != RestorePhase::Unconfirmed,
            Snapshot | Backup | Verify | Prune => open.members.contains(&status.me),
            _ => false,
        })?;
    Some(format!("the {}", open.description))
}

/// A member that is reloading still has `wants_reload` in its last report, or has no report at all
/// if the Raft leader has changed.
fn is_my_turn(status: &LocalStatus, waited: Duration) -> bool {
    let knows_all = others(status).count() + 1 >= status.state.members.len();
    let is_preceded = others(status).any(|(name, health)| {
        health
            .backups
            .setup
            .as_ref()
            .is_some_and(|report| report.wants_reload)
            && precedence(status, name) < precedence(status, &status.me)
    });
    !is_preceded && waited >= if knows_all { ANNOUNCEMENT } else { SILENCE }
}

/// The keys that differ between two members. An older version reports only its repository.
fn differences(one: &Health, other: &Health) -> Vec<&'static str> {
    let setups = one.backups.setup.as_ref().zip(other.backups.setup.as_ref());
    let mut keys = setups.map_or_else(Vec::new, |(one, other)| one.setup.differences(&other.setup));
    // Hosts may mount one repository at different paths.
    let is_same = match (
        identifier(one),
        identifier(other),
        location(one).zip(location(other)),
    ) {
        (Some(one), Some(other), _) => one == other,
        (_, _, locations) => locations.is_none_or(|(one, other)| one == other),
    };
    keys.extend((!is_same).then_some("repository"));
    keys
}

fn location(health: &Health) -> Option<&str> {
    match &health.backups.setup {
        Some(report) => Some(report.setup.store()?.location.trim_end_matches('/')),
        None => Some(&health.backups.repository.as_ref()?.location),
    }
}

/// The recorded identity can be that of a former repository.
fn identifier(health: &Health) -> Option<&str> {
    let known = health.backups.repository.as_ref()?;
    (location(health) == Some(&known.location)).then_some(&known.id)
}

/// Compares this member with the one that most members agree with.
fn compare(status: &LocalStatus, running: &BackupSetup) -> Option<CheckResult> {
    if running.repository == Destination::Off {
        return None;
    }
    let own = &status.own.health;
    let mut all: Vec<_> = others(status).chain([(&status.me, own)]).collect();
    all.retain(|(_, health)| health.backups.has_repository);
    let (name, usual) = all.iter().min_by_key(|(name, health)| {
        let differing = all
            .iter()
            .filter(|(_, other)| !differences(health, other).is_empty());
        (differing.count(), precedence(status, name))
    })?;
    let keys = differences(own, usual).join(", ");
    let message = if running.store().is_none() {
        format!(
            "{name} has a backup repository and this member has none, so it discards its WAL whenever it is the primary"
        )
    } else if keys.is_empty() {
        return Some(CheckResult::Passed);
    } else {
        format!("the backup configuration differs from that of {name} in: {keys}")
    };
    let location = cluster_host::shell::quote(location(usual).unwrap_or("REPOSITORY"));
    let remedy = format!(
        "run `clusterctl backup enable {location}`, which configures every member, or make [backup] equal in the config files and reload"
    );
    Some(CheckResult::failed(message, remedy))
}
