//! Builds components and their options from the configuration.

use std::sync::Arc;

use anyhow::Context;
use cluster_postgres::{DataDirKind, Postgres};
use tokio::sync::watch;

use crate::config::{BackupConfig, Config, ReadRepository};
use crate::features::backups::cli;
use crate::features::notifications::callbacks::{self, Callbacks};
use crate::fencing::guard_client::Guard;
use crate::fencing::host_clock::now;
use crate::fencing::supervisor::GuardSupervisor;
use crate::raft::{self, DataDir, RaftOptions};
use crate::reconcile::durable::DurableRecord;
use crate::sys::limits;
use crate::sys::tls::Tls;

/// Starts the callback workers configured for this member.
pub(super) fn start_callbacks(
    config: &Config,
    shutdown: &watch::Receiver<bool>,
) -> anyhow::Result<Callbacks> {
    let context = callbacks::CallbackContext {
        cluster: config.cluster.clone(),
        me: config.name.clone(),
        clock: now,
    };
    Callbacks::start(&context, config.callbacks.clone(), shutdown)
}

pub(super) async fn open_postgres(
    config: Config,
) -> anyhow::Result<(Postgres, Arc<GuardSupervisor>, Guard)> {
    let options = config.postgres.context("a witness has no PostgreSQL")?;
    let guard = Guard::connect(config.guard.socket.clone(), limits::LOCAL);
    let supervisor = Arc::new(GuardSupervisor::new(guard.clone()));
    let facade = Postgres::open(options, Arc::clone(&supervisor) as Arc<_>).await?;
    Ok((facade, supervisor, guard))
}

pub(super) async fn classify_data_dir(
    postgres: Option<&Postgres>,
    durable: &DurableRecord,
) -> anyhow::Result<DataDir> {
    let Some(postgres) = postgres else {
        return Ok(DataDir::None);
    };
    let record = durable.get();
    if record.incarnation.is_some() || record.marker.is_some() {
        return Ok(DataDir::Ours);
    }
    Ok(match postgres.data_dir_kind().await? {
        DataDirKind::Empty => DataDir::Empty,
        DataDirKind::Adoptable {
            system_identifier, ..
        } => DataDir::Adoptable { system_identifier },
        DataDirKind::Unusable { why: reason, .. } => {
            tracing::error!(reason, "the data directory cannot be used");
            DataDir::Foreign
        }
    })
}

pub(super) fn raft_options(config: &Config, data_dir: DataDir, tls: &Tls) -> RaftOptions {
    RaftOptions {
        directory: config.state_dir.join("raft"),
        member: config.name.clone(),
        members: config.members.clone(),
        accept_no_failover: config.accept_no_failover,
        join_only: config.join_only,
        data_dir,
        tls: Some(tls.client()),
        times: config.settings.times(),
        raft_preset: config.raft_preset,
        on_failure: Arc::new(|reason| {
            // A failed store must not serve any more requests. The guard keeps enforcing its
            // deadline.
            eprintln!("clusterd: {reason}");
            std::process::exit(74);
        }),
        faults: None,
        snapshot_every: raft::start::SNAPSHOT_EVERY,
        keep_entries: raft::start::KEEP_ENTRIES,
    }
}

/// The default encryption recipients for a snapshot.
pub(super) fn backup_recipients(config: &Config) -> Vec<String> {
    let readers = config
        .backup
        .iter()
        .flat_map(|backup| &backup.options.recipients);
    readers.map(ToString::to_string).collect()
}

/// Options for reading this member's repository.
pub(super) fn read_options(backup: &BackupConfig) -> cluster_backup::Options {
    cluster_backup::Options {
        credentials: backup.read.credentials.clone(),
        identity: backup.read.identity.clone(),
        ..cluster_backup::Options::default()
    }
}

/// The `clusterd-backup` setup for verifying and pruning; `None` without a repository or on a
/// witness.
pub(super) fn backup_programs(config: &Config) -> Option<cli::BackupCli> {
    let backup = config.backup.as_ref()?;
    Some(cli::BackupCli {
        prune_credentials: backup.prune_credentials.clone(),
        ..reading_programs(config, &backup.read)?
    })
}

/// The `clusterd-backup` setup for restoring from the repository of the upstream cluster.
pub(super) fn followed_programs(config: &Config) -> Option<cli::BackupCli> {
    reading_programs(config, config.upstream_repository.as_ref()?)
}

fn reading_programs(config: &Config, from: &ReadRepository) -> Option<cli::BackupCli> {
    let postgres = config.postgres.as_ref()?;
    Some(cli::BackupCli {
        binary: config.backup_binary.clone(),
        repository: from.repository.clone(),
        read_credentials: from.credentials.clone(),
        prune_credentials: None,
        identity: from.identity.clone(),
        bin_dir: postgres.bin_dir.clone(),
        server: format!(
            "host='{}' port={} user='{}' dbname=postgres",
            postgres.socket_dir.display(),
            postgres.port,
            postgres.superuser
        ),
        limits: config.backup_sources.own.options.limit_arguments(),
        scratch: config.state_dir.join("postgres/verify"),
        data_dir: postgres.data_dir.clone(),
    })
}

/// Whether this member can read its repository, which needs an identity if it is encrypted.
pub(super) fn reads_repository(config: &Config) -> bool {
    let backup = config.backup.as_ref();
    backup.is_some_and(BackupConfig::is_readable)
}

/// Whether backups must run on the primary, as pgBackRest requires.
pub(super) fn backs_up_primary_only(config: &Config) -> bool {
    let backup = config.backup.as_ref();
    backup.is_some_and(|config| {
        cluster_backup::storage::pgbackrest::is_stanza_location(&config.repository)
    })
}
