//! Ensures that this member writes to the same repository as before, and as the other members.
//!
//! The primary creates the repository's marker. Each member stores its identifier and reports it, so
//! an empty directory is never mistaken for a new repository after a restart or a failover.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_backup::format::generation::ClusterGeneration;
use cluster_backup::storage::owner::{self, Entitlement};
use cluster_backup::storage::sizes::StoredSizes;
use cluster_backup::storage::usability::Conditions;
use cluster_backup::storage::{identity, probe};
use cluster_backup::{Error, Repository};
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::backups::state::archive_report::RepositoryIdentity;
use cluster_core::{CataloguedBackup, Epoch};
use cluster_host::error_chain;
use cluster_postgres::Postgres;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use super::error::BackupError;
use super::lazy_repository::LazyRepository;
use super::pace::{self, LastSuccess};
use super::{cli, ownership};
use crate::reconcile::background::Findings;
use crate::reconcile::local_status::LocalStatus;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a successful check of an object store or stanza remains valid. A directory is checked
/// around every write.
const REMOTE_VALIDITY: Duration = Duration::from_secs(30);
/// The shortest interval of the write probe while it succeeds, and how long a check may take.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Verifies the repository before it is used.
pub struct RepositoryVerifier {
    pub(super) writer: LazyRepository,
    pub(crate) reader: LazyRepository,
    pub(crate) postgres: Postgres,
    pub(crate) status: watch::Receiver<Arc<LocalStatus>>,
    /// The repository of the cluster that this one follows.
    pub(super) upstream: Option<String>,
    /// The last successful check, with the epoch in which it began.
    pub(super) verified: Mutex<Option<(Instant, Epoch, Option<String>)>>,
    /// The database for which this process has upgraded the stanza.
    pub(super) stanza_database: Mutex<Option<u64>>,
    /// Why the cluster's configuration repeatedly could not be stored.
    pub(super) unsaved: watch::Sender<Option<String>>,
}

impl RepositoryVerifier {
    pub(super) fn location(&self) -> &str {
        self.writer.location()
    }

    /// The verified repository, for writing.
    pub(crate) async fn repository(&self) -> Result<Repository, BackupError> {
        let id = self.await_verified().await?;
        let generation = ClusterGeneration::of(&self.status.borrow().state);
        let repository = self.writer.repository().await?;
        Ok(repository.expecting(id).in_generation(generation))
    }

    /// The verified repository, for writing WAL or a backup of the local server, which has `database`.
    /// A stanza accepts only its current database, so it must follow an upgrade and its undo.
    pub(super) async fn repository_for(&self, database: u64) -> Result<Repository, BackupError> {
        let repository = self.repository().await?;
        let state = Arc::clone(&self.status.borrow().state);
        if let Some(stanza) = repository.stanza()
            && state.database_switches().next_back().map(|it| it.to) == Some(database)
        {
            let mut upgraded = self.stanza_database.lock().await;
            if *upgraded != Some(database) {
                stanza.upgrade(&self.postgres.options().data_dir).await?;
                *upgraded = Some(database);
            }
        }
        Ok(repository)
    }

    /// The verified repository, for reading.
    pub(crate) async fn reader(&self) -> Result<Repository, BackupError> {
        self.await_verified().await?;
        Ok(self
            .reader
            .repository()
            .await?
            .with_damage_spool(Some(self.damage_spool())))
    }

    pub(super) fn damage_spool(&self) -> std::path::PathBuf {
        self.postgres.state_dir().join(super::cli::DAMAGE_SPOOL)
    }

    /// The backups and their conditions. `binary` finds them, because that lists all of their objects.
    pub(super) async fn catalog(
        &self,
        binary: &Path,
        database: Option<u64>,
    ) -> anyhow::Result<(Vec<CataloguedBackup>, Conditions, Option<StoredSizes>)> {
        self.await_verified().await?;
        let mut command = tokio::process::Command::new(binary);
        command.args(["catalog", "--retry-for=0s", "--repository", self.location()]);
        command.args(database.map(|database| format!("--database={database}")));
        if let Some(file) = &self.reader.options.credentials {
            command.arg("--credentials").arg(file);
        }
        Ok(cli::run(command.kill_on_drop(true), cli::AUDIT_LIMIT).await?)
    }

