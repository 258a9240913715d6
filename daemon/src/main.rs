//! Entry point of `clusterd`: parses flags, loads the configuration and starts the runtime.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{CommandFactory as _, Parser};
use cluster_host::{error_chain, manual};
use cluster_postgres::datadir::mounts;
use clusterd::config::load_record::LoadRecord;
use clusterd::config::loaded::FixedValues;
use clusterd::config::{self, Config};
use clusterd::features::adoption::{self, Mode};
use clusterd::features::security::certificates::checks::Review;
use clusterd::runtime::own_address::OwnAddress;
use clusterd::runtime::signals::{self, ReloadRequests};
use clusterd::runtime::{self, forget, guard_unit, pid1, startup};
use clusterd::sys::reexec::{Reexec, is_reexecuted};
use clusterd::sys::telemetry::{self, Telemetry};
use clusterd::sys::{tasks, timers};
use clusterd_guard::privileges::{self, Account};
use tokio::signal::unix::{SignalKind, signal};

/// Manage PostgreSQL high availability with Raft. Run one daemon on each database host.
#[derive(Parser)]
#[command(name = "clusterd", version)]
#[command(group = clap::ArgGroup::new("change").args(["take_over", "forget_cluster"]))]
struct Flags {
    /// Read the configuration from this file and its drop-ins (FILE.d/*.toml), or from the *.toml
    /// files of this directory, in name order.
    #[arg(
        long,
        short,
        default_value = "/etc/clusterd/clusterd.toml",
        env = "CLUSTERD_CONFIG"
    )]
    config: PathBuf,
    /// Validate the configuration, list every problem, and exit.
    #[arg(long)]
    check_config: bool,
    /// Reload the daemon with this process ID, wait for it, and list what it could not apply.
    #[arg(long, value_name = "PID", value_parser = clap::value_parser!(i32).range(1..))]
    reload: Option<i32>,
    /// Print the effective configuration, with secrets masked, and exit.
    #[arg(long)]
    dump_config: bool,
    /// Print a commented sample configuration for the PostgreSQL in this data directory, and exit.
    #[arg(long, value_name = "DATA_DIR")]
    generate_config: Option<PathBuf>,
    /// Copy the data directory, the state directory and the user to this environment file of
    /// clusterd-guard.service, and exit. That unit does so at each start.
    #[arg(long, value_name = "FILE")]
    write_guard_env: Option<PathBuf>,
    /// Accept a group of two voters without a witness, which cannot fail over.
    #[arg(long)]
    accept_no_failover: bool,
    /// Take over the PostgreSQL running in the data directory, with one restart. Take over the
    /// standbys and start the other members first, the primary last. Setting CLUSTERD_TAKE_OVER=yes
    /// is the same as --take-over --yes.
    #[arg(long)]
    take_over: bool,
    /// Discard this host's cluster membership by renaming the state directory. The PostgreSQL data
    /// is kept, but not the settings, history or backup catalog. Once all members have done this,
    /// they form a new cluster at their next start.
    #[arg(long, conflicts_with = "take_over")]
    forget_cluster: bool,
    /// Change nothing. With --take-over, print what would be imported or refused and how to roll
    /// back. With --forget-cluster, print what would be renamed.
    #[arg(long, requires = "change")]
    dry_run: bool,
    /// For `clusterctl init`: ignore the problems that it fixes before a takeover.
    #[arg(long, hide = true, requires = "dry_run")]
    assume_prepared: bool,
    /// Skip the confirmation prompt of --take-over and --forget-cluster.
    #[arg(long, requires = "change")]
    yes: bool,
}

/// Whether the operator asked to take over a running server.
#[derive(Clone, Copy)]
enum TakeoverRequest {
    None,
    DryRun,
    TakeOver { is_confirmed: bool },
}

impl Flags {
    /// Whether the daemon is started once the configuration has been loaded.
    fn runs_daemon(&self) -> bool {
        let only_reads = self.dump_config || self.check_config || self.dry_run;
        !only_reads && !self.forget_cluster && self.reload.is_none()
    }

    fn takeover_request(&self) -> TakeoverRequest {
        // Under a service manager it is hard to add a flag for a single start.
        let by_environment =
            config::process_environment("CLUSTERD_TAKE_OVER").is_some_and(|value| value == "yes");
        match (self.take_over, self.dry_run) {
            (_, true) => TakeoverRequest::DryRun,
            (true, false) => TakeoverRequest::TakeOver {
                is_confirmed: self.yes || by_environment,
            },
            (false, false) if by_environment => TakeoverRequest::TakeOver { is_confirmed: true },
            (false, false) => TakeoverRequest::None,
        }
    }
}

