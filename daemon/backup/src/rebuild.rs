//! `clusterd-backup rebuild`: a data directory for a member of the cluster, from a backup and the archive, that ends
//! exactly at the target. Whatever starts it later ends there, too, and takes no write before it is promoted.
//!
//! Recovery runs as a standby's and for itself: it never leaves recovery, listens in a private directory only, and is
//! stopped when it is there. One that was killed goes on where it was.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use cluster_backup::folders::{bytes_below, clear};
use cluster_backup::rebuilt::{Planned, Rebuilt, Said};
use cluster_backup::restore::{self, Plan, Target, Wanted};
use cluster_backup::tablespaces::{self, Homes};
use cluster_backup::{Repository, holds, settle};
use cluster_core::model::restore::READY;
use cluster_core::model::{Lsn, TimelineId};
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use crate::member_flags::MemberFlags;
use crate::trial::{lines, output};
use crate::verify_command::orphaned;
use crate::{Place, TargetFlags, Unlock, confined, sandbox, who};

/// How often the server is asked.
const LOOK: Duration = Duration::from_millis(200);
/// How often it is told how far it is.
const TELL_EVERY: Duration = Duration::from_secs(2);
/// Recovery asks the archive again after 200 ms: longer at one place means that there is no more.
const STANDS_STILL: Duration = Duration::from_millis(1500);
/// A server that runs is asked so often before it is said not to answer.
const UNANSWERED: u32 = 300;

/// In a data directory whose backup is unpacked and whose recovery is not over.
const BEGUN: &str = "clusterd-rebuild.json";

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    repository: Place,
    #[command(flatten)]
    unlock: Unlock,
    /// System identifier of the database; without it the only one there is.
    #[arg(long)]
    database: Option<u64>,
    #[command(flatten)]
    target: TargetFlags,
    /// From this backup; without it the newest that was complete before the target.
    #[arg(long)]
    backup: Option<String>,
    /// Where to, absolute. What lies there is removed, unless it is of the same purpose.
    #[arg(long)]
    pub into: PathBuf,
    /// Where PostgreSQL's programs are.
    #[arg(long)]
    pub bin_dir: PathBuf,
    /// What it is for: one that was killed goes on with what it had.
    #[arg(long, default_value = "")]
    purpose: String,
    /// The life of the data directory.
    #[arg(long, default_value_t = 0)]
    life: u32,
    /// How long more WAL is waited for at the end of the archive.
    #[arg(long, default_value = "0s", value_parser = who::duration)]
    patience: Duration,
    #[command(flatten)]
    pub member: MemberFlags,
    /// Only say what would be done.
    #[arg(long)]
    dry_run: bool,
    /// Does not end with its standard input.
    #[arg(long)]
    unattended: bool,
}

/// What is kept while recovery runs.
#[derive(Serialize, Deserialize)]
struct Begun {
    purpose: String,
    backup: String,
    along: TimelineId,
}

/// Runs it. Ends when standard input does, or when it is told to.
pub async fn rebuild(flags: &Flags) -> Result<()> {
    ensure!(flags.into.is_absolute(), "--into is not absolute");
    let repository = flags.repository.open(&flags.unlock)?;
    let target = crate::target(&flags.target)?;
    if flags.dry_run {
        // The place itself may hold what an earlier one has left.
        let into = flags.into.with_extension("planned");
        let plan = plan(flags, &repository, &target, &into).await?;
        return say(&Said::Plan(planned(&plan)));
    }
    if let Some(ready) = read::<Rebuilt>(&flags.into.join(READY))
        && ready.purpose == flags.purpose
    {
        return say(&Said::Done(ready));
    }
    let sockets = tempfile::tempdir().context("a directory for a socket")?;
    let server = Server {
        bin_dir: &flags.bin_dir,
        data: &flags.into,
        sockets: sockets.path(),
        is_beside_tablespaces: flags.member.is_beside_tablespaces(&flags.into),
    };
    // What a killed one has left running.
    server.stop("immediate").await?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let ended = tokio::select! {
        ended = make(flags, &repository, &target, &server) => ended,
        _ = interrupt.recv() => Err(anyhow::anyhow!("it was interrupted")),
        _ = terminate.recv() => Err(anyhow::anyhow!("it was told to end")),
        () = orphaned(!flags.unattended) => Err(anyhow::anyhow!("whoever started it is gone")),
    };
    if ended.is_err() {
        server.stop("immediate").await?;
    }
    say(&Said::Done(ended?))
}