    /// Allows time for the primary's next check, which initializes a new repository.
    pub(super) async fn await_verified(&self) -> Result<Option<String>, Error> {
        let deadline = Instant::now() + CHECK_INTERVAL * 3;
        loop {
            match self.verify(REMOTE_VALIDITY).await {
                Err(Error::NotInitialized) if Instant::now() < deadline => {
                    tokio::time::sleep(CHECK_INTERVAL / 8).await
                }
                outcome => return outcome,
            }
        }
    }

    /// Reports the identity and the check `repository`, until the runtime ends.
    pub async fn monitor(self: Arc<Self>, findings: Arc<Findings>) {
        let user = &self.postgres.options().os_user;
        let remedy = access_remedy(self.location(), user);
        findings.require_check(Code::Repository, CHECK_INTERVAL);
        let mut status = self.status.clone();
        let _ = status
            .wait_for(|status| status.state.system_identifier.is_some())
            .await;
        // The delay starts short, because a new cluster is not healthy until the marker exists.
        let mut delay = CHECK_INTERVAL / 10;
        let (written, mut archived, mut credentials) = (LastSuccess::default(), None, None);
        loop {
            let latest = Arc::clone(&self.status.borrow());
            let validity = self.validity(&latest);
            let newest = latest
                .own
                .health
                .backups
                .archive
                .as_ref()
                .and_then(|it| it.newest.clone());
            if validity.is_some() && newest.is_some() && newest != archived {
                written.renew();
            }
            archived = newest;
            let current = self.writer.credentials_written();
            if std::mem::replace(&mut credentials, current) != current {
                written.record(false);
            }
            // Before the check, which may hang.
            findings.set_repository(self.stored().ok().flatten());
            let mut check = Box::pin(self.verify_writable(&written, validity));
            let outcome = match tokio::time::timeout(PROBE_INTERVAL, &mut check).await {
                Ok(outcome) => outcome,
                Err(_elapsed) => {
                    let message = format!("{} does not respond", self.location());
                    findings.set_check(
                        Code::Repository,
                        Some(CheckResult::failed(message, &remedy)),
                    );
                    // Starting another check would block another thread on a stalled mount.
                    check.await
                }
            };
            findings.set_repository(self.stored().ok().flatten());
            findings.set_foreign_repository(matches!(outcome, Err(Error::ForeignRepository(_))));
            // If the whole repository fails, that is the cause.
            let unsaved = self.unsaved.borrow().clone().filter(|_| outcome.is_ok());
            let unsaved = unsaved.map(|why| {
                let effect = "`init --restore` would not restore the current settings";
                CheckResult::failed(format!("{effect}: {why}"), &remedy)
            });
            findings.set_check(Code::SavedConfiguration, unsaved);
            let result = match outcome {
                Ok(()) => Some(CheckResult::Passed),
                Err(Error::NotInitialized) => None,
                Err(error) => Some(CheckResult::failed(
                    error_chain(&error),
                    remedy_for(&error, &remedy),
                )),
            };
            match result {
                Some(_) => findings.set_check(Code::Repository, result),
                None => findings.forget_check(Code::Repository),
            }
            tokio::time::sleep(delay).await;
            delay = CHECK_INTERVAL.min(delay * 5 / 4);
        }
    }

    /// A fault that one member has found makes every member look for it.
    fn validity(&self, status: &LocalStatus) -> Option<Duration> {
        let others = status.reports.values().map(|seen| &*seen.report);
        let is_suspect = others.chain([&status.own]).any(|report| {
            let archive = report.health.backups.archive.as_ref();
            report.health.fails(Code::Repository) || archive.is_some_and(|it| it.failure.is_some())
        });
        let primary = status.state.granted().map(|epoch| &epoch.holder);
        let writer = primary.or(status.state.standby_leader.as_ref());
        pace::validity(self.location(), writer == Some(&status.me), is_suspect)
    }

