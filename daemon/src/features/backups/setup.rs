//! One member's part of `clusterctl backup enable`: it tests and prepares a repository with the
//! daemon's own rights, and confirms that archiving works.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use cluster_backup::codec::keys;
use cluster_backup::storage::identity;
use cluster_backup::storage::owner::{self, Entitlement};
use cluster_backup::storage::probe::{self, SharedToken};
use cluster_backup::{Error, Options, Put, Repository};
use cluster_core::base::finding::Code;
use cluster_core::features::backups::state::archive_report::RepositoryIdentity;
use cluster_core::features::backups::state::repository::{BackupSetup, Destination};
use cluster_core::{Settings, SettingsChange};
use cluster_host::shared_secrets::IDENTITY_FILE;
use cluster_postgres::Postgres;
use cluster_proto::v1;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::identity::access_remedy;
use super::ownership::{FOREIGN_REMEDY, entitlement, require_not_source};
use crate::api::error::OpError;
use crate::config::BackupConfig;
use crate::config::inherited::{BackupSources, validate};
use crate::reconcile::local_status::LocalStatus;

const CHECKPOINT_LIMIT: Duration = Duration::from_secs(300);
const ARCHIVE_LIMIT: Duration = Duration::from_secs(30);

/// Sets up a repository on this member.
pub struct RepositorySetup {
    /// The inputs of the running configuration.
    pub sources: BackupSources,
    /// The local PostgreSQL.
    pub postgres: Postgres,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// The runtime for work that touches PostgreSQL.
    pub io_runtime: Handle,
}

