//! `clusterd-backup`: PostgreSQL's archive and restore commands, and repository administration that
//! works without a daemon, even after every host is lost.

// These shadow the standard macros, because text from a repository must not control the terminal.
macro_rules! print {
    ($($part:tt)*) => { ::std::print!("{}", $crate::escaped(::std::format_args!($($part)*))) };
}
macro_rules! println {
    ($($part:tt)*) => { ::std::println!("{}", $crate::escaped(::std::format_args!($($part)*))) };
}
macro_rules! eprintln {
    ($($part:tt)*) => { ::std::eprintln!("{}", $crate::escaped(::std::format_args!($($part)*))) };
}

mod abort;
mod commands;
mod operator;
mod ownership;
mod recovery;
mod space;
mod tool;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::TypedValueParser as _;
use clap::{Args, CommandFactory as _, Parser, Subcommand};
use cluster_backup::format::generation::ClusterGeneration;
use cluster_backup::progress::{Meter, Progress};
use cluster_backup::restore::Target;
use cluster_backup::storage::repository::MAX_JOBS;
use cluster_backup::storage::{identity, succession};
use cluster_backup::{Options, Repository};
use cluster_core::base::units;
use cluster_core::{Lsn, TimelineId};
use cluster_host::manual;

/// Recovery treats an ordinary failure of `restore_command` as a missing file and ends normally. An
/// exit code above 125 aborts it (see `restore_command` in the PostgreSQL manual).
const STOP_RECOVERY: u8 = 255;

/// Manage backups and archived WAL, and run point-in-time recovery (PITR).
#[derive(Parser)]
#[command(name = "clusterd-backup", version)]
struct Flags {
    #[command(subcommand)]
    command: Command,
}

