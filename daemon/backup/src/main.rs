//! clusterd-backup: PostgreSQL's archive and restore commands, and the repository by hand, without any
//! daemon: what is needed when every host is gone.

mod ahead;
mod audit_command;
mod check_command;
mod confined;
mod copy_command;
mod counts;
mod external;
mod fetch_command;
mod key;
mod member_flags;
mod prune_command;
mod rebuild;
mod recovery;
mod restore_command;
mod sandbox_command;
mod snapshot_command;
mod tool;
mod trial;
mod verify_command;
mod who;

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::builder::TypedValueParser as _;
use clap::{Args, Parser, Subcommand};
use cluster_backup::archive::chain;
use cluster_backup::names::WalName;
use cluster_backup::restore::{Target, moment};
use cluster_backup::{Options, Repository, identity, manifest};
use cluster_core::model::{Lsn, TimelineId};

/// Recovery takes a plain failure for "there is no such file" and ends. Anything above 125 stops it.
/// Source: PostgreSQL's manual on restore_command.
const STOP_RECOVERY: u8 = 255;

/// The daemon answers when the file is in the repository; PostgreSQL asks again after a failure.
const PUSH_LIMIT: Duration = Duration::from_secs(120);

/// Backups and archived WAL, by hand.
#[derive(Parser)]
#[command(name = "clusterd-backup", version)]
struct Flags {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Hand a file of pg_wal to the local clusterd (PostgreSQL's archive_command).
    Push {
        /// The daemon's socket.
        #[arg(long)]
        socket: PathBuf,
        /// The program that clusterd archives it with: pgBackRest looks for its name here.
        #[arg(long, hide = true)]
        with: Option<String>,
        /// The file's name.
        name: String,
    },
    /// Bring a file of WAL back (PostgreSQL's restore_command).
    Fetch(fetch_command::Flags),
    /// Run the operator's archive_command or restore_command.
    #[command(hide = true, subcommand)]
    External(external::External),
    /// Fetch what recovery will ask for next: started by `fetch --ahead`.
    #[command(hide = true)]
    Ahead(ahead::Flags),
    /// Run a program, such as pg_ctl on a restored copy, that can write below some directories only.
    Confined(confined::Flags),
    /// Mark a directory or bucket as a repository. A new cluster does this by itself.
    Init {
        #[command(flatten)]
        repository: Place,
        /// Replace a lost repository: the identifier that the cluster expects.
        #[arg(long)]
        id: Option<String>,
    },
    /// The backups of a repository.
    List {
        #[command(flatten)]
        repository: Place,
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// Restore a copy for itself into an empty directory, up to a point in time.
    Restore(restore_command::Flags),
    /// A copy up to a point in time that runs for itself, and is removed after a while. clusterd runs it.
    #[command(hide = true)]
    Sandbox(sandbox_command::Flags),
    /// Make a data directory for a member of the cluster, that ends exactly at a point in time. clusterd runs it.
    #[command(hide = true)]
    Rebuild(rebuild::Flags),
    /// The file of a snapshot of a whole cluster.
    #[command(subcommand)]
    Snapshot(snapshot_command::SnapshotCommand),
    /// Keys of encrypted repositories.
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Is a backup good? Exit code 0 only when it is.
    Verify(verify_command::Flags),
    /// Delete backups and WAL that nothing needs any more.
    Prune(prune_command::Flags),
    /// Keep a backup, however old it gets.
    Pin(prune_command::PinFlags),
    /// Let a pinned backup go when its time comes.
    Unpin {
        #[command(flatten)]
        repository: Place,
        /// The backup.
        id: String,
    },
    /// Can this store be a repository, and what may these credentials do? Tries it with small objects of its own.
    Check(Place),
    /// Does the archive lead from the oldest backup to now without a hole? Exit code 0 only when it does.
    Audit(audit_command::Flags),
    /// Copy to another repository what is missing there, for example to one far away.
    Copy(copy_command::Flags),
    /// The results of verifications that were kept.
    Verifications {
        #[command(flatten)]
        repository: Place,
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args)]
struct Place {
    /// The repository: an absolute path of a directory, or the URL of an object store.
    #[arg(long, env = "CLUSTERD_REPOSITORY")]
    repository: String,
    /// File of the object store's options and credentials; only its owner may read it.
    #[arg(long, value_name = "FILE", env = "CLUSTERD_REPOSITORY_CREDENTIALS")]
    credentials: Option<PathBuf>,
}

#[derive(Args)]
struct Unlock {
    /// File of a private key that opens an encrypted repository; only its owner may read it.
    #[arg(long, value_name = "FILE", env = "CLUSTERD_BACKUP_IDENTITY")]
    identity: Option<PathBuf>,
}

impl Place {
    /// Opens a repository that must exist.
    async fn open(&self, unlock: &Unlock) -> anyhow::Result<Repository> {
        let repository = self.open_unchecked(unlock)?;
        identity::require_present(&repository).await?;
        Ok(repository)
    }

    fn open_unchecked(&self, unlock: &Unlock) -> anyhow::Result<Repository> {
        let options = Options {
            credentials: self.credentials.clone(),
            identity: unlock.identity.clone(),
            ..Options::default()
        };
        Ok(Repository::open_with(&self.repository, options)?)
    }
}

/// The one that was named, else the only one that is there.
async fn database_of(repository: &Repository, named: Option<u64>) -> anyhow::Result<u64> {
    if let Some(database) = named {
        return Ok(database);
    }
    let all = identity::databases(repository).await?;
    match all.as_slice() {
        [one] => Ok(*one),
        [] => anyhow::bail!("{} holds nothing", repository.place()),
        _ => anyhow::bail!("there are several databases ({all:?}): --database says which"),
    }
}

/// The arguments by which another process of this program opens the same repository.
fn passed_on(place: &Place, unlock: &Unlock) -> anyhow::Result<Vec<String>> {
    let mut arguments = vec!["--repository".to_owned(), place.repository.clone()];
    for (flag, file) in [
        ("--credentials", &place.credentials),
        ("--identity", &unlock.identity),
    ] {
        if let Some(file) = file {
            let file = std::path::absolute(file)?.display().to_string();
            arguments.extend([flag.to_owned(), file]);
        }
    }
    Ok(arguments)
}

/// Up to where.
#[derive(Args)]
struct TargetFlags {
    /// Up to this time, inclusive: "2026-11-21 10:00:00 UTC", "15 minutes ago".
    #[arg(long, group = "target")]
    to: Option<String>,
    /// Up to this position, inclusive.
    #[arg(long, group = "target")]
    lsn: Option<Lsn>,
    /// Up to this transaction, inclusive.
    #[arg(long, group = "target")]
    xid: Option<u64>,
    /// Up to the restore point of this name.
    #[arg(long, group = "target")]
    name: Option<String>,
    /// Everything that was archived (the default).
    #[arg(long, group = "target")]
    latest: bool,
    /// Follow this timeline instead of the one that the target implies.
    #[arg(long, value_parser = clap::value_parser!(u32).map(TimelineId))]
    timeline: Option<TimelineId>,
}

fn main() -> ExitCode {
    let flags = Flags::parse();
    let ended = match flags.command {
        Command::Push { socket, name, .. } => push(&socket, &name).map(|()| ExitCode::SUCCESS),
        Command::Fetch(flags) => match run(fetch_command::fetch(&flags)) {
            Ok(true) => Ok(ExitCode::SUCCESS),
            Ok(false) => Ok(ExitCode::FAILURE),
            Err(error) => {
                eprintln!("clusterd-backup: {error:#}");
                return ExitCode::from(STOP_RECOVERY);
            }
        },
        Command::External(command) => external::run(command),
        Command::Ahead(flags) => run(ahead::run(&flags)).map(|()| ExitCode::SUCCESS),
        Command::Confined(flags) => match confined::become_it(&flags) {
            Ok(never) => match never {},
            Err(error) => Err(error),
        },
        Command::Init { repository, id } => run(init(&repository, id)).map(|()| ExitCode::SUCCESS),
        Command::List { repository, json } => {
            run(list(&repository, json)).map(|()| ExitCode::SUCCESS)
        }
        Command::Restore(flags) => run(restore_command::run(&flags)).map(|()| ExitCode::SUCCESS),
        Command::Sandbox(flags) => run(sandbox_command::run(&flags)).map(|()| ExitCode::SUCCESS),
        Command::Rebuild(flags) => run(rebuild::rebuild(&flags)).map(|()| ExitCode::SUCCESS),
        Command::Snapshot(command) => Ok(snapshot_command::run(&command)),
        Command::Key(command) => key::key(command).map(|()| ExitCode::SUCCESS),
        Command::Prune(flags) => run(prune_command::prune(&flags)).map(|()| ExitCode::SUCCESS),
        Command::Pin(flags) => run(prune_command::pin(&flags)).map(|()| ExitCode::SUCCESS),
        Command::Unpin { repository, id } => {
            run(prune_command::unpin(&repository, &id)).map(|()| ExitCode::SUCCESS)
        }
        Command::Verify(flags) => run(verify_command::verify(&flags)),
        Command::Copy(flags) => run(copy_command::run(&flags)).map(|()| ExitCode::SUCCESS),
        Command::Check(place) => run(check_command::run(&place)),
        Command::Audit(flags) => run(audit_command::audit(&flags)),
        Command::Verifications { repository, json } => {
            run(verify_command::list(&repository, json)).map(|()| ExitCode::SUCCESS)
        }
    };
    ended.unwrap_or_else(|error| {
        eprintln!("clusterd-backup: {error:#}");
        ExitCode::FAILURE
    })
}

fn run<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(Box::pin(work));
    // A cancelled search may still be waiting for the repository.
    runtime.shutdown_timeout(Duration::from_secs(5));
    outcome
}

fn push(socket: &Path, name: &str) -> anyhow::Result<()> {
    let name = WalName::parse(name)?;
    let mut stream = UnixStream::connect(socket)
        .with_context(|| format!("clusterd does not listen on {}", socket.display()))?;
    stream.set_read_timeout(Some(PUSH_LIMIT))?;
    writeln!(stream, "push {}", name.as_str())?;
    let mut answer = String::new();
    BufReader::new(stream)
        .read_line(&mut answer)
        .context("clusterd did not answer")?;
    match answer.trim() {
        "ok" => Ok(()),
        "" => anyhow::bail!("clusterd ended"),
        why => anyhow::bail!("{}", why.strip_prefix("error ").unwrap_or(why)),
    }
}

async fn init(place: &Place, wanted: Option<String>) -> anyhow::Result<()> {
    let repository = place.open_unchecked(&Unlock { identity: None })?;
    let id = identity::create(&repository, wanted.clone()).await?;
    identity::require(&repository, wanted.as_ref().unwrap_or(&id)).await?;
    println!("{} is repository {id}.", place.repository);
    Ok(())
}

async fn list(place: &Place, json: bool) -> anyhow::Result<()> {
    let listed = manifest::read_all(&place.open(&Unlock { identity: None }).await?).await?;
    let backups = listed.backups;
    if json {
        println!("{}", serde_json::to_string_pretty(&backups)?);
        return Ok(());
    }
    for backup in &backups {
        let bytes = backup.bytes();
        println!(
            "{}  database {}  PostgreSQL {}  of {} at epoch {}  complete {} ({})  {bytes} bytes  {}",
            backup.id,
            backup.database,
            backup.major,
            backup.member,
            backup.epoch,
            moment(backup.ended_unix_ms),
            backup.end,
            backup.kind(),
        );
    }
    if backups.is_empty() {
        println!("no backup in {}", place.repository);
    }
    match listed.damaged.as_slice() {
        [] => Ok(()),
        damaged => {
            let damaged: Vec<String> = damaged.iter().map(|it| chain(it)).collect();
            anyhow::bail!("{}", damaged.join("; "))
        }
    }
}

fn target(flags: &TargetFlags) -> anyhow::Result<Target> {
    if let Some(text) = &flags.to {
        return Ok(Target::Time(cluster_backup::time::parse(text)?));
    }
    let lsn = flags.lsn.map(Target::Lsn);
    let xid = flags.xid.map(Target::Xid);
    let name = flags.name.clone().map(Target::Name);
    Ok(lsn.or(xid).or(name).unwrap_or(Target::Latest))
}
