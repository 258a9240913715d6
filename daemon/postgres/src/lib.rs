//! [`Postgres`]: all operations on this member's server. Nothing else in the daemon runs PostgreSQL's
//! binaries, opens PGDATA or issues SQL.
//!
//! This crate makes no cluster decisions, such as whether to promote, follow or rewind. It does
//! enforce how a server starts (`docs/internals/design.md`, section 5): always with
//! `standby.signal`, never with the marker of an interrupted operation, and it leaves recovery only
//! through [`Postgres::promote`].

mod analyze;
mod backup;
mod binaries;
mod conf;
mod databases;
pub mod datadir;
mod dependencies;
mod durable_file;
mod error;
mod legacy;
mod limits;
pub mod logging;
mod marker;
mod options;
pub mod parameters;
mod poolers;
mod postmaster;
mod prewarm;
mod provision;
mod remote;
mod replication;
mod scrub;
mod server;
mod session;
mod slots;
mod sql;
mod sql_error;
mod sql_refusal;
mod state_dir;
mod status;
mod supervisor;
mod tool;
mod unlogged;
mod unmanaged;
mod upgrade;
mod version;
mod wal;
mod yielding;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use cluster_host::user::Owner;
use parking_lot::Mutex;

pub use analyze::{AnalyzePass, InheritedCounts, analyze_tables, stop_analyze};
pub use backup::{BaseBackup, mode::BackupMode};
use binaries::{Binaries, Installations};
pub use cluster_host::Secret;
pub use conf::ConfigFiles;
pub use conf::builtin_tls::BuiltInCertificates;
pub use conf::conf_file::parse as parse_conf_file;
pub use conf::hba_order::ShadowedLine;
pub use conf::import::Imported;
use databases::Databases;
pub use datadir::DataDir;
pub use datadir::control_data::ControlData;
pub use datadir::control_file::ControlFile;
pub use datadir::state::DataDirKind;
pub use datadir::volumes::Volumes;
pub use dependencies::Dependencies;
pub use error::Error;
pub use logging::{LogTail, ServerLog};
pub use marker::Marker;
pub use options::{
    AccessLines, AppDatabase, BootstrapOptions, BuiltInUse, ConfigInputs, FENCE, Gate,
    MemberAddress, PostgresOptions, Progress, ReplicationTls, Role, RotatedPasswords,
    SourceAuthority, StopMode, Upstream,
};
pub use poolers::{ENDPOINT_GROUP, OpenTransaction};
pub use postmaster::Postmaster;
pub use prewarm::{PrewarmError, PrewarmOutcome, Prewarmer};
pub use provision::basebackup::ExpectedSource;
pub use provision::rebuild::RebuildTarget;
pub use provision::rewind::RewindOutcome;
pub use remote::Remote;
pub use replication::drill::{CommitProbe, ProbeCommit};
pub use replication::links::{Reconnections, intact_links};
pub use replication::roles::Roles;
pub use replication::sync_quorum::{CommitOverrides, LoadedSyncQuorum};
pub use scrub::{OtherMembers, ScrubControl, ScrubError, Scrubber};
pub use server::activity::Activity;
pub use server::busy_sessions::{BusySession, BusySessions};
pub use server::checkpoints::LatestCheckpoint;
pub use server::database_probe::DatabaseProbe;
pub use server::login_probe::Login;
pub use server::priority::Examined;
pub use server::probe::Probed;
pub use server::promote::Promotion;
pub use server::reachability::Reachability;
pub use session::Sessions;
pub use slots::{Slots, Staging, StagingInputs, WantedSlot};
pub use state_dir::StateDir;
pub use supervisor::{Program, ServerProcess, Supervisor, SupervisorError, ToolExit};
pub use tool::Tools;
pub use unmanaged::activity::ServerActivity;
pub use unmanaged::facts::{ExistingParameter, ExistingRole, ExistingSlot, ServerFacts};
pub use unmanaged::server::UnmanagedServer;
pub use unmanaged::standby::UnmanagedStandby;
pub use upgrade::check::listing;
pub use version::Major;
pub use wal::WalDir;
pub use wal::archiver::ArchiverStatus;
pub use wal::flush_position::{FlushPosition, FlushWatch};
pub use wal::lineage::{Lineage, LineageRelation};
pub use wal::remote::{RemoteSession, RemoteStatus};
pub use wal::stranded::StrandedSegment;