impl RepositorySetup {
    pub(crate) async fn prepare(
        self: Arc<Self>,
        request: v1::PrepareRepositoryRequest,
    ) -> Result<v1::PrepareRepositoryReply, OpError> {
        // A stalled mount must block no thread that has other work.
        let work = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            runtime.block_on(self.prepare_here(&request))
        });
        work.await.map_err(refused)?.map_err(refused)
    }

    async fn prepare_here(
        &self,
        request: &v1::PrepareRepositoryRequest,
    ) -> Result<v1::PrepareRepositoryReply> {
        let setup = BackupSetup::from_rows(&request.settings)?;
        // Untested secrets must not replace those that work.
        let scratch = tempfile::tempdir_in(&self.sources.directory)?;
        let mut sources = self.sources.clone();
        sources.directory = scratch.path().to_owned();
        if !request.identity.is_empty() {
            let recipients = validate(&setup)?;
            ensure!(!recipients.is_empty(), "a private key needs a recipient");
            sources.add_identity(&request.identity)?;
            keys::require_match(Some(&scratch.path().join(IDENTITY_FILE)), &recipients).map_err(
                |_| anyhow!("--identity is not the private key of a recipient; see --recipient"),
            )?;
        }
        if request.dry_run {
            sources.add_identity(&self.sources.identity()?)?;
        } else {
            sources.directory.clone_from(&self.sources.directory);
            sources.add_identity(&request.identity)?;
        }
        let config = sources
            .resolve(&setup)?
            .context("no repository was given")?;
        let status = Arc::clone(&self.status.borrow());
        let mut secrets = self.sources.secrets()?;
        for given in &request.secrets {
            let location = given.location.trim_end_matches('/').to_owned();
            secrets.insert(location, given.options.clone().into_iter().collect());
        }
        sources.save_secrets(&secrets)?;
        sources.write_credentials(&setup, &secrets)?;

        let copies = config
            .copies
            .iter()
            .map(|copy| (&copy.repository, &copy.credentials));
        if request.cleans_up {
            for (location, credentials) in copies {
                // A copy need not allow deleting.
                let _ = remove_token(location, credentials, request.token).await;
            }
            remove_token(&config.repository, &config.prune_credentials, request.token).await?;
            return Ok(v1::PrepareRepositoryReply::default());
        }
        keys::require_match(config.read.identity.as_deref(), &config.options.recipients)?;
        let main = (
            &config.repository,
            &config.read.credentials,
            &config.options.credentials,
        );
        let mirrors = copies
            .clone()
            .map(|(location, file)| (location, file, file));
        let mut is_transfer = false;
        for store in std::iter::once(main).chain(mirrors) {
            is_transfer |= Box::pin(require_ownership(store, request, &status)).await?;
        }
        if request.dry_run {
            for (location, credentials) in
                std::iter::once((&config.repository, &config.options.credentials)).chain(copies)
            {
                let tested = Box::pin(test_access(location, credentials, request, &status)).await;
                let remedy = access_remedy(location, &self.postgres.options().os_user);
                tested.map_err(|error| anyhow!("cannot use {location}: {error:#}; {remedy}"))?;
            }
        }
        let reply = Box::pin(self.initialize(&config, request, &status)).await?;
        Ok(v1::PrepareRepositoryReply {
            is_transfer,
            accepts_identity: true,
            ..reply
        })
    }

    /// Inspects the repository and, except in a dry run, gives a new one its marker.
    async fn initialize(
        &self,
        config: &BackupConfig,
        request: &v1::PrepareRepositoryRequest,
        status: &LocalStatus,
    ) -> Result<v1::PrepareRepositoryReply> {
        let reader = open(&config.repository, &config.read.credentials)?;
        let marker = match identity::read(&reader).await {
            Err(error) if error.is_denied() => return Ok(v1::PrepareRepositoryReply::default()),
            read => read?,
        };
        let location = config.repository.trim_end_matches('/').to_owned();
        let current = status.own.health.backups.repository.as_ref();
        if let Some(current) = current.filter(|current| current.location == location) {
            // An unmounted repository must not be started anew.
            identity::require(&reader, &current.id).await?;
        }
        let databases = match (reader.stanza(), &marker) {
            (Some(_), None) => Vec::new(),
            _ => identity::databases(&reader).await?,
        };
        if !request.dry_run {
            if marker.is_none() && request.is_first {
                let writer = open(&config.repository, &config.options.credentials)?;
                let created = match writer.stanza() {
                    Some(stanza) => stanza.create(&self.postgres.options().data_dir).await,
                    None => identity::create(&writer, None).await.map(drop),
                };
                // Put-only credentials cannot read the marker back.
                created.or_else(|error| {
                    if error.is_denied() {
                        Ok(())
                    } else {
                        Err(error)
                    }
                })?;
            }
            let id = identity::read(&reader)
                .await?
                .context("this host does not see the new repository")?;
            if self.sources.running().store().is_none() {
                // The location may have held another repository before backups were disabled.
                self.postgres
                    .state_dir()
                    .store_repository_identity(&RepositoryIdentity { location, id })?;
            }
        }
        Ok(v1::PrepareRepositoryReply {
            is_transfer: false,
            accepts_identity: true,
            can_read: config.is_readable(),
            has_content: status
                .state
                .system_identifier
                .is_some_and(|own| databases.contains(&own)),
        })
    }

    pub(crate) async fn confirm(
        self: Arc<Self>,
        request: v1::ConfirmArchivingRequest,
    ) -> Result<v1::ConfirmArchivingReply, OpError> {
        let work = self.io_runtime.clone().spawn(async move {
            let outcome = self.confirm_here(&request).await;
            v1::ConfirmArchivingReply {
                settings: self.sources.running().rows().into_iter().collect(),
                obstacle: outcome.as_ref().err().map(|error| format!("{error:#}")),
                segment: outcome.ok().flatten(),
            }
        });
        work.await.map_err(refused)
    }

    pub(crate) async fn switch_wal(self: Arc<Self>) -> Result<(), OpError> {
        let state = Arc::clone(&self.status.borrow().state);
        if state.is_draining() {
            return Err(OpError::Refused("the primary is changing".to_owned()));
        }
        let runtime = self.io_runtime.clone();
        let work = runtime.spawn(async move { self.postgres.sessions().switch_wal().await });
        work.await.map_err(refused)?.map(drop).map_err(refused)
    }

    async fn confirm_here(&self, request: &v1::ConfirmArchivingRequest) -> Result<Option<String>> {
        let (status, running) = (Arc::clone(&self.status.borrow()), self.sources.running());
        let checks = &status.own.health.status.checks;
        for name in [Code::BackupConfiguration.name(), Code::Repository.name()] {
            if let Some(problem) = checks.get(name).and_then(|result| result.problem()) {
                anyhow::bail!("{}; {}", problem.message, problem.remedy);
            }
        }
        let settings = status.state.settings.recovery.backup_setup();
        ensure!(
            status.state.settings_revision() >= request.revision
                && settings.or(&running) == running
                && !self.sources.has_unused_identity(),
            "it has not applied the settings yet"
        );
        ensure!(
            running.store().is_none()
                || checks.contains_key(Code::Repository.name())
                    && !status
                        .own
                        .health
                        .status
                        .unknown_checks
                        .contains(Code::Rechecks.name()),
            "it has not checked the repository yet"
        );
        if request.dry_run {
            return Ok(None);
        }
        ensure!(
            self.postgres.config().is_current().await,
            "PostgreSQL has not reloaded its configuration yet"
        );
        let segment = self
            .postgres
            .sessions()
            .complete_segment(CHECKPOINT_LIMIT)
            .await?;
        let mut statuses = self.status.clone();
        let archived = statuses.wait_for(|status| {
            let archive = status.own.health.backups.archive.as_ref();
            archive.is_some_and(|archive| archive.newest.is_some() && archive.newest >= segment)
        });
        if let Ok(Ok(status)) = tokio::time::timeout(ARCHIVE_LIMIT, archived).await {
            // A daemon that has just reloaded cannot date this segment, but it can date the next.
            let archive = status.own.health.backups.archive.as_ref();
            ensure!(
                archive.is_some_and(|archive| archive.recoverable_unix_ms.is_some()),
                "it does not know yet which commits are archived"
            );
            return Ok(segment);
        }
        let failure = self
            .status
            .borrow()
            .own
            .health
            .backups
            .archive
            .clone()
            .and_then(|archive| archive.failure);
        let cause = failure.map_or("see PostgreSQL's log".to_owned(), |failure| failure.why);
        Err(anyhow!("WAL is not archived: {cause}"))
    }
}

