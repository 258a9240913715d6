//! [`Postgres`]: all operations on this member's server. Nothing else in the daemon runs PostgreSQL's
//! binaries, opens PGDATA or issues SQL.
//!
//! This crate makes no cluster decisions, such as whether to promote, follow or rewind. It does
//! enforce how a server starts (`docs/internals/design.md`, section 5): always with
//! `standby.signal`, never with the marker of an interrupted operation, and it leaves recovery only
//! through [`Postgres::promote`].

mod analyze;
mod backup;
mod conf;
mod databases;
pub mod datadir;
mod durable_file;
mod error;
pub mod logging;
mod marker;
mod options;
pub mod parameters;
mod prewarm;
mod provision;
mod replication;
mod scrub;
mod server;
mod session;
mod slots;
mod sql;
mod sql_refusal;
mod status;
mod supervisor;
mod tool;
mod unmanaged;
mod version;
mod wal;
mod yielding;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use cluster_core::model::cluster::view::ConfiguredUpstream;
use cluster_host::user::Owner;

pub use analyze::{AnalyzePass, InheritedCounts};
pub use backup::BaseBackup;
pub use cluster_host::Secret;
pub use conf::builtin_tls::BuiltInCertificates;
pub use conf::hba_order::ShadowedLine;
pub use conf::import::Imported;
pub use datadir::control_data::ControlData;
pub use datadir::state::DataDirKind;
pub use error::Error;
pub use marker::Marker;
pub use options::{
    AccessLines, AppDatabase, BootstrapOptions, BuiltInUse, ConfigInputs, FENCE, Gate, Limits,
    MemberAddress, PostgresOptions, Progress, ReplicationTls, Role, StopMode, Upstream,
};
pub use prewarm::{PrewarmError, PrewarmOutcome};
pub use provision::basebackup::ExpectedSource;
pub use provision::rebuild::RebuildTarget;
pub use provision::rewind::RewindOutcome;
pub use replication::drill::{CommitProbe, ProbeCommit};
pub use replication::links::intact_links;
pub use replication::sync_quorum::{CommitOverrides, LoadedSyncQuorum};
pub use scrub::{ScrubControl, ScrubError};
pub use server::priority::Examined;
pub use server::probe::Probed;
pub use server::promote::Promotion;
pub use slots::WantedSlot;
pub use supervisor::{Program, ServerProcess, Supervisor, SupervisorError, ToolExit};
pub use unmanaged::activity::ServerActivity;
pub use unmanaged::facts::{ExistingParameter, ExistingRole, ExistingSlot, ServerFacts};
pub use unmanaged::server::UnmanagedServer;
pub use unmanaged::standby::UnmanagedStandby;
pub use version::Major;
pub use wal::flush_position::{FlushPosition, FlushWatch};
pub use wal::lineage::{Lineage, LineageRelation};
pub use wal::remote::{RemoteSession, RemoteStatus};

use session::Session;
use status::Observer;

/// This member's PostgreSQL server. Clones are cheap and share their state.
#[derive(Clone)]
pub struct Postgres {
    inner: Arc<Inner>,
}