use status::Observer;

/// This member's PostgreSQL server: its parts, and the operations that coordinate several of them.
/// Clones of it and of its parts are cheap and share their state.
#[derive(Clone)]
pub struct Postgres {
    inner: Arc<Inner>,
}

struct Inner {
    options: Arc<PostgresOptions>,
    owner: Owner,
    supervisor: Arc<dyn Supervisor>,
    state_dir: StateDir,
    wal: WalDir,
    postmaster: Postmaster,
    databases: Databases,
    tools: Tools,
    data: DataDir,
    control: ControlFile,
    volumes: Volumes,
    log: ServerLog,
    sessions: Sessions,
    remote: Remote,
    config: ConfigFiles,
    roles: Roles,
    slots: Slots,
    prewarmer: Prewarmer,
    scrubber: Scrubber,
    observer: tokio::sync::Mutex<Observer>,
    /// Whether the stopped primary with this system identifier and checkpoint has unlogged relations.
    unlogged: Mutex<Option<((u64, cluster_core::Lsn), bool)>>,
    /// Why the latest observation was made without SQL.
    sql_refusal: Mutex<Option<String>>,
    /// See [`Postgres::is_advancing`].
    advancing_until: Mutex<Option<tokio::time::Instant>>,
    /// The postmaster that is known to use the configured upstream, and since when.
    upstream_loaded: Mutex<Option<(i32, tokio::time::Instant)>>,
    /// The latest reload was done without SQL, so its hba lines were not validated.
    is_reload_unverified: AtomicBool,
    /// Serializes changes, so that, for example, a start cannot overlap a rewind.
    change_lock: tokio::sync::Mutex<()>,
    /// Held while the directory of stranded WAL changes.
    stranded_lock: Mutex<()>,
    swaps: AtomicU64,
    /// Whether the server must stay stopped. Held while the postmaster is spawned.
    stays_stopped: tokio::sync::Mutex<bool>,
    /// The postmaster that was asked to stop.
    stopping: Mutex<Option<i32>>,
    /// `pg_hba.conf` admits clients, but the server may not have reloaded it yet.
    is_opening: AtomicBool,
    /// The directory was rewound, and the server has not accepted a session since.
    is_rewound: AtomicBool,
    /// Whether a file access by `observe` has not returned yet.
    is_reading_files: Arc<AtomicBool>,
    installations: Installations,
    /// Serializes parameter validation, which writes a file.
    validating: tokio::sync::Mutex<()>,
}

impl Postgres {
    /// Checks the user and the binaries, and loads the configuration inputs saved by an earlier
    /// daemon process. Touches neither the data directory nor a running server.
    pub async fn open(
        options: PostgresOptions,
        supervisor: Arc<dyn Supervisor>,
    ) -> Result<Postgres, Error> {
        let owner = Owner::look_up(&options.os_user)?;
        durable_file::make_directory(&options.state_dir, owner)?;
        let binaries = &Binaries::open(&options.bin_dir, owner).await?;
        let installations = Installations::new(&options.configured_bin_dir, binaries, owner).await;
        let options = Arc::new(options);
        let state_dir = StateDir::new(&options.state_dir, owner);
        let wal = WalDir::new(&options.data_dir.join("pg_wal"), owner);
        let postmaster = Postmaster::new(&supervisor);
        let databases = Databases::new(&state_dir);
        let tools = Tools::new(&options, binaries, owner, &supervisor, &state_dir);
        let data = DataDir::new(&options, binaries, owner, &state_dir, &wal);
        let control = ControlFile::new(&options, &tools, &data);
        let volumes = Volumes::new(&options, owner, &state_dir, &wal, &postmaster, &data);
        let log = ServerLog::new(&options, owner, &state_dir, &data);
        let sessions = Sessions::new(&options, binaries, &supervisor, &databases);
        let remote = Remote::new(&options, binaries, owner, &databases, &tools);
        let config = ConfigFiles::new(
            &options, binaries, owner, &state_dir, &databases, &data, &log,
        );
        let roles = Roles::new(&options, binaries, &state_dir, &sessions);
        let slots = Slots::new(binaries, owner, &state_dir, &data, &sessions);
        let prewarmer = Prewarmer::new(&options, &databases, &sessions, &remote);
        let scrubber = Scrubber::new(&options, binaries, &sessions);
        config.load_builtin_tls();
        let is_rewound = state_dir.may_have(provision::rewind_state::FLAG_FILE);
        let inner = Arc::new(Inner {
            options,
            owner,
            supervisor,
            state_dir,
            wal,
            postmaster,
            databases,
            tools,
            data,
            control,
            volumes,
            log,
            sessions,
            remote,
            config,
            roles,
            slots,
            prewarmer,
            scrubber,
            observer: tokio::sync::Mutex::default(),
            sql_refusal: Mutex::default(),
            advancing_until: Mutex::default(),
            upstream_loaded: Mutex::default(),
            is_reload_unverified: AtomicBool::default(),
            change_lock: tokio::sync::Mutex::default(),
            stranded_lock: Mutex::default(),
            swaps: AtomicU64::default(),
            stays_stopped: tokio::sync::Mutex::default(),
            stopping: Mutex::default(),
            unlogged: Mutex::default(),
            is_opening: AtomicBool::default(),
            is_rewound: AtomicBool::new(is_rewound),
            is_reading_files: Arc::default(),
            installations,
            validating: tokio::sync::Mutex::default(),
        });
        Ok(Postgres { inner })
    }