/// Returns whether the repository is taken from another cluster, and records that except in a dry run.
async fn require_ownership(
    (location, read, write): (&String, &Option<PathBuf>, &Option<PathBuf>),
    request: &v1::PrepareRepositoryRequest,
    status: &LocalStatus,
) -> Result<bool> {
    let entitlement = if request.takes_over {
        Entitlement::TakeOver
    } else {
        entitlement(status, location)
    };
    let checked = async {
        let reader = open(location, read)?;
        if reader.stanza().is_some() && identity::read(&reader).await?.is_none() {
            return Ok(owner::Claim::default());
        }
        match owner::check(&reader, &status.state, entitlement).await {
            Err(Error::NotInitialized) => Ok(owner::Claim::default()),
            Err(error) if error.is_denied() && !request.takes_over => {
                require_not_source(&status.state, None, location)?;
                Ok(owner::Claim::default())
            }
            checked => anyhow::Ok(checked?),
        }
    };
    let claim = match checked.await {
        Ok(claim) => claim,
        Err(error) if matches!(error.downcast_ref(), Some(Error::ForeignRepository(_))) => {
            anyhow::bail!("{error}; {FOREIGN_REMEDY}")
        }
        // The test of the access follows, and has a remedy for it.
        Err(_) if request.dry_run && !request.takes_over => return Ok(false),
        Err(error) => return Err(error),
    };
    if claim.is_transfer && !request.dry_run {
        claim.store(&open(location, write)?).await?;
    }
    Ok(claim.is_transfer)
}

async fn test_access(
    location: &str,
    credentials: &Option<PathBuf>,
    request: &v1::PrepareRepositoryRequest,
    status: &LocalStatus,
) -> Result<()> {
    let repository = open(location, credentials)?;
    if repository.stanza().is_some() {
        return Ok(identity::read(&repository).await.map(drop)?);
    }
    let token = SharedToken::new(&repository, request.token)?;
    let is_new = token.put(status.me.as_str()).await? == Put::Stored;
    ensure!(
        request.is_first || !is_new,
        "it is not shared with the other members"
    );
    ensure!(
        token.put("again").await? == Put::AlreadyExists,
        "the store does not support conditional writes"
    );
    if location.starts_with('/') {
        probe::require_write_access(&repository, status.state.system_identifier).await?;
    }
    Ok(())
}

async fn remove_token(location: &str, credentials: &Option<PathBuf>, token: u64) -> Result<()> {
    let repository = open(location, credentials)?;
    if repository.stanza().is_none() {
        SharedToken::new(&repository, token)?.remove().await?;
    }
    Ok(())
}

fn open(location: &str, credentials: &Option<PathBuf>) -> Result<Repository> {
    ensure!(
        credentials.as_ref().is_none_or(|file| file.exists()),
        "this member has no credentials for it, and --host-role was not given"
    );
    let options = Options {
        credentials: credentials.clone(),
        ..Options::default()
    };
    Ok(Repository::open_with(location, options)?)
}

/// Keeps a full replacement of the settings, such as an older file or revision, from ending WAL
/// archiving by omission. Returns a note if it would have.
pub(crate) fn keep_repository(before: &Settings, change: &mut SettingsChange) -> Option<String> {
    let (before, next) = (&before.recovery, &mut change.whole.as_mut()?.recovery);
    if next.backup_repository != Destination::Unset
        || before.backup_repository == Destination::Unset
    {
        return None;
    }
    next.set_backup_setup(next.backup_setup().or(&before.backup_setup()));
    Some("backup_repository is kept; `clusterctl backup enable` and `disable` change it".to_owned())
}

fn refused(error: impl std::fmt::Display) -> OpError {
    OpError::Refused(format!("{error:#}"))
}
