//! Writers and a logical consumer that run for hours. Their logs are read only once.

use std::fs::File;
use std::io::{ErrorKind, Read as _, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::attempts::{self, Attempt, Mark};
use super::installation::{Installation, quote, sources};
use crate::clients::rows::Rows;
use crate::debian::Machine;

/// For each path, as in the program.
const WORKERS: usize = 4;
const PATHS: [&str; 2] = ["address", "pooler"];
const CONSUMER: &str = "consumer";
const INSERTED: &str = "table public.written: INSERT: number[bigint]:";

/// A file that a program appends to.
pub struct Tail {
    path: PathBuf,
    offset: u64,
}

impl Tail {
    pub fn new(path: PathBuf) -> Self {
        Self { path, offset: 0 }
    }

    /// The lines that were completed since the last call.
    pub fn read(&mut self) -> Result<String> {
        let mut file = match File::open(&self.path) {
            // The program has not started yet.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(String::new()),
            other => other.with_context(|| format!("open {}", self.path.display()))?,
        };
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(self.offset))?;
        file.read_to_end(&mut bytes)?;
        let last = bytes.iter().rposition(|byte| *byte == b'\n');
        bytes.truncate(last.map_or(0, |index| index + 1));
        self.offset += bytes.len() as u64;
        Ok(String::from_utf8(bytes)?)
    }
}

/// What the writers on one path saw.
pub struct Outage {
    /// `address` or `pooler`.
    pub path: &'static str,
    /// The longest time without a commit.
    pub gap: Duration,
    /// The message of each failed transaction.
    pub errors: Vec<String>,
}

/// Writers at the primary's address and through the pooler, which insert into the table `written`,
/// and `pg_recvlogical`. [`Self::refresh`] reads what they have done.
pub struct SteadyLoad {
    installation: Installation,
    logs: [Tail; 2],
    changes: Tail,
    /// For each path, the attempts that have ended after `since`.
    attempts: [Vec<Attempt>; 2],
    since: Mark,
    pub acknowledged: Rows,
    pub consumed: Rows,
}

impl SteadyLoad {
    /// Starts a writer at each of `targets`, with numbers from `first`, and the consumer of `slot`.
    pub fn start(
        host: &Machine,
        password: &str,
        targets: [&str; 2],
        first: u64,
        (slot, consumer): (&str, &str),
    ) -> Result<Self> {
        let installation = Installation::create(host, password)?;
        installation.add(&sources!("steady_writer.py"))?;
        let source = quote(consumer);
        let consume = format!("pg_recvlogical -d {source} --slot={slot} --start -f -");
        installation.start(CONSUMER, &consume, consumer)?;
        for (index, (path, target)) in PATHS.into_iter().zip(targets).enumerate() {
            let (first, stride) = (first + (index * WORKERS) as u64, PATHS.len() * WORKERS);
            let write = format!("python3 steady_writer.py {first} {stride}");
            installation.start(path, &write, target)?;
        }
        let tail = |program: &str| Tail::new(installation.path(&format!("{program}.log")));
        Ok(Self {
            logs: PATHS.map(tail),
            changes: tail(CONSUMER),
            attempts: Default::default(),
            since: Mark::now(),
            acknowledged: Rows::new(),
            consumed: Rows::new(),
            installation,
        })
    }

    /// Reads the logs. Fails if a program has exited.
    pub fn refresh(&mut self) -> Result<()> {
        for program in PATHS.into_iter().chain([CONSUMER]) {
            self.installation.ensure_running(program)?;
        }
        self.read_logs()
    }

    /// Stops the programs, and reads the rest of their logs.
    pub fn stop(&mut self) -> Result<()> {
        self.installation.stop()?;
        self.read_logs()
    }

    fn read_logs(&mut self) -> Result<()> {
        for (log, recent) in self.logs.iter_mut().zip(&mut self.attempts) {
            let new = attempts::parse(&log.read()?)?;
            let commits = new.iter().filter(|attempt| attempt.error.is_none());
            self.acknowledged.extend(commits.map(|it| it.number));
            recent.extend(new);
        }
        for change in self.changes.read()?.lines() {
            if let Some(number) = change.strip_prefix(INSERTED) {
                self.consumed.insert(number.parse()?);
            }
        }
        Ok(())
    }

    /// Fails unless every worker has committed a transaction that started after `mark`.
    pub fn require_commits(&mut self, mark: Mark) -> Result<()> {
        self.refresh()?;
        for (path, attempts) in PATHS.into_iter().zip(&self.attempts) {
            for worker in 0..WORKERS {
                let last = attempts.iter().rfind(|it| it.worker == worker);
                ensure!(
                    last.is_some_and(|it| it.error.is_none() && it.start > mark.0),
                    "the last attempt of writer {worker} at the {path} is {last:?}"
                );
            }
        }
        Ok(())
    }

    /// What each path has seen since the last call. Consecutive calls leave out no time.
    pub fn take_outages(&mut self) -> Result<[Outage; 2]> {
        let now = Mark::now();
        self.refresh()?;
        let since = std::mem::replace(&mut self.since, now);
        Ok([0, 1].map(|index| {
            let (past, later) = std::mem::take(&mut self.attempts[index])
                .into_iter()
                .partition::<Vec<_>, _>(|attempt| attempt.end <= now.0);
            self.attempts[index] = later;
            Outage {
                path: PATHS[index],
                gap: attempts::longest_gap(&past, since, now),
                errors: past.into_iter().filter_map(|it| it.error).collect(),
            }
        }))
    }

    /// The last line that the consumer has printed about its connection.
    pub fn consumer_error(&self) -> String {
        let messages = self.installation.read(&format!("{CONSUMER}.stderr"));
        let error = messages.lines().rfind(|line| line.contains("error"));
        error.unwrap_or("none").to_owned()
    }
}