    /// The options passed to [`Postgres::open`].
    pub fn options(&self) -> &PostgresOptions {
        &self.inner.options
    }

    /// The major version of the binaries.
    pub fn major(&self) -> Major {
        self.tools().binaries.major()
    }

    /// Their directory.
    pub fn bin_dir(&self) -> std::path::PathBuf {
        self.tools().binaries.dir()
    }

    fn owner(&self) -> Owner {
        self.inner.owner
    }

    fn supervisor(&self) -> &dyn Supervisor {
        self.inner.supervisor.as_ref()
    }

    /// The state directory.
    pub fn state_dir(&self) -> &StateDir {
        &self.inner.state_dir
    }

    /// The WAL directory.
    pub fn wal(&self) -> &WalDir {
        &self.inner.wal
    }

    /// The server's processes.
    pub fn postmaster(&self) -> &Postmaster {
        &self.inner.postmaster
    }

    /// The databases that accept sessions.
    fn databases(&self) -> &Databases {
        &self.inner.databases
    }

    /// PostgreSQL's programs.
    pub fn tools(&self) -> &Tools {
        &self.inner.tools
    }

    /// The data directory.
    pub fn data(&self) -> &DataDir {
        &self.inner.data
    }

    /// The control file.
    pub fn control(&self) -> &ControlFile {
        &self.inner.control
    }

    /// The volumes that hold the data.
    pub fn volumes(&self) -> &Volumes {
        &self.inner.volumes
    }

    /// The server log.
    pub fn log(&self) -> &ServerLog {
        &self.inner.log
    }

    /// SQL on this server.
    pub fn sessions(&self) -> &Sessions {
        &self.inner.sessions
    }

    /// Queries to other servers.
    pub fn remote(&self) -> &Remote {
        &self.inner.remote
    }

    /// The configuration files.
    pub fn config(&self) -> &ConfigFiles {
        &self.inner.config
    }

    /// The managed roles.
    pub fn roles(&self) -> &Roles {
        &self.inner.roles
    }

    /// The replication slots.
    pub fn slots(&self) -> &Slots {
        &self.inner.slots
    }

    /// Prewarming of shared buffers.
    pub fn prewarmer(&self) -> &Prewarmer {
        &self.inner.prewarmer
    }

    /// Corruption checks.
    pub fn scrubber(&self) -> &Scrubber {
        &self.inner.scrubber
    }
}

/// The major version of the binaries in `bin_dir`, found by running them as `os_user`.
///
/// # Errors
/// They cannot be run, or are too old.
pub async fn binaries_major(bin_dir: &Path, os_user: &str) -> Result<Major, Error> {
    Ok(Binaries::open(bin_dir, Owner::look_up(os_user)?)
        .await?
        .major())
}

#[cfg(test)]
#[path = "../../../tests/fuzz/mutation.rs"]
mod mutation;
