//! Runs the libpq clients of `tests/harness/native/libpq_clients.c`, and collects their commits.

use std::collections::HashSet;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, anyhow, ensure};
use cluster_tests::Cluster;
use cluster_tests::cluster::host::{Host, log_file};
use cluster_tests::cluster::member::POSTGRES_PORT;
use cluster_tests::native::{self, Program};
use tempfile::{NamedTempFile, TempPath};

use super::method::{CONNECTION_OPTIONS, PAUSE, POOLED_PAUSE, RETRY_DELAY, SCALE, Size};
use super::session::Session;

/// The clients are not superusers, so they cannot take the connections reserved for a manager.
const SCHEMA: &str = "CREATE ROLE app LOGIN; \
     CREATE TABLE written (writer int, number bigint, PRIMARY KEY (writer, number)); \
     GRANT ALL ON ALL TABLES IN SCHEMA public TO app";

/// Compiles the client program into a temporary file.
pub fn compile() -> Result<TempPath> {
    let file = NamedTempFile::new().context("create a file for the client program")?;
    let path = file.into_temp_path();
    native::compile(Program::LibpqClients, &path)?;
    Ok(path)
}

/// Unix time, the clock that the clients and the logs share.
pub fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// An acknowledged commit.
#[derive(Clone, Copy, Debug)]
pub struct Commit {
    client: u32,
    is_writer: bool,
    number: u64,
    /// When it was acknowledged.
    pub at: Duration,
    /// When its session began.
    pub connected: Duration,
    /// The member that acknowledged it.
    pub member: usize,
}

impl Commit {
    fn parse(line: &str, addresses: &[String], writers: u32) -> Option<Self> {
        let mut words = line.split(' ');
        let client = words.next()?.parse().ok()?;
        Some(Self {
            client,
            is_writer: client < writers,
            number: words.next()?.parse().ok()?,
            at: Duration::from_micros(words.next()?.parse().ok()?),
            connected: Duration::from_micros(words.next()?.parse().ok()?),
            member: words
                .next()
                .and_then(|server| addresses.iter().position(|address| address == server))?,
        })
    }

    /// Whether it is a writer's, and not another client's.
    pub fn is_writer(&self) -> bool {
        self.is_writer
    }
}

/// The running clients. They exit when this value is dropped, because their stdin closes.
pub struct Clients {
    process: Child,
    reader: JoinHandle<Result<()>>,
    commits: Arc<Mutex<Vec<Commit>>>,
}

impl Clients {
    /// Starts the writers, and the other clients of this size.
    pub fn start(cluster: &Cluster, size: Size, writers: u32, program: &Path) -> Result<Self> {
        let members = cluster.members.iter();
        let addresses: Vec<String> = members.map(|member| member.host.address.clone()).collect();
        // Linux shares CPU time between sessions, so the clients get their own.
        let mut command = cluster.clients.command(Path::new("setsid"));
        command.arg(program).arg(format!(
            "host={} port={POSTGRES_PORT} user=app dbname=postgres {CONNECTION_OPTIONS}",
            addresses.join(",")
        ));
        command.args([writers, size.pgbench_clients(), SCALE].map(|count| count.to_string()));
        command.args([PAUSE, RETRY_DELAY].map(|time| time.as_micros().to_string()));
        command.arg(size.pooled_sessions().to_string());
        command.arg(POOLED_PAUSE.as_micros().to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(log_file(&log(cluster))?);
        let mut process = command.spawn().context("start the clients")?;
        let output = process.stdout.take().context("no stdout pipe")?;
        let commits = Arc::new(Mutex::new(Vec::new()));
        let collected = Arc::clone(&commits);
        let reader = std::thread::spawn(move || -> Result<()> {
            for line in BufReader::new(output).lines() {
                let line = line.context("read from the clients")?;
                let commit = Commit::parse(&line, &addresses, writers)
                    .with_context(|| format!("invalid line from the clients: {line}"))?;
                lock(&collected).push(commit);
            }
            Ok(())
        });
        Ok(Self {
            process,
            reader,
            commits,
        })
    }

    /// The newest commit of a writer. Fails if the clients have exited.
    pub fn latest(&self) -> Result<Option<Commit>> {
        ensure!(!self.reader.is_finished(), "the clients have exited");
        let commits = lock(&self.commits);
        Ok(commits.iter().copied().rfind(Commit::is_writer))
    }

    /// The sorted times of the commits that `is_wanted` selects.
    pub fn times(&self, is_wanted: impl Fn(&Commit) -> bool) -> Vec<Duration> {
        let mut times: Vec<Duration> = lock(&self.commits)
            .iter()
            .filter_map(|commit| is_wanted(commit).then_some(commit.at))
            .collect();
        times.sort();
        times
    }

    /// Stops the clients and returns all their commits.
    pub fn stop(mut self) -> Result<Vec<Commit>> {
        drop(self.process.stdin.take());
        let status = self.process.wait().context("wait for the clients")?;
        let joined = self.reader.join();
        joined.map_err(|_| anyhow!("the clients' reader panicked"))??;
        ensure!(status.success(), "the clients ended with {status}");
        let commits = std::mem::take(&mut *lock(&self.commits));
        Ok(commits)
    }
}

fn lock(commits: &Mutex<Vec<Commit>>) -> MutexGuard<'_, Vec<Commit>> {
    commits.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The file with the errors of the first writer.
pub fn log(cluster: &Cluster) -> PathBuf {
    cluster.folder.join("clients.log")
}

/// Creates the clients' role and tables.
pub fn create_tables(cluster: &Cluster, primary: usize, size: Size) -> Result<()> {
    if size == Size::Large {
        let member = &cluster.members[primary];
        let mut pgbench = cluster.clients.command(&member.bin.join("pgbench"));
        pgbench.args(["--initialize", "--quiet", "--username=postgres"]);
        pgbench.arg(format!("--scale={SCALE}"));
        pgbench.arg("-h").arg(&member.host.address).arg("postgres");
        Host::run(pgbench).context("load the pgbench tables")?;
    }
    cluster.sql(primary, SCHEMA).map(drop)
}

/// Removes the rows of earlier clients, which have the same keys.
pub fn clear_rows(cluster: &Cluster, primary: usize, size: Size) -> Result<()> {
    let statement = match size {
        Size::Small | Size::Hundred | Size::Thousand => "TRUNCATE written",
        Size::Large => "TRUNCATE written, pgbench_history",
    };
    cluster.sql(primary, statement).map(drop)
}

/// The number of `commits` whose row the primary lacks.
pub fn count_missing(
    cluster: &Cluster,
    primary: usize,
    size: Size,
    commits: &[Commit],
) -> Result<usize> {
    let session = Session::open(cluster, primary)?;
    let mut rows = session.query(cluster, "SELECT writer || ' ' || number FROM written")?;
    if size == Size::Large {
        rows.extend(session.query(cluster, "SELECT filler::text FROM pgbench_history")?);
    }
    let rows: HashSet<String> = rows.into_iter().collect();
    let is_missing =
        |commit: &&Commit| !rows.contains(&format!("{} {}", commit.client, commit.number));
    Ok(commits.iter().filter(is_missing).count())
}
