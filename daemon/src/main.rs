//! clusterd: flags → logging → config → runtime → exit code.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use clusterd::anew::Anew;
use clusterd::config::{self, Config, LogFormat};
use clusterd::postgres::mounts;
use clusterd::takeover::{self, Mode};
use clusterd::telemetry::{self, Style, Telemetry};
use clusterd::{coalesced, forget, init, runtime, startup};
use clusterd_guard::privileges::{self, Account};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

/// Raft-based PostgreSQL cluster manager: one daemon on each database host.
#[derive(Parser)]
#[command(name = "clusterd", version)]
#[command(group = clap::ArgGroup::new("change").args(["take_over", "forget_cluster"]))]
struct Flags {
    /// This member's config file, or a folder of them: those that end in .toml, in the order of their names.
    #[arg(
        long,
        short,
        default_value = "/etc/clusterd/clusterd.toml",
        env = "CLUSTERD_CONFIG"
    )]
    config: PathBuf,
    /// Check the config file, list every problem, and exit.
    #[arg(long)]
    check_config: bool,
    /// Print the config with every default filled in and secrets masked, and exit.
    #[arg(long)]
    dump_config: bool,
    /// Print the sample of a config file with everything explained, filled in for the PostgreSQL in this data directory,
    /// and exit.
    #[arg(long, value_name = "DATA_DIR")]
    generate_config: Option<PathBuf>,
    /// Accept a group of two voters without a witness, which cannot fail over.
    #[arg(long)]
    accept_no_failover: bool,
    /// Take over the PostgreSQL that runs in the data directory, with one restart (also:
    /// CLUSTERD_TAKE_OVER=yes, which needs no --yes): first its standbys, on their hosts, and the other
    /// members; the primary last.
    #[arg(long)]
    take_over: bool,
    /// This host knows nothing of its cluster any more: renames the state directory. PostgreSQL's data stays, and begins
    /// a new cluster at the next start of all members that have forgotten.
    #[arg(long, conflicts_with = "take_over")]
    forget_cluster: bool,
    /// With --take-over: print what would be imported, what is refused and the way back. With --forget-cluster: what
    /// would be renamed. Changes nothing.
    #[arg(long, requires = "change")]
    dry_run: bool,
    /// With --take-over and --forget-cluster: do not ask.
    #[arg(long, requires = "change")]
    yes: bool,
}

/// What was said about taking a running server over.
#[derive(Clone, Copy)]
enum Wish {
    None,
    DryRun,
    TakeOver { is_confirmed: bool },
}

impl Flags {
    fn wish(&self) -> Wish {
        // For a service manager, where nobody can add a flag for one start.
        let by_environment =
            config::process_environment("CLUSTERD_TAKE_OVER").is_some_and(|value| value == "yes");
        match (self.take_over, self.dry_run) {
            (_, true) => Wish::DryRun,
            (true, false) => Wish::TakeOver {
                is_confirmed: self.yes || by_environment,
            },
            (false, false) if by_environment => Wish::TakeOver { is_confirmed: true },
            (false, false) => Wish::None,
        }
    }
}

