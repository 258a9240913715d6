//! Builds components and their options from the configuration.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use cluster_host::shell;
use tokio::sync::watch;

use crate::backup;
use crate::config::{BackupConfig, Config, MirrorConfig, ReadRepository};
use crate::fencing::guard_client::Guard;
use crate::fencing::lease::now;
use crate::notify::callbacks;
use crate::notify::callbacks::Callbacks;
use crate::postgres::{
    AppDatabase, BootstrapOptions, DataDirKind, GuardSupervisor, Postgres, PostgresOptions,
    ReplicationTls, Role,
};
use crate::raft::{self, DataDir, ListedMember, RaftOptions};
use crate::reconcile::durable::DurableRecord;
use crate::sys::tls::Tls;

/// Timeout for requests from the runtime to the guard.
const GUARD_TIMEOUT: Duration = Duration::from_secs(5);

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
    let programs = callbacks::Kind::ALL.into_iter().filter_map(|kind| {
        let callback = config.callbacks.get(kind.as_str())?;
        let program = callbacks::CallbackCommand {
            command: callback.command.clone(),
            time_limit: callback.time_limit,
        };
        Some((kind, program))
    });
    Callbacks::start(&context, programs.collect(), shutdown)
}

pub(super) async fn open_postgres(
    config: Config,
) -> anyhow::Result<(Postgres, Arc<GuardSupervisor>, Guard)> {
    let postgres = config
        .postgres
        .as_ref()
        .context("a witness has no PostgreSQL")?;
    let role = |role: &crate::config::RoleConfig| Role {
        name: role.name.clone(),
        password: role.password.clone(),
    };
    let options = PostgresOptions {
        wal_dir: postgres.wal_dir.clone(),
        socket_dir: postgres.socket_dir.clone(),
        listen_addresses: postgres.listen.clone(),
        port: postgres.port,
        os_user: postgres.os_user.clone(),
        superuser: postgres.superuser.clone(),
        superuser_password: postgres.superuser_password.clone(),
        app: postgres.app.as_ref().map(|app| AppDatabase {
            database: app.database.clone(),
            owner: role(&app.owner),
        }),
        replication_tls: ReplicationTls {
            sslmode: postgres.replication_tls.sslmode.clone(),
            root_certificate: postgres.replication_tls.authority.clone(),
            certificate: postgres.replication_tls.certificate.clone(),
            key: postgres.replication_tls.key.clone(),
            extra: postgres.replication_tls.extra_conninfo.clone(),
            builtin: std::sync::Arc::default(),
        },
        archive_command: archive_command(&config),
        // Without a way to compare, an archiver that refuses existing files would fail indefinitely.
        resubmits_wal: config.backup.is_some() || postgres.archiver.restore_command.is_some(),
        external_restore_command: backup::archiving::external::restore_command(&postgres.archiver),
        fetch_command: fetch_command(&config),
        upstream_fetch_command: config.upstream_repository.as_ref().map(fetch_command_for),
        parameters: postgres.parameters.clone(),
        wal_segment_mb: postgres.wal_segment_mb,
        locale: postgres.locale.clone(),
        encoding: postgres.encoding.clone(),
        bootstrap: BootstrapOptions {
            initdb_options: config.bootstrap.initdb_options.clone(),
            command: config.bootstrap.command.clone(),
            restore: config.bootstrap.restore.clone(),
            post_sql: config.bootstrap.post_sql.clone(),
            post_command: config.bootstrap.post_command.clone(),
            time_limit: config.bootstrap.time_limit,
            cluster: config.cluster.to_string(),
        },
        hba_lines: postgres.hba.clone(),
        divergent_wal_cap_bytes: postgres.divergent_wal_cap_bytes,
        clone_rate_kb: postgres.clone_rate_kb,
        clone_compression: postgres.clone_compression.clone(),
        clone_command: postgres.clone_command.clone(),
        clone_options: postgres.clone_options.clone(),
        tablespace_map: postgres.tablespace_map.clone().into_iter().collect(),
        ..PostgresOptions::new(
            config.name.clone(),
            postgres.bin_dir.clone(),
            postgres.data_dir.clone(),
            config.state_dir.join("postgres"),
            role(&postgres.replication),
            role(&postgres.rewind),
        )
    };
    let guard = Guard::connect(config.guard.socket.clone(), GUARD_TIMEOUT);
    let supervisor = Arc::new(GuardSupervisor::with_guard(guard.clone()));
    let facade = Postgres::open(options, Arc::clone(&supervisor) as Arc<_>).await?;
    Ok((facade, supervisor, guard))
}

