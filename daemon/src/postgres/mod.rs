//! `Postgres`: everything we can do to this member's server. Nobody else runs a program, opens PGDATA or writes SQL.
//!
//! It holds no rule about the cluster: whether to promote, follow or rewind is decided elsewhere.
//! What it does hold is the one way a server may start (DESIGN section 5): always with
//! `standby.signal`, never with a marker of something unfinished, out of recovery only by `promote`.
//!
//! | file | what it can do |
//! |---|---|
//! | `server` | start as a standby, stop, kill, reload, attach, gate |
//! | `detach`, `held_replay` | stop receiving; a standby that does not replay what it has |
//! | `promote` | leave recovery onto exactly one timeline |
//! | `status` | look: SQL when up, control file when down |
//! | `refusal`, `processes` | classify SQL errors; observe a server that refuses SQL |
//! | `session`, `databases`, `logins` | the daemon's sessions and their database; logins to other members |
//! | `initdb`, `roles` | make a first database and its roles |
//! | `basebackup`, `clone_in_place`, `swap`, `rewind` | become a copy of, or rejoin, another member |
//! | `old_server`, `old_facts`, `old_standby`, `old_pace`, `import` | a server that somebody else runs here, and what is taken over of it |
//! | `backup` | copy itself as archives; hand WAL to the archive again |
//! | `aside`, `rebuilt` | its data directory moved aside, and back; a copy of the repository in its place |
//! | `logging`, `mounts` | the server log; directories that are mount points |
//! | `tablespaces` | what lies outside of the data directory moves with it |
//! | `slots`, `probe`, `parameters`, `collations`, `end_of_wal`, `flushed`, `line` | what their names say |
//! | `data_dir`, `config_files`, `hba`, `access`, `conninfo`, `control_data` | files and their words |
//! | `sql`, `tool`, `supervisor`, `version` | the ways in, and what differs between majors |

mod access;
mod archiver;
mod aside;
mod backup;
mod basebackup;
mod clone_in_place;
mod collations;
mod config_files;
mod confirmations;
mod conninfo;
mod control_data;
mod data_dir;
mod databases;
mod detach;
mod durable_file;
mod end_of_wal;
mod error;
mod first_data;
mod flushed;
mod guard;
mod hba;
mod held_replay;
mod import;
mod initdb;
mod line;
pub mod logging;
mod logins;
mod lowering;
pub mod mounts;
mod old_facts;
mod old_pace;
mod old_server;
mod old_standby;
mod oldest_wal;
mod options;
pub mod parameters;
mod pending;
mod probe;
mod processes;
mod promote;
mod rebuilt;
mod refusal;
mod reload;
mod rewind;
mod rewound;
mod roles;
mod scrub;
mod server;
mod session;
mod slots;
mod sql;
mod start_repairs;
mod status;
mod supervisor;
mod swap;
mod tablespaces;
mod tool;
mod trial;
mod version;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

pub use access::AccessLines;
pub use backup::BaseBackup;
pub use basebackup::{CopyOf, free_bytes};
pub use confirmations::{CommitOverrides, Given};
pub use control_data::ControlData;
pub use data_dir::{DataDirKind, Marker};
pub use error::Error;
pub use first_data::FirstData;
pub use flushed::{FlushWatch, Flushed};
pub use guard::{GuardSupervisor, server_process};
pub use import::Imported;
pub use old_facts::{OldFacts, OldParameter, OldRole, OldSlot};
pub use old_pace::OldPace;
pub use old_server::OldServer;
pub use old_standby::OldStandby;
pub use options::{
    AppDatabase, ConfigInputs, FENCE, Gate, Limits, MemberAddress, PostgresOptions, Progress,
    ReplicationTls, Role, Secret, StopMode, Upstream,
};
pub use probe::ProbeLatencies;
pub use promote::Promotion;
pub use rebuilt::CopyPlace;
pub use rewind::RewindOutcome;
pub use scrub::{ScrubControl, ScrubError};
pub use slots::WantedSlot;
pub use supervisor::{Program, ServerProcess, Supervisor, SupervisorError, ToolExit};
pub use version::Major;

use durable_file::Owner;
use session::Session;
use status::Observer;

/// This member's server. Cheap to clone; all clones are the same server.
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
    /// The control file as last read, and which writing of it that was.
    control: Mutex<Option<(data_dir::Written, ControlData)>>,
    /// One change at a time: a start must not meet a rewind.
    change: tokio::sync::Mutex<()>,
    swaps: std::sync::atomic::AtomicU64,
    /// One change of roles at a time: PostgreSQL rejects concurrent updates of a catalog row.
    roles: tokio::sync::Mutex<()>,
    /// One comparison of slots at a time.
    slots: tokio::sync::Mutex<()>,
    /// The postmaster that was told to stop.
    stopping: Mutex<Option<i32>>,
    /// The gate is open on disk, and the server may not have read that yet.
    is_opening: std::sync::atomic::AtomicBool,
    /// A rewound server has not answered yet.
    is_rewound: std::sync::atomic::AtomicBool,
    probes: probe::Workers,
    /// What starts went well.
    trials: Mutex<trial::Trials>,
    /// Which lines of access it has read.
    access: Mutex<access::Access>,
    /// The version of the installed program, and when that file was written.
    installed: Mutex<Option<(std::time::SystemTime, String)>>,
    /// One check of parameters at a time: it writes a file.
    validating: tokio::sync::Mutex<()>,
    /// Why a backup could not read the data, until the scrubber takes it.
    backup_read_error: Mutex<Option<String>>,
}

impl Postgres {
    /// Checks user and programs; touches neither the data directory nor a server. The inputs of the
    /// configuration files an earlier daemon wrote are taken over.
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
            change: tokio::sync::Mutex::default(),
            swaps: std::sync::atomic::AtomicU64::default(),
            roles: tokio::sync::Mutex::default(),
            slots: tokio::sync::Mutex::default(),
            stopping: Mutex::default(),
            is_opening: std::sync::atomic::AtomicBool::default(),
            is_rewound: std::sync::atomic::AtomicBool::default(),
            probes: probe::Workers::default(),
            trials: Mutex::default(),
            access: Mutex::default(),
            installed: Mutex::default(),
            backup_read_error: Mutex::default(),
            validating: tokio::sync::Mutex::default(),
        };
        postgres.major = find_major(&postgres.options.bin_dir, owner).await?;
        let postgres = Postgres {
            inner: Arc::new(postgres),
        };
        *lock(&postgres.inner.trials) = postgres.read_trials();
        *lock(&postgres.inner.access) = postgres.read_access();
        postgres.read_rewind_note();
        if let Some(inputs) = postgres.read_inputs() {
            postgres.remember_inputs(inputs);
        }
        Ok(postgres)
    }

    /// What it was built with.
    pub fn options(&self) -> &PostgresOptions {
        &self.inner.options
    }

    /// The major version of the programs.
    pub fn major(&self) -> Major {
        self.inner.major
    }

    /// The inputs of the configuration files as last written.
    pub fn inputs(&self) -> ConfigInputs {
        lock(&self.inner.inputs).clone()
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

    fn kept_session(&self) -> &tokio::sync::Mutex<Option<Arc<Session>>> {
        &self.inner.session
    }
}

/// The major version of the programs in a directory, asked as the user that runs them.
///
/// # Errors
/// They cannot be run, or are too old.
pub async fn programs_major(bin_dir: &Path, os_user: &str) -> Result<Major, Error> {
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

/// A poisoned lock holds a value that is as good as any: nothing here can panic half-way.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}