async fn plan(
    flags: &Flags,
    repository: &Repository,
    target: &Target,
    into: &Path,
) -> Result<Plan> {
    let waldump = flags.bin_dir.join("pg_waldump");
    let own = flags.member.own();
    let asked = Wanted {
        target: target.clone(),
        database: Some(crate::database_of(repository, flags.database).await?),
        backup: flags.backup.as_deref(),
        into,
        waldump: Some(&waldump),
        homes: own.as_ref().map_or(Homes::Inside, Homes::Own),
    };
    Ok(restore::plan(repository, asked).await?)
}

fn planned(plan: &Plan) -> Planned {
    Planned {
        backup: plan.backup.id.clone(),
        complete_unix_ms: plan.backup.ended_unix_ms,
        timeline: plan.timeline,
        bytes: plan.bytes,
        passed_over: plan.passed_over.clone(),
    }
}

/// One line.
pub fn say(said: &Said) -> Result<()> {
    println!("{}", serde_json::to_string(said)?);
    Ok(())
}

fn read<T: serde::de::DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

async fn make(
    flags: &Flags,
    repository: &Repository,
    target: &Target,
    server: &Server<'_>,
) -> Result<Rebuilt> {
    let begun = read::<Begun>(&flags.into.join(BEGUN)).filter(|it| it.purpose == flags.purpose);
    let begun = match begun {
        Some(begun) => begun,
        None => unpack(flags, repository, target).await?,
    };
    let before = tablespaces::linked(&flags.into);
    let mut allowed = Vec::new();
    let at = loop {
        server.configure()?;
        let arrived = match server.start(&allowed).await {
            Ok(()) => server.arrive(target, flags.patience).await,
            Err(error) => Err(error),
        };
        match arrived {
            Ok(at) => break at,
            Err(error) => {
                let next = flags.member.may_create(&flags.into, &server.log());
                // One that was allowed and did not help would be tried for ever.
                let next = next.filter(|place| !allowed.contains(place));
                allowed.push(next.ok_or(error)?);
            }
        }
    };
    server.stop("fast").await?;
    tablespaces::forget_left(&before, &flags.into)?;
    // Segments that were fetched ahead of recovery.
    let _ = std::fs::remove_dir_all(flags.into.join("pg_wal").join(restore::AHEAD));
    let timeline = settle::end_at(&flags.into, begun.along, at.replayed)?;
    // Nothing of how it got there must reach the member's own server.
    write(&flags.into.join("postgresql.auto.conf"), "")?;
    let ready = Rebuilt {
        purpose: begun.purpose,
        life: flags.life,
        backup: begun.backup,
        timeline,
        end: at.replayed,
        newest_commit_unix_ms: at.newest_commit_unix_ms,
    };
    let _ = std::fs::remove_file(flags.into.join(BEGUN));
    write(&flags.into.join(READY), &serde_json::to_string(&ready)?)?;
    Ok(ready)
}

/// A copy that runs and stays where it was asked to be; from which backup it is.
pub async fn stand(flags: &Flags, server: &Server<'_>) -> Result<(String, At)> {
    let repository = flags.repository.open(&flags.unlock)?;
    let target = crate::target(&flags.target)?;
    let begun = unpack(flags, &repository, &target).await?;
    server.configure()?;
    server.start(&[]).await?;
    let at = server.arrive(&target, flags.patience).await?;
    // At the end of the archive there will be more.
    server.ask("SELECT pg_wal_replay_pause()").await?;
    Ok((begun.backup, at))
}