/// A WAL file counts as archived once both the repository and the external archiver have it.
fn archive_command(config: &Config) -> Option<String> {
    let socket = backup::socket(&config.state_dir);
    let own = config
        .backup
        .as_ref()
        .map(|backup| backup::command(&backup.binary, &socket, &backup.repository));
    let external = backup::archiving::external::archive_command(
        &config.postgres.as_ref()?.archiver,
        &config.state_dir,
    );
    own.into_iter()
        .chain(external)
        .reduce(|first, second| format!("{first} && {second}"))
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
        members: config
            .members
            .iter()
            .map(|member| ListedMember {
                name: member.name.clone(),
                address: member.peer.clone(),
                kind: member.kind,
            })
            .collect(),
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
    let own = &backup.options.credentials;
    cluster_backup::Options {
        credentials: backup.read_credentials.clone().or_else(|| own.clone()),
        identity: backup.identity.clone(),
        ..cluster_backup::Options::default()
    }
}

/// The `clusterd-backup` setup for verifying and pruning; `None` without a repository or on a
/// witness.
pub(super) fn backup_programs(config: &Config) -> Option<backup::BackupCli> {
    let backup = config.backup.as_ref()?;
    let own = &backup.options.credentials;
    Some(backup::BackupCli {
        prune_credentials: backup.prune_credentials.clone().or_else(|| own.clone()),
        ..reading_programs(config, &read_from(backup))?
    })
}

/// The path of `clusterd-backup`; `None` on a witness.
pub(super) fn backup_binary(config: &Config) -> Option<std::path::PathBuf> {
    let default = &config.postgres.as_ref()?.archiver.binary;
    Some(backup_programs(config).map_or_else(|| default.clone(), |programs| programs.binary))
}

/// The `clusterd-backup` setup for restoring from the repository of the upstream cluster.
pub(super) fn followed_programs(config: &Config) -> Option<backup::BackupCli> {
    reading_programs(config, config.upstream_repository.as_ref()?)
}

fn reading_programs(config: &Config, from: &ReadRepository) -> Option<backup::BackupCli> {
    let postgres = config.postgres.as_ref()?;
    Some(backup::BackupCli {
        binary: from.binary.clone(),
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
        scratch: config.state_dir.join("postgres/verify"),
    })
}

/// The configured repository mirrors; `None` if there are none.
pub(super) fn copies_of(config: &Config) -> Option<Vec<backup::MirrorTarget>> {
    let copies = &config.backup.as_ref()?.copies;
    (!copies.is_empty()).then(|| copies.clone().into_iter().map(copy_to).collect())
}

fn copy_to(copy: MirrorConfig) -> backup::MirrorTarget {
    backup::MirrorTarget {
        repository: copy.repository,
        credentials: copy.credentials,
        interval: copy.interval,
    }
}

/// The command that a standby uses to fetch WAL that the primary no longer has; see
/// `restore_command`.
fn fetch_command(config: &Config) -> Option<String> {
    let backup = config
        .backup
        .as_ref()
        .filter(|_| reads_repository(config))?;
    Some(fetch_command_for(&read_from(backup)))
}

fn read_from(backup: &BackupConfig) -> ReadRepository {
    let own = backup.options.credentials.as_ref();
    ReadRepository {
        repository: backup.repository.clone(),
        credentials: backup.read_credentials.as_ref().or(own).cloned(),
        identity: backup.identity.clone(),
        binary: backup.binary.clone(),
    }
}

fn fetch_command_for(from: &ReadRepository) -> String {
    let quoted = |path: &PathBuf| shell::quote_for_postgres(&path.display().to_string());
    let mut args = vec![quoted(&from.binary), "fetch --repository".to_owned()];
    args.push(shell::quote_for_postgres(&from.repository));
    for (flag, file) in [
        ("--credentials", &from.credentials),
        ("--identity", &from.identity),
    ] {
        args.extend(file.as_ref().map(|file| format!("{flag} {}", quoted(file))));
    }
    args.join(" ")
}

/// Whether this member can read its repository, which needs an identity if it is encrypted.
pub(super) fn reads_repository(config: &Config) -> bool {
    let backup = config.backup.as_ref();
    backup.is_some_and(|config| config.options.recipients.is_empty() || config.identity.is_some())
}

/// Whether backups must run on the primary, as pgBackRest requires.
pub(super) fn backs_up_primary_only(config: &Config) -> bool {
    let backup = config.backup.as_ref();
    backup.is_some_and(|config| {
        cluster_backup::storage::pgbackrest::is_stanza_location(&config.repository)
    })
}
