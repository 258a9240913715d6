//! Privileged startup: creates directories, starts the guard and the lease thread, then drops root.
//!
//! Only this step needs root. The guard stays root (for its priority and cgroups) and the lease
//! thread keeps its priority; everything else runs as the PostgreSQL user.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use cluster_core::Epoch;
use cluster_core::base::lease::{BootTime, LeaseTimes};
use clusterd_guard::links;
use clusterd_guard::privileges::{self, Account, NICE};
use clusterd_guard::protocol::{Granted, Hello};
use rustix::mm::MlockAllFlags;
use tokio::sync::mpsc;

use crate::config::{Config, GuardStarter};
use crate::features::adoption::{self, Mode};
use crate::fencing::deadline::{Armed, DeadlineError, DeadlineGuard, GuardDeadline};
use crate::fencing::guard_client::{GuardOptions, spawn_guard};
use crate::fencing::lease::{LeaseKeeper, RenewOrder};
use crate::reconcile::durable::FILE as DURABLE_RECORD;

/// A new guard first kills any processes left by the previous one, which can be slow.
const GUARD_START_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of privileged startup.
pub struct Prepared {
    /// Handle to the lease thread.
    pub lease: LeaseKeeper,
    /// Renewals that the lease thread wants sent.
    pub orders: mpsc::Receiver<RenewOrder>,
    /// The guard's handshake; `None` on a witness and before a takeover.
    pub guard: Option<Hello>,
    /// One message for each resource that the host denied.
    pub not_granted: Vec<String>,
}

/// A witness has nothing to kill.
struct NoGuard;

impl DeadlineGuard for NoGuard {
    fn arm(&mut self, _: Epoch, _: BootTime, _: &LeaseTimes) -> Result<(), DeadlineError> {
        Ok(())
    }

    fn stop_now(&mut self) -> Result<(), DeadlineError> {
        Ok(())
    }

    fn armed(&mut self) -> Option<Armed> {
        None
    }
}

/// Checks that both listeners can be opened, before anything is created or started.
///
/// # Errors
/// Every address that cannot be bound, with its configuration key.
fn check_ports(config: &Config) -> anyhow::Result<()> {
    let listeners = [
        ("listen.http", config.listen.http),
        ("listen.grpc", config.listen.grpc),
    ];
    let problems: Vec<String> = listeners
        .into_iter()
        .filter_map(|(key, address)| {
            let error = std::net::TcpListener::bind(address).err()?;
            let (address, source) = (address.to_string(), error);
            Some(
                crate::api::server::Error::Listen {
                    key,
                    address,
                    source,
                }
                .to_string(),
            )
        })
        .collect();
    anyhow::ensure!(problems.is_empty(), "{}", problems.join("; "));
    Ok(())
}

/// Creates the directories, starts the guard and the lease thread, and drops privileges.
///
/// # Errors
/// A step failed; nothing is left running.
pub fn prepare(config: &Config, mode: Mode) -> anyhow::Result<Prepared> {
    check_ports(config)?;
    if mode == Mode::Ordinary {
        // Check before starting the guard, which kills any server running in its data directory.
        adoption::ensure_no_unmanaged_server(config)?;
    }
    let account = match &config.postgres {
        Some(postgres) => Some(Account::by_name(&postgres.os_user)?),
        None => None,
    };
    let is_root = nix::unistd::Uid::effective().is_root();
    make_directory(
        &config.state_dir,
        0o700,
        account.as_ref().filter(|_| is_root),
    )?;
    if let Some(account) = account.as_ref().filter(|_| is_root) {
        // A service manager may have created the directory, owned by root.
        set_owner(&config.state_dir, account)?;
    }
    if let Some(postgres) = &config.postgres {
        let owner = account.as_ref().filter(|_| is_root);
        if let Some(parent) = postgres.data_dir.parent()
            && !parent.exists()
        {
            make_directory(parent, 0o700, owner)?;
        }
        make_directory(&postgres.socket_dir, 0o755, owner)?;
    }
    if let Some(directory) = &config.log.directory {
        let owner = account.as_ref().filter(|_| is_root);
        make_directory(directory, 0o750, owner)?;
    }
    let guard = match (&config.postgres, mode) {
        (Some(_), Mode::Ordinary) => Some(connect_guard_blocking(config)?),
        (Some(_), Mode::TakeOver) | (None, _) => None,
    };
    // Threads inherit the priority, so set it before any is spawned. The guard sets its own.
    let priority = raise_priority();
    let times = config.settings.times();
    let deadline: Box<dyn DeadlineGuard> = match &config.postgres {
        Some(_) => Box::new(GuardDeadline::new(config.guard.socket.clone())),
        None => Box::new(NoGuard),
    };
    let (lease, orders) =
        LeaseKeeper::start(deadline, times).context("could not start the lease thread")?;
    let mut not_granted = guard.as_ref().map(denied_resources).unwrap_or_default();
    not_granted.extend(
        guard
            .as_ref()
            .and_then(|hello| slow_kill_warning(hello, &times)),
    );
    if let Some(error) = lease.priority_refused() {
        not_granted.push(format!("lease thread: real-time priority: {error}"));
    }
    if let Err(error) = priority {
        not_granted.push(format!("daemon: higher priority: {error}"));
    }
    if let Err(error) = lock_memory() {
        not_granted.push(format!("daemon: locked memory: {error}"));
    }
    if let Some(account) = &account
        && is_root
    {
        privileges::drop_to(account)?;
    }
    Ok(Prepared {
        lease,
        orders,
        guard,
        not_granted,
    })
}