/// The commands that PostgreSQL runs for each WAL file.
#[derive(Parser)]
#[command(name = "clusterd-backup")]
enum PerFile {
    /// Archive a WAL file through the local clusterd (PostgreSQL's archive_command).
    Push {
        /// Connect to the daemon's socket at this path.
        #[arg(long)]
        socket: PathBuf,
        /// Name the tool that clusterd archives with. pgBackRest checks that archive_command
        /// contains its name.
        #[arg(long, hide = true)]
        with: Option<String>,
        /// Archive the WAL file with this name (%f).
        name: String,
    },
    /// Fetch a WAL file from the archive (PostgreSQL's restore_command).
    Fetch(commands::fetch::Flags),
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    PerFile(PerFile),
    /// Run the operator's archive_command or restore_command.
    #[command(hide = true, subcommand)]
    External(commands::external::External),
    /// Prefetch the segments that recovery needs next. Started by `fetch --ahead`.
    #[command(hide = true)]
    Ahead(commands::ahead::Flags),
    /// Run a command, such as pg_ctl on a restored copy, that can write only below the given
    /// directories.
    Confined(commands::confined::Flags),
    /// Initialize a directory or bucket as a repository. A new cluster does this automatically.
    #[command(mut_args(prompt))]
    Init {
        #[command(flatten)]
        repository: RepositoryArgs,
        /// Use this identifier, which the cluster expects, to replace a lost repository.
        #[arg(long)]
        id: Option<String>,
        #[command(flatten)]
        owner: ownership::OwnerArgs,
    },
    /// List the backups in a repository.
    #[command(mut_args(prompt))]
    List {
        #[command(flatten)]
        repository: RepositoryArgs,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Restore a standalone server, or some of its databases, up to a recovery target.
    Restore(commands::restore::Flags),
    /// Run a temporary standalone restore, and remove it after a time limit. Started by clusterd.
    #[command(hide = true)]
    Sandbox(commands::sandbox::Flags),
    /// Load tables from a temporary standalone restore into the running primary. Started by clusterd.
    #[command(hide = true)]
    Tables(commands::tables::Flags),
    /// Restore a member's data directory so that its WAL ends exactly at a recovery target. Started
    /// by clusterd.
    #[command(hide = true)]
    Rebuild(commands::rebuild::Flags),
    /// Describe what a new cluster would be restored from. Started by clusterctl.
    #[command(hide = true)]
    #[command(mut_args(prompt))]
    Source(commands::rebuild::source::Flags),
    /// Find how far a standby can replay the archive. Started by clusterd.
    #[command(hide = true)]
    #[command(mut_args(prompt))]
    Replayable(commands::replayable::Flags),
    /// Summarize the backups in a repository. Started by clusterd.
    #[command(hide = true)]
    Catalog {
        #[command(flatten)]
        repository: RepositoryArgs,
        /// Include only the database with this system identifier.
        #[arg(long)]
        database: Option<u64>,
    },
    /// Take a backup of a running member. Started by clusterd.
    #[command(hide = true)]
    Take,
    /// Check or restore a cluster snapshot file.
    #[command(subcommand)]
    Snapshot(commands::snapshot::SnapshotCommand),
    /// Manage the keys of an encrypted repository.
    #[command(subcommand, mut_subcommands(|command| command.mut_args(prompt)))]
    Key(commands::key::KeyCommand),
    /// Verify a backup. Exits with 0 only if verification succeeds.
    Verify(commands::verify::Flags),
    /// Promote a temporary copy of a standby, or remove such copies. Started by clusterd.
    #[command(hide = true, subcommand)]
    Drill(commands::verify::drill::DrillCommand),
    /// Delete the backups and WAL that the retention policy no longer needs.
    Prune(commands::prune::Flags),
    /// Keep a backup regardless of its age.
    #[command(mut_args(prompt))]
    Pin(commands::pin::PinFlags),
    /// Return a pinned backup to the retention policy.
    #[command(mut_args(prompt))]
    Unpin {
        #[command(flatten)]
        repository: RepositoryArgs,
        /// Unpin the backup with this ID.
        id: String,
        /// Unpin as this generation of the cluster. Required after a quorum recovery.
        #[arg(long)]
        generation: Option<ClusterGeneration>,
    },
    /// Test whether a store can serve as a repository, and what the credentials allow. Writes
    /// temporary objects.
    #[command(mut_args(prompt))]
    Check {
        #[command(flatten)]
        repository: RepositoryArgs,
        #[command(flatten)]
        owner: ownership::OwnerArgs,
    },
    /// Check the WAL archive for gaps since the oldest backup. Exits with 0 only if it finds no
    /// problem.
    #[command(mut_args(prompt))]
    Audit(commands::audit::Flags),
    /// Copy missing objects to another repository, such as an off-site mirror.
    Copy(commands::copy::Flags),
    /// List the stored verification results.
    #[command(mut_args(prompt))]
    Verifications {
        #[command(flatten)]
        repository: RepositoryArgs,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args)]
struct RepositoryArgs {
    /// Use this repository: the absolute path of a directory, or the URL of an object store.
    #[arg(long, env = "CLUSTERD_REPOSITORY")]
    repository: String,
    /// Read the object store's options and credentials from this file, which only its owner may
    /// access.
    #[arg(long, value_name = "FILE", env = "CLUSTERD_REPOSITORY_CREDENTIALS")]
    credentials: Option<PathBuf>,
    /// Compress or decompress on this many threads [default: half the CPUs, from 2 to 8].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_JOBS)))]
    jobs: Option<u16>,
    /// Transfer at most this much per second, such as 50MB, counted as stored. 0 is unlimited.
    #[arg(long, value_name = "SIZE", value_parser = units::bytes)]
    max_rate: Option<u64>,
    /// Share --max-rate with the other processes that use this file.
    #[arg(long, hide = true)]
    rate_file: Option<PathBuf>,
    /// Keep retrying for this long while an object store is unavailable.
    #[arg(long, value_name = "DURATION", default_value = "5min", value_parser = units::duration_or_seconds)]
    retry_for: Duration,
}

#[derive(Args)]
struct IdentityArgs {
    /// Decrypt the repository with the private key in this file, which only its owner may access.
    #[arg(long, value_name = "FILE", env = "CLUSTERD_BACKUP_IDENTITY")]
    identity: Option<PathBuf>,
}

/// For a command that answers a question or makes one small change, and so does not wait for a store.
fn prompt(argument: clap::Arg) -> clap::Arg {
    match argument.get_id().as_str() {
        "retry_for" => argument.default_value("0s"),
        "jobs" | "max_rate" => argument.hide(true),
        _ => argument,
    }
}

impl RepositoryArgs {
    fn options(&self) -> Options {
        Options {
            credentials: self.credentials.clone(),
            jobs: self.jobs.map(usize::from),
            max_rate: self.max_rate,
            rate_file: self.rate_file.clone(),
            retry_for: self.retry_for,
            ..Options::default()
        }
    }