    /// A standby writes nothing for days, so only a probe shows that it could archive.
    async fn verify_writable(
        &self,
        written: &LastSuccess,
        validity: Option<Duration>,
    ) -> Result<(), Error> {
        self.verify(validity.unwrap_or(REMOTE_VALIDITY)).await?;
        if written.is_within(validity.unwrap_or(PROBE_INTERVAL)) {
            return Ok(());
        }
        let status = Arc::clone(&self.status.borrow());
        let writer = self.writer.repository().await.map_err(not_checked)?;
        let outcome = probe::require_write_access(&writer, status.state.system_identifier).await;
        written.record(outcome.is_ok());
        outcome
    }

    fn is_directory(&self) -> bool {
        self.location().starts_with('/')
    }

    /// Returns the identifier, or `None` if the credentials cannot read it. An earlier result for
    /// a remote repository is used until it is `max_age` old.
    async fn verify(&self, max_age: Duration) -> Result<Option<String>, Error> {
        let mut verified = self.verified.lock().await;
        // A new primary must record the owner before it archives.
        let epoch = self.status.borrow().state.epoch();
        if !self.is_directory()
            && let Some((at, checked_in, id)) = &*verified
            && *checked_in == epoch
            && at.elapsed() < max_age
        {
            return Ok(id.clone());
        }
        *verified = None;
        let id = match Box::pin(self.check(&self.writer)).await {
            // Put-only credentials cannot read the marker. Unusable read credentials must not stop archiving.
            Err(error) if error.is_denied() && !self.is_directory() => {
                match Box::pin(self.check(&self.reader)).await {
                    Ok(id) => Some(id),
                    Err(
                        error @ (Error::WrongRepository(_)
                        | Error::ForeignRepository(_)
                        | Error::EarlierGeneration),
                    ) => return Err(error),
                    Err(_) => {
                        let state = &self.status.borrow().state;
                        ownership::require_not_source(
                            state,
                            self.upstream.as_ref(),
                            self.location(),
                        )?;
                        None
                    }
                }
            }
            checked => Some(checked?),
        };
        *verified = Some((Instant::now(), epoch, id.clone()));
        Ok(id)
    }

    async fn check(&self, credentials: &LazyRepository) -> Result<String, Error> {
        let status = Arc::clone(&self.status.borrow());
        let reader = credentials.repository().await.map_err(not_checked)?;
        let stored = self.stored()?;
        let others = status
            .reports
            .iter()
            .filter(|(name, _)| **name != status.me);
        let reported =
            others.filter_map(|(_, seen)| seen.report.health.backups.repository.as_ref());
        let known: Vec<_> = stored.iter().chain(reported).collect();
        let location = self.location().trim_end_matches('/');
        let expected = known.iter().find(|known| known.location == location);
        let id = match expected {
            Some(expected) => expected.id.clone(),
            None => self.discover(&reader, &status, !known.is_empty()).await?,
        };
        // Release 0.1.0 stored no identity, but it did list its backups.
        let has_used = expected.is_some() || known.is_empty() && !status.state.catalogue.is_empty();
        let present = identity::require(&reader, &id).await;
        if present.is_ok() {
            Box::pin(self.require_ownership(&reader, &status, has_used)).await?;
        } else if expected.is_none() {
            return present.map(|()| id);
        }
        let current = RepositoryIdentity {
            location: location.to_owned(),
            id: id.clone(),
        };
        if stored.as_ref() != Some(&current) {
            self.postgres
                .state_dir()
                .store_repository_identity(&current)
                .map_err(state_file_error)?;
        }
        present.map(|()| id)
    }