/// Runs `connect_guard` in a temporary runtime. The main runtime must not have any threads yet when
/// the guard is started as root and privileges are dropped.
fn connect_guard_blocking(config: &Config) -> anyhow::Result<Hello> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("could not start an async runtime")?;
    runtime.block_on(async {
        let hello = connect_guard(config).await?;
        if super::guard_unit::stop_if_outdated(config, &hello).await {
            return connect_guard(config).await;
        }
        Ok(hello)
    })
}

/// Starts the guard or waits for it. Also works after privileges were dropped, because root remains
/// the saved user id.
///
/// # Errors
/// The guard does not answer.
pub async fn connect_guard(config: &Config) -> anyhow::Result<Hello> {
    let postgres = config.postgres.as_ref().context("a witness has no guard")?;
    let options = GuardOptions {
        program: config.guard.binary.clone(),
        socket: config.guard.socket.clone(),
        data_dir: postgres.data_dir.clone(),
        member_record: config.state_dir.join(DURABLE_RECORD),
        user: can_be_root().then(|| postgres.os_user.clone()),
        cgroup: config.guard.cgroup.to_string(),
        realtime_priority: config.guard.realtime_priority,
        watchdog: config.guard.watchdog.clone().map(|device| {
            let seconds = config.guard.watchdog_timeout.as_secs();
            (device, u32::try_from(seconds).unwrap_or(u32::MAX))
        }),
        log: config.state_dir.join("guard.log"),
        limit: GUARD_START_TIMEOUT,
    };
    match config.guard.started_by {
        GuardStarter::Daemon => spawn_guard(&options)
            .await
            .context("could not start clusterd-guard"),
        GuardStarter::Service => wait_for_guard(&options).await,
    }
}

/// Whether the effective or the saved user id is root.
fn can_be_root() -> bool {
    nix::unistd::getresuid().is_ok_and(|ids| ids.effective.is_root() || ids.saved.is_root())
}

/// Waits for a guard that the service manager starts.
async fn wait_for_guard(options: &GuardOptions) -> anyhow::Result<Hello> {
    let guard =
        crate::fencing::guard_client::Guard::connect(options.socket.clone(), GUARD_START_TIMEOUT);
    guard.hello().await.with_context(|| {
        format!(
            "could not connect to the guard at {} (is clusterd-guard.service running?)",
            options.socket.display()
        )
    })
}

/// One message for each resource that the host denied to the guard.
pub fn denied_resources(hello: &Hello) -> Vec<String> {
    [
        ("real-time priority", &hello.real_time_priority),
        ("locked memory", &hello.memory_lock),
        ("protection from the OOM killer", &hello.oom_protection),
        ("timer slack", &hello.timer_slack),
        ("control group", &hello.cgroup),
        ("watchdog", &hello.watchdog),
    ]
    .into_iter()
    .filter_map(|(resource, granted)| match granted {
        Granted::No(reason) => Some(format!("guard: {resource}: {reason}")),
        Granted::Yes | Granted::NotWanted => None,
    })
    .collect()
}

/// Raises this process's scheduling priority, including under the kernel's per-session autogroups.
fn raise_priority() -> std::io::Result<()> {
    rustix::process::setpriority_process(None, NICE)?;
    let _ = clusterd_guard::priority::set_autogroup(nix::unistd::getpid().as_raw(), NICE);
    Ok(())
}

/// Locks memory so that a renewal never waits for a swapped-out page. Pages are locked on first
/// use; locking everything up front would pin 25 MiB of unused stacks.
fn lock_memory() -> std::io::Result<()> {
    use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};
    // With a finite limit, allocations would start to fail once privileges are dropped.
    if setrlimit(Resource::RLIMIT_MEMLOCK, RLIM_INFINITY, RLIM_INFINITY).is_err() {
        let (soft, _hard) = getrlimit(Resource::RLIMIT_MEMLOCK)?;
        if soft != RLIM_INFINITY {
            return Err(std::io::Error::other(format!(
                "limited to {soft} bytes (set LimitMEMLOCK=infinity)"
            )));
        }
    }
    rustix::mm::mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)?;
    Ok(())
}

/// Warns if the kill latency that the guard measured for one process leaves too little margin in
/// `stop_hard`. Killing all of PostgreSQL takes several times as long.
fn slow_kill_warning(hello: &Hello, times: &LeaseTimes) -> Option<String> {
    let took = Duration::from_micros(hello.kill_latency_us?);
    (took * 4 > times.stop_hard).then(|| {
        format!(
            "guard: killing one process took {took:?} at startup; {:?} may be too short to \
             kill all PostgreSQL processes on this host (use a slower preset)",
            times.stop_hard
        )
    })
}

fn make_directory(path: &Path, mode: u32, owner: Option<&Account>) -> anyhow::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    links::create_directory(path, mode, owner)
        .with_context(|| format!("could not create directory {}", path.display()))
}

fn set_owner(path: &Path, account: &Account) -> anyhow::Result<()> {
    links::give_directory(path, account).with_context(|| {
        format!(
            "could not change the owner of {} to {}",
            path.display(),
            account.name
        )
    })
}