    /// Opens a repository that must exist.
    async fn open(&self, unlock: &IdentityArgs) -> anyhow::Result<Repository> {
        let repository = self.open_unchecked(unlock)?;
        identity::require_present(&repository).await?;
        Ok(repository)
    }

    fn open_unchecked(&self, unlock: &IdentityArgs) -> anyhow::Result<Repository> {
        let options = Options {
            identity: unlock.identity.clone(),
            ..self.options()
        };
        let spool = std::env::var_os(cluster_backup::storage::damage::SPOOL_VARIABLE);
        Ok(Repository::open_with(&self.repository, options)?
            .with_damage_spool(spool.map(PathBuf::from)))
    }
}

/// The database that was named, or else the current one of the only cluster in the repository.
async fn database_of(repository: &Repository, named: Option<u64>) -> anyhow::Result<u64> {
    if let Some(database) = named {
        return Ok(database);
    }
    if let Some(current) = succession::only_current(repository).await? {
        return Ok(current);
    }
    let all = identity::databases(repository).await?;
    match all.as_slice() {
        [one] => Ok(*one),
        [] => anyhow::bail!("repository {} is empty", repository.location()),
        _ => anyhow::bail!(
            "the repository contains several databases ({}): select one with --database",
            all.iter()
                .map(u64::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        ),
    }
}

/// The arguments with which a child process opens the same repository.
fn repository_arguments(
    args: &RepositoryArgs,
    unlock: &IdentityArgs,
) -> anyhow::Result<Vec<String>> {
    let mut arguments = vec!["--repository".to_owned(), args.repository.clone()];
    for (flag, file) in [
        ("--credentials", &args.credentials),
        ("--identity", &unlock.identity),
    ] {
        if let Some(file) = file {
            let file = std::path::absolute(file)?.display().to_string();
            arguments.extend([flag.to_owned(), file]);
        }
    }
    arguments.extend(args.options().limit_arguments());
    arguments.push(format!("--retry-for={}ms", args.retry_for.as_millis()));
    Ok(arguments)
}

/// The recovery target.
#[derive(Args)]
struct TargetFlags {
    /// Recover up to and including this time: "2026-11-21 10:00:00 UTC", "15 minutes ago".
    #[arg(long, group = "target")]
    to: Option<String>,
    /// Recover up to and including this LSN.
    #[arg(long, group = "target")]
    lsn: Option<Lsn>,
    /// Recover up to and including this transaction.
    #[arg(long, group = "target")]
    xid: Option<u64>,
    /// Recover up to the restore point with this name.
    #[arg(long, group = "target")]
    name: Option<String>,
    /// Recover to the end of the WAL archive (the default).
    #[arg(long, group = "target")]
    latest: bool,
    /// Follow this timeline instead of the one that the target implies.
    #[arg(long, value_parser = clap::value_parser!(u32).map(TimelineId))]
    timeline: Option<TimelineId>,
}

fn main() -> ExitCode {
    if let Some(code) = manual::write_if_requested(|| vec![Flags::command()]) {
        return code;
    }
    clusterd_guard::sys::share_one_arena();
    clusterd_guard::privileges::drop_priority();
    let result = match parse_command() {
        Command::PerFile(PerFile::Push { socket, name, .. }) => {
            commands::push::run(&socket, &name).map(|()| ExitCode::SUCCESS)
        }
        Command::PerFile(PerFile::Fetch(flags)) => match run(commands::fetch::fetch(&flags)) {
            Ok(true) => Ok(ExitCode::SUCCESS),
            Ok(false) => Ok(ExitCode::FAILURE),
            Err(error) => {
                eprintln!("clusterd-backup: {error:#}");
                return ExitCode::from(STOP_RECOVERY);
            }
        },
        Command::External(command) => commands::external::run(command),
        Command::Ahead(flags) => run(commands::ahead::run(&flags)).map(|()| ExitCode::SUCCESS),
        Command::Confined(flags) => match commands::confined::exec_confined(&flags) {
            Ok(never) => match never {},
            Err(error) => Err(error),
        },
        Command::Init {
            repository,
            id,
            owner,
        } => owner
            .prepare(&repository.repository)
            .and_then(|()| run(commands::init::run(&repository, id)))
            .map(|()| ExitCode::SUCCESS),
        Command::List { repository, json } => {
            run(commands::list::run(&repository, json)).map(|()| ExitCode::SUCCESS)
        }
        Command::Restore(flags) => run(commands::restore::run(&flags)).map(|()| ExitCode::SUCCESS),
        Command::Sandbox(flags) => run(commands::sandbox::run(&flags)).map(|()| ExitCode::SUCCESS),
        Command::Tables(flags) => run(commands::tables::run(flags)).map(|()| ExitCode::SUCCESS),
        Command::Rebuild(flags) => {
            run(commands::rebuild::rebuild(&flags)).map(|()| ExitCode::SUCCESS)
        }
        Command::Source(flags) => {
            run(commands::rebuild::source::run(&flags)).map(|()| ExitCode::SUCCESS)
        }
        Command::Replayable(flags) => {
            run(commands::replayable::run(&flags)).map(|()| ExitCode::SUCCESS)
        }
        Command::Catalog {
            repository,
            database,
        } => run(commands::list::catalog(&repository, database)).map(|()| ExitCode::SUCCESS),
        Command::Take => commands::take::run(),
        Command::Snapshot(command) => Ok(commands::snapshot::run(&command)),
        Command::Key(command) => commands::key::key(command).map(|()| ExitCode::SUCCESS),
        Command::Prune(flags) => run(commands::prune::prune(&flags)).map(|()| ExitCode::SUCCESS),
        Command::Pin(flags) => run(commands::pin::pin(&flags)).map(|()| ExitCode::SUCCESS),
        Command::Unpin {
            repository,
            id,
            generation,
        } => run(commands::pin::unpin(&repository, &id, generation)).map(|()| ExitCode::SUCCESS),
        Command::Verify(flags) => run(commands::verify::verify(&flags)),
        Command::Drill(command) => {
            run(commands::verify::drill::run(&command)).map(|()| ExitCode::SUCCESS)
        }
        Command::Copy(flags) => run(commands::copy::run(&flags)).map(|()| ExitCode::SUCCESS),
        Command::Check { repository, owner } => owner
            .prepare(&repository.repository)
            .and_then(|()| run(commands::check::run(&repository))),
        Command::Audit(flags) => run(commands::audit::audit(&flags)),
        Command::Verifications { repository, json } => {
            run(commands::verifications::run(&repository, json)).map(|()| ExitCode::SUCCESS)
        }
    };
    result.unwrap_or_else(|error| {
        eprintln!("clusterd-backup: {error:#}");
        ExitCode::FAILURE
    })
}

/// Defining all commands takes a quarter of the time of a `push` process.
fn parse_command() -> Command {
    let name = std::env::args_os().nth(1).unwrap_or_default();
    if name.to_str().is_some_and(PerFile::has_subcommand) {
        Command::PerFile(PerFile::parse())
    } else {
        Flags::parse().command
    }
}

fn escaped(text: std::fmt::Arguments<'_>) -> String {
    cluster_core::base::terminal::escape(&text.to_string())
}

/// Runs `work`, and prints its progress once it has any.
fn with_progress<T>(
    label: &str,
    meter: &Meter,
    work: impl Future<Output = T>,
) -> impl Future<Output = T> {
    let show = move |progress: Progress| {
        if progress != Progress::default() {
            eprintln!("{label}: {progress}");
        }
    };
    meter.report(Duration::from_secs(5), show, work)
}

fn run<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(Box::pin(work));
    // A cancelled search may still be waiting for the repository. Its timers panic from here on.
    std::panic::set_hook(Box::new(|_| {}));
    runtime.shutdown_timeout(Duration::from_secs(5));
    outcome
}

fn target(flags: &TargetFlags) -> anyhow::Result<Target> {
    if let Some(text) = &flags.to {
        return Ok(Target::Time(cluster_host::time::parse(text)?));
    }
    let lsn = flags.lsn.map(Target::Lsn);
    let xid = flags.xid.map(Target::Xid);
    let name = flags.name.clone().map(Target::Name);
    Ok(lsn.or(xid).or(name).unwrap_or(Target::Latest))
}

#[cfg(test)]
mod reference_tests;