async fn unpack(flags: &Flags, repository: &Repository, target: &Target) -> Result<Begun> {
    tablespaces::forget(&flags.into)?;
    clear(&flags.into).with_context(|| format!("clear {}", flags.into.display()))?;
    let plan = plan(flags, repository, target, &flags.into).await?;
    say(&Said::Plan(planned(&plan)))?;
    sandbox::require(&flags.bin_dir, plan.backup.major)?;
    let lease = who::lease_of_restore(repository, &plan.backup).await?;
    let (place, unlock) = (&flags.repository, &flags.unlock);
    let database = plan.backup.database;
    let fetch = crate::fetch_command::command_line(place, unlock, database, plan.timeline)?;
    let work = restore::perform(repository, &plan, &fetch);
    tokio::pin!(work);
    let mut tick = tokio::time::interval(TELL_EVERY);
    loop {
        tokio::select! {
            done = &mut work => break done?,
            _ = tick.tick() => {
                let into = flags.into.clone();
                let done = tokio::task::spawn_blocking(move || bytes_below(&into)).await?;
                say(&Said::Step(format!(
                    "unpacks backup {}: {done} of {} bytes",
                    plan.backup.id, plan.bytes
                )))?;
            }
        }
    }
    // Recovery needs the archive from here on; a pruning leaves what leads to the newest backups.
    if let Some(lease) = lease {
        holds::give_back(repository, plan.backup.database, &lease.id).await;
    }
    let begun = Begun {
        purpose: flags.purpose.clone(),
        backup: plan.backup.id.clone(),
        along: plan.timeline,
    };
    write(&flags.into.join(BEGUN), &serde_json::to_string(&begun)?)?;
    Ok(begun)
}

/// The server that replays.
pub struct Server<'a> {
    /// PostgreSQL's programs.
    pub bin_dir: &'a Path,
    /// Its data directory.
    pub data: &'a Path,
    /// Where its socket is.
    pub sockets: &'a Path,
    /// The server whose place it takes runs, and has some.
    pub is_beside_tablespaces: bool,
}

/// Where it is.
pub struct At {
    is_paused: bool,
    /// How far it has replayed.
    pub replayed: Lsn,
    /// The archive has nothing more now.
    is_out_of_wal: bool,
    /// Unix milliseconds; none: nothing was after the backup.
    pub newest_commit_unix_ms: Option<i64>,
}