fn main() -> ExitCode {
    if let Some(code) = manual::write_if_requested(|| vec![Flags::command()]) {
        return code;
    }
    let flags = Flags::parse();
    if pid1::is_needed() {
        return pid1::run().unwrap_or_else(|error| {
            telemetry::print_error(format_args!("{error:#}"));
            ExitCode::FAILURE
        });
    }
    pid1::unblock_signals();
    if let Some(target) = &flags.write_guard_env {
        let written = guard_unit::write_environment(&flags.config, target);
        return exit_code(
            written.with_context(|| format!("could not update {}", target.display())),
        );
    }
    if let Some(data_dir) = &flags.generate_config {
        return exit_code(adoption::sample(data_dir).map(|text| print!("{text}")));
    }
    let environment = |name: &str| match name {
        "CLUSTERD_ACCEPT_NO_FAILOVER" if flags.accept_no_failover => Some("1".to_owned()),
        other => config::process_environment(other),
    };
    let requests = match flags.runs_daemon().then(ReloadRequests::watch).transpose() {
        Ok(requests) => requests,
        Err(error) => return exit_code(Err(error)),
    };
    let mut own_address = OwnAddress::default();
    let mut loaded = Config::load(&flags.config, &environment);
    if let Ok(config) = &loaded
        && flags.runs_daemon()
    {
        own_address = OwnAddress::follow(config, &flags.config);
    }
    if own_address.needs_reload() {
        loaded = Config::load(&flags.config, &environment);
    }
    let config = match loaded {
        Ok(config) => config,
        Err(error) => {
            telemetry::print_error(error_chain(&error));
            return ExitCode::from(2);
        }
    };
    if flags.dump_config {
        print!("{}", config.dump());
        return ExitCode::SUCCESS;
    }
    if flags.check_config {
        return check_config(&config, &flags.config);
    }
    if let Some(pid) = flags.reload {
        let reloaded = as_postgres_user(&config, signals::reload(&config, pid));
        return exit_code(reloaded.map(|text| println!("{text}")));
    }
    if flags.forget_cluster {
        return exit_code(forget_cluster(&config, &flags));
    }
    let result = match requests {
        Some(requests) => {
            let takeover = flags.takeover_request();
            serve(config, &flags.config, takeover, requests, own_address).map(|()| true)
        }
        None => as_postgres_user(&config, adoption::dry_run(&config, flags.assume_prepared)),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            tracing::error!("{error:#}");
            telemetry::print_error(format_args!("{error:#}"));
            if error.is::<adoption::RolledBack>()
                && let Err(error) = outlive_rollback()
            {
                eprintln!("clusterd: could not wait for a signal: {error}");
            }
            ExitCode::FAILURE
        }
    }
}