fn main() -> ExitCode {
    let flags = Flags::parse();
    if init::is_needed() {
        return init::run().unwrap_or_else(|error| {
            eprintln!("clusterd: {error:#}");
            ExitCode::FAILURE
        });
    }
    if let Some(data_dir) = &flags.generate_config {
        return ended(takeover::sample(data_dir).map(|text| print!("{text}")));
    }
    let environment = |name: &str| match name {
        "CLUSTERD_ACCEPT_NO_FAILOVER" if flags.accept_no_failover => Some("1".to_owned()),
        other => config::process_environment(other),
    };
    let config = match Config::load(&flags.config, &environment) {
        Ok(config) => config,
        Err(error) => {
            eprintln!("clusterd: {}", telemetry::chain(&error));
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
    if flags.forget_cluster {
        return ended(forget_cluster(&config, &flags));
    }
    let wish = flags.wish();
    let ended = match wish {
        Wish::DryRun => as_postgres_user(&config, takeover::dry_run(&config)),
        Wish::None | Wish::TakeOver { .. } => serve(config, &flags.config, wish).map(|()| true),
    };
    match ended {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            tracing::error!("{error:#}");
            eprintln!("clusterd: {error:#}");
            if error.is::<takeover::RolledBack>()
                && let Err(error) = outlive_rollback()
            {
                eprintln!("clusterd: could not wait for a signal: {error}");
            }
            ExitCode::FAILURE
        }
    }
}

/// Of what was done without the daemon.
fn ended(done: anyhow::Result<()>) -> ExitCode {
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("clusterd: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn forget_cluster(config: &Config, flags: &Flags) -> anyhow::Result<()> {
    let aside = forget::next_name(config)?;
    let (state, next) = (config.state_dir.display(), aside.display());
    println!(
        "{state} becomes {next}; rename it back to undo that. PostgreSQL's data is not touched."
    );
    if flags.dry_run {
        return Ok(());
    }
    if !flags.yes {
        takeover::confirm("Forget the cluster on this host?")?;
    }
    forget::forget(config, &aside)?;
    println!("done");
    Ok(())
}

/// The file itself is valid; PostgreSQL checks the parts that are passed on to it.
fn check_config(config: &Config, path: &Path) -> ExitCode {
    match as_postgres_user(config, takeover::config_problems(config)) {
        Ok(problems) if problems.is_empty() => {}
        Ok(problems) => {
            let path = path.to_owned();
            eprintln!("clusterd: {}", config::Error::Invalid { path, problems });
            return ExitCode::from(2);
        }
        Err(error) => eprintln!("clusterd: parameters and hba lines were not checked: {error:#}"),
    }
    println!("{} is in order", path.display());
    ExitCode::SUCCESS
}

fn as_postgres_user<T>(
    config: &Config,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    if let Some(postgres) = &config.postgres
        && nix::unistd::Uid::effective().is_root()
    {
        privileges::drop_to(&Account::of_name(&postgres.os_user)?)?;
    }
    coalesced::runtime()?.0.block_on(work)
}

/// Must run before privileges are dropped.
fn claim_fresh_mounts(config: &Config) {
    let Some(postgres) = &config.postgres else {
        return;
    };
    let own = std::iter::once(&postgres.data_dir).chain(&postgres.wal_dir);
    for path in own.chain(postgres.tablespace_map.values()) {
        // The member can still vote, and reports the failure of initdb or the clone.
        if let Err(error) = mounts::claim_if_fresh(path, &postgres.os_user) {
            tracing::warn!(
                error = telemetry::chain(&error),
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
    coalesced::runtime()?.0.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            _ = terminate.recv() => Ok(()),
            interrupted = tokio::signal::ctrl_c() => interrupted,
        }
    })
}

fn serve(config: Config, path: &Path, wish: Wish) -> anyhow::Result<()> {
    let style = match config.log.format {
        LogFormat::Text => Style::Text,
        LogFormat::Json => Style::Json,
    };
    let log = &config.log;
    let telemetry = Telemetry::start(style, &log.level, config.name.as_str(), &log.fields)?;
    // Two TLS providers are in the tree; this one is ours. An error means that it is installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mode = match wish {
        Wish::TakeOver { .. } => takeover::mode(&config)?,
        Wish::None | Wish::DryRun => Mode::Ordinary,
    };
    claim_fresh_mounts(&config);
    let prepared = startup::prepare(&config, mode)?;
    if let Some(directory) = &config.log.directory {
        telemetry.write_files(directory, config.log.keep)?;
    }
    let anew = Anew::remember(config.sources(path))?;
    // One thread for the group, the leases and whoever asks; one for PostgreSQL and its files, which
    // may stand still. A pool of threads wakes one for every second message, and that costs as much
    // as the work.
    let (runtime, begin) = coalesced::runtime()?;
    coalesced::count_from(begin);
    let (beside, keep) = beside()?;
    let ended = runtime.block_on(async {
        let take_over = match (mode, wish) {
            (Mode::TakeOver, Wish::TakeOver { is_confirmed }) => {
                let start_guard: takeover::StartGuard =
                    |config| Box::pin(async move { startup::reach_guard(config).await.map(drop) });
                Some(takeover::prepare(&config, is_confirmed, start_guard).await?)
            }
            (Mode::TakeOver | Mode::Ordinary, _) => None,
        };
        let parts = runtime::Given {
            config,
            prepared,
            telemetry,
            take_over,
            anew,
        };
        Box::pin(runtime::run(parts, beside)).await
    });
    drop(keep);
    runtime.shutdown_timeout(std::time::Duration::from_millis(500));
    ended
}

/// A runtime on a thread of its own; it ends when the sender is dropped.
fn beside() -> std::io::Result<(Handle, oneshot::Sender<Infallible>)> {
    let (runtime, begin) = coalesced::runtime()?;
    let handle = runtime.handle().clone();
    let (keep, is_over) = oneshot::channel();
    std::thread::Builder::new()
        .name("clusterd-pg".to_owned())
        .spawn(move || {
            coalesced::count_from(begin);
            // An error, always: nothing is ever sent.
            let _ = runtime.block_on(is_over);
            // A disk that stands still must not hold up the end.
            runtime.shutdown_background();
        })?;
    Ok((handle, keep))
}