    /// Only the primary records the owner, so that a member with an outdated state does not.
    async fn require_ownership(
        &self,
        reader: &Repository,
        status: &LocalStatus,
        has_used: bool,
    ) -> Result<(), Error> {
        let entitlement = if has_used {
            Entitlement::EarlierUse
        } else {
            Entitlement::None
        };
        let claim = owner::check(reader, &status.state, entitlement).await?;
        if status
            .state
            .granted()
            .is_none_or(|it| it.holder != status.me)
        {
            return Ok(());
        }
        let writer = self.writer.repository().await.map_err(not_checked)?;
        match claim.store(&writer).await {
            // A full or read-only repository must stay usable for restores and pruning.
            Err(_) if !claim.is_transfer => Ok(()),
            stored => stored,
        }
    }

    /// Adopts or creates the marker at a location that no member knows yet.
    async fn discover(
        &self,
        reader: &Repository,
        status: &LocalStatus,
        has_moved: bool,
    ) -> Result<String, Error> {
        let waiting = || Error::NotInitialized;
        let database = status.state.system_identifier.ok_or_else(waiting)?;
        if let Some(id) = identity::read(reader).await? {
            return Ok(id);
        }
        let has_content = match reader.stanza() {
            Some(_) => false,
            None => identity::databases(reader).await?.contains(&database),
        };
        // A cluster that took backups before it was upgraded must find them.
        if !has_content && !has_moved && !status.state.catalogue.is_empty() {
            return Err(identity::missing(reader, None));
        }
        let primary = status.state.granted().map(|epoch| &epoch.holder);
        let primary = primary.or(status.state.standby_leader.as_ref());
        if !has_content && primary != Some(&status.me) {
            return Err(waiting());
        }
        let writer = self.writer.repository().await.map_err(not_checked)?;
        match writer.stanza() {
            Some(stanza) => stanza
                .create(&self.postgres.options().data_dir)
                .await
                .map(|()| self.location().to_owned()),
            None => identity::create(&writer, None).await,
        }
    }

    fn stored(&self) -> Result<Option<RepositoryIdentity>, Error> {
        self.postgres
            .state_dir()
            .repository_identity()
            .map_err(state_file_error)
    }
}

fn remedy_for<'a>(error: &Error, access: &'a str) -> &'a str {
    if error.is_full() {
        "add space, or run `clusterctl backup prune`, with a shorter --keep-window if necessary"
    } else if matches!(error, Error::ForeignRepository(_)) {
        ownership::FOREIGN_REMEDY
    } else {
        access
    }
}

/// How to give a member, which runs as `user`, access to the repository at `location`.
pub(crate) fn access_remedy(location: &str, user: &str) -> String {
    let quoted = cluster_host::shell::quote(location);
    if location.starts_with('/') {
        format!(
            "mount the same dedicated directory on every database host, and let {user} write to it: \
             `mkdir -p {quoted} && chown -R {user}: {quoted}` (the systemd units cannot write below \
             /home, /root, /usr, /boot and /etc)"
        )
    } else if location.contains("://") {
        format!(
            "make the store reachable; to give every member valid credentials, run \
             `clusterctl backup enable {quoted} --credentials FILE`, or correct the file in \
             backup.credentials if that is set"
        )
    } else {
        "install pgBackRest on every database host, and configure the same repository".to_owned()
    }
}

/// An error that prevented the check, and says nothing about the repository's identity.
fn not_checked(error: BackupError) -> Error {
    Error::Refused(error_chain(&error))
}

fn state_file_error(error: cluster_postgres::Error) -> Error {
    Error::WrongRepository(error_chain(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_repository_is_remedied_by_pruning() {
        let full = Error::File {
            verb: "write",
            path: "/backups".into(),
            source: std::io::ErrorKind::StorageFull.into(),
        };
        assert!(remedy_for(&full, "mount").contains("backup prune"));
        assert_eq!(remedy_for(&Error::NotInitialized, "mount"), "mount");
    }
}