/// Exit code for a command that does not run the daemon.
fn exit_code(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            telemetry::print_error(format_args!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn forget_cluster(config: &Config, flags: &Flags) -> anyhow::Result<()> {
    let target = forget::renamed_state_dir(config)?;
    let (state, next) = (config.state_dir.display(), target.display());
    println!(
        "{state} will be renamed to {next}; rename it back to undo this. The PostgreSQL data \
         is not touched."
    );
    println!(
        "The cluster's settings, history and backup catalog are discarded. To keep them after \
         losing a majority of the members, use `clusterctl recover` instead."
    );
    if flags.dry_run {
        return Ok(());
    }
    if !flags.yes {
        adoption::confirm("Forget the cluster on this host?")?;
    }
    forget::forget(config, &target)?;
    println!("The cluster membership of this host has been discarded.");
    Ok(())
}

/// Finishes `--check-config`: the file has parsed, so let PostgreSQL check the parameters and hba
/// lines, and verify the certificates.
fn check_config(config: &Config, path: &Path) -> ExitCode {
    let mut review = Review::default();
    let checked = as_postgres_user(config, async {
        let peers = clusterd::runtime::client_file::endpoints(&config.state_dir);
        review = Review::before_loading(config, peers).await;
        adoption::config_problems(config).await
    });
    for warning in config.warnings.iter().chain(&review.warnings) {
        eprintln!("clusterd: warning: {warning}");
    }
    let mut problems = review.problems;
    match checked {
        Ok(more) => problems.extend(more),
        Err(error) => eprintln!(
            "clusterd: could not check the PostgreSQL parameters and hba lines: {error:#}"
        ),
    }
    if !problems.is_empty() {
        telemetry::print_error(config::Error::invalid(path, problems));
        return ExitCode::from(2);
    }
    println!("{} is valid", path.display());
    ExitCode::SUCCESS
}

fn as_postgres_user<T>(
    config: &Config,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    if let Some(postgres) = &config.postgres
        && nix::unistd::Uid::effective().is_root()
    {
        privileges::drop_to(&Account::by_name(&postgres.os_user)?)?;
    }
    let runtime = timers::runtime()?.0;
    let result = runtime.block_on(work);
    // A DNS lookup that has timed out must not delay the exit.
    runtime.shutdown_background();
    result
}

/// Must run before privileges are dropped.
fn claim_fresh_mounts(config: &Config) {
    let Some(postgres) = &config.postgres else {
        return;
    };
    let own = std::iter::once(&postgres.data_dir).chain(&postgres.wal_dir);
    for path in own.chain(postgres.tablespace_map.iter().map(|(_, local)| local)) {
        // The member can still vote, and reports the failure of initdb or the clone.
        if let Err(error) = mounts::claim_if_fresh(path, &postgres.os_user) {
            tracing::warn!(
                error = error_chain(&error),
                "could not prepare a new file system"
            );
        }
    }
}

/// After a rollback the old server is a child of this process. If it exited, systemd or a container
/// runtime would kill that server and repeat the takeover.
fn outlive_rollback() -> std::io::Result<()> {
    if std::env::var_os("INVOCATION_ID").is_none() && std::os::unix::process::parent_id() != 1 {
        return Ok(());
    }
    eprintln!("clusterd: idle until stopped; first restart PostgreSQL under its own service");
    timers::runtime()?.0.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            _ = terminate.recv() => Ok(()),
            interrupted = tokio::signal::ctrl_c() => interrupted,
        }
    })
}

fn serve(
    config: Config,
    path: &Path,
    takeover_request: TakeoverRequest,
    requests: ReloadRequests,
    own_address: OwnAddress,
) -> anyhow::Result<()> {
    clusterd_guard::sys::release_large_allocations();
    clusterd_guard::sys::share_one_arena();
    let log = &config.log;
    let telemetry = Telemetry::start(log.format, &log.level, config.name.as_str(), &log.fields)?;
    cluster_host::tls::install_provider();
    let mode = match takeover_request {
        TakeoverRequest::TakeOver { .. } => adoption::mode(&config)?,
        TakeoverRequest::None | TakeoverRequest::DryRun => Mode::Ordinary,
    };
    claim_fresh_mounts(&config);
    let (sources, fixed) = (config.sources(path), FixedValues::read(&config, path));
    let prepared = startup::prepare(&config, mode)?;
    config.store_secrets();
    adoption::remove_rollback_note(&config);
    if let Some(directory) = &config.log.directory {
        telemetry.write_files(directory, config.log.keep)?;
    }
    let previous = LoadRecord::read(&config.state_dir).filter(|_| is_reexecuted());
    let mut loaded = fixed.compare(previous.as_ref());
    loaded.read_at = Some(requests.since());
    loaded.outcome.notes.extend_from_slice(&config.warnings);
    for warning in loaded.outcome.unapplied.iter().chain(&loaded.outcome.notes) {
        tracing::warn!(%warning, "configuration problem");
    }
    let reexec = Reexec::capture(sources, loaded.outcome.clone())?;
    // One thread runs Raft, lease renewals and the APIs; another handles PostgreSQL and its files,
    // which may stall. A thread pool would wake a worker for every other message, which costs as
    // much as the work itself.
    let (runtime, origin) = timers::runtime()?;
    timers::set_origin(origin);
    let (io_runtime, keep_alive) = tasks::spawn_runtime("clusterd-pg")?;
    tasks::start_monitor(&config.state_dir)?;
    let result = runtime.block_on(async {
        let take_over = match (mode, takeover_request) {
            (Mode::TakeOver, TakeoverRequest::TakeOver { is_confirmed }) => {
                let start_guard: adoption::StartGuard = |config| {
                    Box::pin(async move { startup::connect_guard(config).await.map(drop) })
                };
                Some(adoption::prepare(&config, is_confirmed, start_guard).await?)
            }
            (Mode::TakeOver | Mode::Ordinary, _) => None,
        };
        let inputs = runtime::Inputs {
            config,
            prepared,
            telemetry,
            take_over,
            reexec,
            loaded,
            own_address,
        };
        Box::pin(runtime::run(inputs, requests, io_runtime)).await
    });
    drop(keep_alive);
    runtime.shutdown_timeout(std::time::Duration::from_millis(500));
    result
}