impl Server<'_> {
    /// As a standby that follows nobody, over what the restore has written: the last one counts.
    fn configure(&self) -> Result<()> {
        let path = self.data.join("postgresql.auto.conf");
        let text = std::fs::read_to_string(&path).context("read the copy's settings")?;
        let (text, _) = text.split_once(OWN).unwrap_or((&text, ""));
        let sockets = self.sockets.display().to_string().replace('\'', "''");
        write(
            &path,
            &format!(
                "{text}{OWN}unix_socket_directories = '{sockets}'\nwal_retrieve_retry_interval = '200ms'\n\
                 hot_standby = on\nlc_messages = 'C'\n"
            ),
        )?;
        let _ = std::fs::remove_file(self.data.join("recovery.signal"));
        write(&self.data.join("standby.signal"), "")
    }

    fn log(&self) -> PathBuf {
        self.data.join("restore.log")
    }

    fn pg_ctl(&self) -> Command {
        let mut command = Command::new(self.bin_dir.join("pg_ctl"));
        command.arg("-D").arg(self.data);
        command
    }

    /// `allowed`: where else it may write.
    async fn start(&self, allowed: &[PathBuf]) -> Result<()> {
        let _ = std::fs::remove_file(self.log());
        let program = self.bin_dir.join("pg_ctl");
        // What was set aside, or still runs here, has tablespaces where recovery would create those that the backup does not know.
        let own = tablespaces::linked(self.data);
        let below = own.values().chain(allowed).map(PathBuf::as_path);
        let below: Vec<&Path> = below.chain([self.data, self.sockets]).collect();
        let mut command = Command::from(confined::command(
            &program,
            &below,
            self.is_beside_tablespaces,
        )?);
        command.arg("-D").arg(self.data);
        command.args(["-w", "-t", "86400", "-l"]).arg(self.log());
        let started = output(command.arg("start")).await?;
        let log = self.log();
        ensure!(started.status.success(), "{}", sandbox::why_it_ended(&log));
        Ok(())
    }

    /// Stops it, if it runs.
    pub async fn stop(&self, mode: &str) -> Result<()> {
        if !self.data.join("postmaster.pid").exists() {
            return Ok(());
        }
        let mut command = self.pg_ctl();
        let stopped = output(command.args(["-w", "-t", "86400", "-m", mode, "stop"])).await?;
        let is_running = output(self.pg_ctl().arg("status")).await?.status.success();
        let said = || lines("pg_ctl stop", &stopped).join("; ");
        ensure!(!is_running, "{}", said());
        Ok(())
    }

    /// Waits until recovery is where it is to end.
    async fn arrive(&self, target: &Target, patience: Duration) -> Result<At> {
        let (mut place, mut since, mut told) = (Lsn::ZERO, Instant::now(), Instant::now());
        let mut unanswered = 0;
        loop {
            tokio::time::sleep(LOOK).await;
            let at = match self.look().await {
                Ok(at) => at,
                Err(_) if unanswered < UNANSWERED => {
                    unanswered += 1;
                    self.require_running().await?;
                    continue;
                }
                Err(error) => return Err(error.context("the copy runs and does not answer")),
            };
            unanswered = 0;
            if at.is_paused {
                self.require_target(target, &at)?;
                return Ok(at);
            }
            if at.replayed != place {
                (place, since) = (at.replayed, Instant::now());
            }
            let is_at_end = at.is_out_of_wal && since.elapsed() >= STANDS_STILL;
            if is_at_end && *target == Target::Latest {
                return Ok(at);
            }
            if is_at_end && since.elapsed() >= patience {
                bail!(
                    "the archive ends at {}, {}, and {target} is not in it",
                    at.replayed,
                    newest(&at)
                );
            }
            if told.elapsed() >= TELL_EVERY {
                told = Instant::now();
                let waits = if is_at_end {
                    "; waits for the archive"
                } else {
                    ""
                };
                say(&Said::Step(format!(
                    "replays: at {}, {}; up to {target}{waits}",
                    at.replayed,
                    newest(&at)
                )))?;
            }
        }
    }

    async fn require_running(&self) -> Result<()> {
        let status = output(self.pg_ctl().arg("status")).await?;
        let log = self.log();
        ensure!(status.status.success(), "{}", sandbox::why_it_ended(&log));
        Ok(())
    }

    /// That replay has stopped is not that it stopped at the target: it also does where a parameter is too low.
    fn require_target(&self, target: &Target, at: &At) -> Result<()> {
        let log = sandbox::read_log(&self.log()).context("read the server log")?;
        let stopped = log.lines().any(|line| line.contains("recovery stopping "));
        ensure!(
            stopped,
            "recovery paused at {} before {target}: {}",
            at.replayed,
            sandbox::why_it_ended(&self.log())
        );
        let is_behind = match target {
            Target::Lsn(wanted) => at.replayed < *wanted,
            Target::Time(wanted) => at
                .newest_commit_unix_ms
                .is_some_and(|commit| commit > wanted.as_millisecond()),
            Target::Latest | Target::Xid(_) | Target::Name(_) => false,
        };
        ensure!(
            !is_behind,
            "recovery stopped at {}, {}: that is not {target}",
            at.replayed,
            newest(at)
        );
        Ok(())
    }

    async fn ask(&self, sql: &str) -> Result<String> {
        let mut command = Command::new(self.bin_dir.join("psql"));
        command.args(["-X", "-A", "-t", "-w", "-c", sql]);
        let sockets = self.sockets.display();
        command.arg(format!("host={sockets} port=5432 dbname=postgres"));
        let said = output(&mut command).await?;
        ensure!(said.status.success(), "{}", lines("psql", &said).join("; "));
        Ok(String::from_utf8_lossy(&said.stdout).trim().to_owned())
    }

    async fn look(&self) -> Result<At> {
        const SQL: &str = "SELECT pg_is_wal_replay_paused(), coalesce(pg_last_wal_replay_lsn(), '0/0'), \
            coalesce((SELECT wait_event = 'RecoveryRetrieveRetryInterval' FROM pg_stat_activity \
            WHERE backend_type = 'startup'), false), \
            floor(extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::bigint";
        let text = self.ask(SQL).await?;
        let words: Vec<&str> = text.split('|').collect();
        let [paused, replayed, out_of_wal, newest] = words[..] else {
            bail!("it says `{text}`");
        };
        Ok(At {
            is_paused: paused == "t",
            replayed: replayed.parse()?,
            is_out_of_wal: out_of_wal == "t",
            newest_commit_unix_ms: newest.parse().ok(),
        })
    }
}

/// What follows is ours, and written anew with every start.
const OWN: &str = "# For as long as it is restored.\n";

fn newest(at: &At) -> String {
    match at.newest_commit_unix_ms {
        Some(commit) => format!("newest commit {}", restore::moment(commit)),
        None => "no commit behind the backup".to_owned(),
    }
}