struct Inner {
    options: PostgresOptions,
    limits: Limits,
    owner: Owner,
    major: Major,
    supervisor: Arc<dyn Supervisor>,
    inputs: Mutex<ConfigInputs>,
    session: tokio::sync::Mutex<Option<Arc<Session>>>,
    databases: Mutex<databases::Databases>,
    observer: tokio::sync::Mutex<Observer>,
    /// Why the latest observation was made without SQL.
    sql_refusal: Mutex<Option<String>>,
    /// The postmaster that is known to use the configured upstream, and since when.
    upstream_loaded: Mutex<Option<(i32, tokio::time::Instant)>>,
    /// The latest reload was done without SQL, so its hba lines were not validated.
    is_reload_unverified: std::sync::atomic::AtomicBool,
    /// The cached control data, and the version of the file that it was read from.
    control: Mutex<Option<(datadir::state::FileVersion, ControlData)>>,
    /// Serializes changes, so that, for example, a start cannot overlap a rewind.
    change_lock: tokio::sync::Mutex<()>,
    swaps: std::sync::atomic::AtomicU64,
    volumes: datadir::volumes::VolumeWatch,
    /// Serializes role changes: PostgreSQL rejects concurrent updates of a catalog row.
    roles: tokio::sync::Mutex<()>,
    /// Serializes the reconciliation of slots.
    slots: tokio::sync::Mutex<()>,
    /// Whether the server must stay stopped. Held while the postmaster is spawned.
    stays_stopped: tokio::sync::Mutex<bool>,
    /// The postmaster that was asked to stop.
    stopping: Mutex<Option<i32>>,
    /// `pg_hba.conf` admits clients, but the server may not have reloaded it yet.
    is_opening: std::sync::atomic::AtomicBool,
    /// The directory was rewound, and the server has not accepted a session since.
    is_rewound: std::sync::atomic::AtomicBool,
    probes: server::probe::Workers,
    /// Which parameters the server did and did not start with.
    trials: Mutex<conf::start_trials::StartTrials>,
    /// Which access rules the server accepted and rejected.
    access: Mutex<conf::access_rules::AccessValidation>,
    /// The modification time and version of the installed `postgres` binary.
    installed: Mutex<Option<(std::time::SystemTime, String)>>,
    /// The version of the server that last accepted a session.
    server_version: Mutex<Option<u32>>,
    /// Serializes parameter validation, which writes a file.
    validating: tokio::sync::Mutex<()>,
    /// Why a backup could not read the data, until the scrubber takes it.
    backup_read_error: Mutex<Option<String>>,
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
        let mut postgres = Inner {
            options,
            limits: Limits::default(),
            owner,
            major: version::OLDEST,
            supervisor,
            inputs: Mutex::default(),
            session: tokio::sync::Mutex::default(),
            observer: tokio::sync::Mutex::default(),
            databases: Mutex::default(),
            sql_refusal: Mutex::default(),
            upstream_loaded: Mutex::default(),
            is_reload_unverified: std::sync::atomic::AtomicBool::default(),
            control: Mutex::default(),
            change_lock: tokio::sync::Mutex::default(),
            swaps: std::sync::atomic::AtomicU64::default(),
            volumes: datadir::volumes::VolumeWatch::default(),
            roles: tokio::sync::Mutex::default(),
            slots: tokio::sync::Mutex::default(),
            stays_stopped: tokio::sync::Mutex::default(),
            stopping: Mutex::default(),
            is_opening: std::sync::atomic::AtomicBool::default(),
            is_rewound: std::sync::atomic::AtomicBool::default(),
            probes: server::probe::Workers::default(),
            trials: Mutex::default(),
            access: Mutex::default(),
            installed: Mutex::default(),
            server_version: Mutex::default(),
            backup_read_error: Mutex::default(),
            validating: tokio::sync::Mutex::default(),
        };
        postgres.major = find_major(&postgres.options.bin_dir, owner).await?;
        let postgres = Postgres {
            inner: Arc::new(postgres),
        };
        *lock(&postgres.inner.trials) = postgres.read_trials();
        *lock(&postgres.inner.access) = postgres.read_access();
        postgres.load_rewind_flag();
        postgres.load_builtin_tls();
        if let Some(inputs) = postgres.read_inputs() {
            postgres.remember_inputs(inputs);
        }
        Ok(postgres)
    }

    /// The options passed to [`Postgres::open`].
    pub fn options(&self) -> &PostgresOptions {
        &self.inner.options
    }

    /// The major version of the binaries.
    pub fn major(&self) -> Major {
        self.inner.major
    }

    /// The inputs from which the configuration files were last written.
    pub fn inputs(&self) -> ConfigInputs {
        lock(&self.inner.inputs).clone()
    }

    /// The upstream in the configuration files, if any.
    pub fn configured_upstream(&self) -> Option<ConfiguredUpstream> {
        let inputs = lock(&self.inner.inputs);
        inputs.upstream.as_ref().map(Upstream::configured)
    }

    fn remember_inputs(&self, inputs: ConfigInputs) {
        *lock(&self.inner.inputs) = inputs;
    }

    fn limits(&self) -> Limits {
        self.inner.limits
    }

    fn owner(&self) -> Owner {
        self.inner.owner
    }

    fn supervisor(&self) -> &dyn Supervisor {
        self.inner.supervisor.as_ref()
    }

    fn shared_session(&self) -> &tokio::sync::Mutex<Option<Arc<Session>>> {
        &self.inner.session
    }
}

/// The major version of the binaries in `bin_dir`, found by running them as `os_user`.
///
/// # Errors
/// They cannot be run, or are too old.
pub async fn binaries_major(bin_dir: &Path, os_user: &str) -> Result<Major, Error> {
    find_major(bin_dir, Owner::look_up(os_user)?).await
}

async fn find_major(bin_dir: &Path, owner: Owner) -> Result<Major, Error> {
    let program = bin_dir.join("postgres");
    let run = tool::command(&program, owner).arg("--version").output();
    let limit = Duration::from_secs(10);
    let output = tokio::time::timeout(limit, run)
        .await
        .map_err(|_| Error::ToolTimedOut {
            tool: "postgres".into(),
            limit,
        })?
        .map_err(|source| Error::RunTool {
            tool: program.display().to_string(),
            source,
        })?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    match Major::parse(&text) {
        Some(major) if major >= version::OLDEST => Ok(major),
        _ => Err(Error::UnsupportedVersion {
            found: text.trim().to_owned(),
        }),
    }
}

/// Ignores poisoning: no critical section here can panic halfway through an update.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}

#[cfg(test)]
#[path = "../../../tests/fuzz/mutation.rs"]
mod mutation;
