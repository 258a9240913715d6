//! Runs the clients of one workload and records their shared history.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cluster_tests::{Cluster, wait_until};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::WorkloadOptions;
use crate::client::{Outcome, Servers, Session, Stage};
use crate::history::{Edn, Event, Kind, Recorder};

/// Minimum pause between a client's operations, which leaves CPU time for failovers on a small
/// machine.
const MIN_PAUSE: Duration = Duration::from_millis(20);
/// How long to wait for running operations when stopping. Later ones have an unknown outcome.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The operations of a workload.
pub trait Workload: Send + Sync + 'static {
    /// The SQL that creates the tables and initial rows.
    fn setup_sql(&self) -> String;

    /// Runs one operation. Returns the session if it is reusable, and the outcome.
    fn run_one(
        &self,
        session: Session,
        client: &mut Client,
    ) -> impl Future<Output = (Option<Session>, Kind)> + Send;

    /// The reads to run after all clients have stopped.
    fn final_reads(&self) -> Vec<FinalRead>;
}

/// A read that runs on every member at the end of the run.
pub struct FinalRead {
    /// The operation's name in the history.
    pub f: &'static str,
    /// The value of the invocation event.
    pub value: Edn,
    /// The query.
    pub sql: String,
    /// Converts the invocation value and the result rows to the completion value.
    pub read: fn(&Edn, &[Vec<String>]) -> Result<Edn>,
}

/// The state of one client.
pub struct Client {
    /// The workload's recorder.
    pub recorder: Arc<Recorder>,
    /// The current process number.
    pub process: i64,
    /// The number of sessions opened so far.
    pub sessions: i64,
    /// The pause between operations.
    pub pause: Duration,
    /// The client's random number generator.
    pub rng: StdRng,
}

impl Client {
    /// Runs and records one autocommit or read-only statement. `read` converts the rows to the
    /// result; `None` records a `fail`, meaning that the statement had no effect.
    pub async fn statement(
        &mut self,
        session: Session,
        stage: Stage,
        (f, value): (&'static str, Edn),
        sql: &str,
        read: impl FnOnce(&[Vec<String>]) -> Option<Edn>,
    ) -> (Option<Session>, Kind) {
        let pending = self.recorder.invoke(self.process, f, value);
        match session.query(stage, sql).await {
            Ok(rows) => {
                let result = read(&rows);
                let kind = if result.is_some() {
                    Kind::Ok
                } else {
                    Kind::Fail
                };
                let mut fields = session.event_fields();
                fields.push(("session".to_owned(), Edn::Integer(self.sessions)));
                self.recorder.complete(pending, kind, result, fields);
                (Some(session), kind)
            }
            Err(Outcome { kind, extra }) => {
                self.recorder.complete(pending, kind, None, extra);
                (None, kind)
            }
        }
    }
}

impl Client {
    /// Runs autocommit statements in order, stopping at the first that is not acknowledged. Each
    /// completion repeats its invocation value.
    pub async fn run_sequence(
        &mut self,
        session: Session,
        steps: Vec<(&'static str, Edn, String)>,
    ) -> (Option<Session>, Kind) {
        let mut current = session;
        for (f, value, sql) in steps {
            let request = (f, value.clone());
            let ended = self.statement(current, Stage::Commit, request, &sql, |_| Some(value));
            current = match ended.await {
                (Some(session), Kind::Ok) => session,
                ended => return ended,
            };
        }
        (Some(current), Kind::Ok)
    }
}

/// The running clients of one workload.
pub struct ClientGroup {
    name: String,
    recorder: Arc<Recorder>,
    /// The stop flag. Each client holds a reference until it exits.
    stopping: Arc<AtomicBool>,
    final_reads: Box<dyn Fn() -> Vec<FinalRead>>,
}

impl ClientGroup {
    /// Creates the tables and starts `clients` clients that follow the primary.
    ///
    /// # Errors
    /// There is no primary, or the tables could not be created.
    pub fn start<W: Workload>(
        cluster: &Cluster,
        name: &str,
        work: Arc<W>,
        clients: u64,
        options: WorkloadOptions,
    ) -> Result<Self> {
        let [primary] = cluster.primaries()[..] else {
            bail!("no primary: {}", cluster.describe())
        };
        cluster
            .sql(primary, &work.setup_sql())
            .context("could not create the workload's tables")?;
        let reader = work.clone();
        let group = Self {
            name: name.to_owned(),
            recorder: Arc::default(),
            stopping: Arc::default(),
            final_reads: Box::new(move || reader.final_reads()),
        };
        let servers = Servers::of(cluster);
        for number in 0..clients {
            let client = group.client(options, number << 8);
            let (servers, work, stopping) = (servers.clone(), work.clone(), group.stopping.clone());
            cluster.start_task(async move {
                let mut turn = usize::try_from(number).unwrap_or(0);
                let mut client = client;
                while !stopping.load(Ordering::SeqCst) {
                    if let Some(session) = servers.primary(&mut turn).await {
                        run_session(&*work, session, &mut client, &stopping).await;
                    }
                }
            });
        }
        Ok(group)
    }

    /// Starts one more client for each PostgreSQL server, pinned to it regardless of its role.
    pub fn add_on_each<W: Workload>(
        &mut self,
        cluster: &Cluster,
        work: Arc<W>,
        options: WorkloadOptions,
    ) {
        let servers = Servers::of(cluster);
        for index in 0..servers.len() {
            let client = self.client(options, (index as u64) << 16);
            let servers = servers.only(index);
            let (work, stopping) = (work.clone(), self.stopping.clone());
            cluster.start_task(async move {
                let (mut turn, mut client) = (0, client);
                while !stopping.load(Ordering::SeqCst) {
                    if let Some(session) = servers.any(&mut turn).await {
                        run_session(&*work, session, &mut client, &stopping).await;
                    }
                }
            });
        }
    }

    /// The number of successful operations so far.
    pub fn count_ok(&self) -> usize {
        self.recorder.count_ok()
    }

    /// Stops the clients. Operations still running after the timeout get no completion event.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        let ended = wait_until(
            "the clients to stop",
            STOP_TIMEOUT,
            || match Arc::strong_count(&self.stopping) {
                1 => Ok(()),
                references => Err(format!("{} still running", references - 1)),
            },
        );
        if let Err(error) = ended {
            eprintln!("           {}: {error:#}", self.name);
        }
    }

    /// Runs the final reads on every member. The standbys must have caught up.
    ///
    /// # Errors
    /// A member could not be queried.
    pub fn read_all(&self, cluster: &Cluster) -> Result<()> {
        for (index, member) in cluster.members.iter().enumerate() {
            if member.is_witness {
                continue;
            }
            let servers = Servers::of(cluster).only(index);
            let (recorder, reads) = (self.recorder.clone(), (self.final_reads)());
            let done = cluster.run(async move {
                let session = servers.any(&mut 0).await.context("could not connect")?;
                let session = session.with_timeout(cluster_tests::WAIT_TIMEOUT);
                let process = recorder.process();
                for read in reads {
                    let pending = recorder.invoke(process, read.f, read.value.clone());
                    let rows = session.query(Stage::BeforeCommit, &read.sql).await;
                    let rows =
                        rows.map_err(|outcome| anyhow::anyhow!("{}: {outcome:?}", read.sql))?;
                    let result = (read.read)(&read.value, &rows)?;
                    let mut fields = session.event_fields();
                    fields.push(("final".to_owned(), Edn::Bool(true)));
                    recorder.complete(pending, Kind::Ok, Some(result), fields);
                }
                anyhow::Ok(())
            });
            done.with_context(|| {
                format!(
                    "could not run the final reads of {} on {}",
                    self.name, member.name
                )
            })?;
        }
        Ok(())
    }

    /// Returns the workload's name and its events.
    pub fn into_history(self) -> (String, Vec<Event>) {
        (self.name, self.recorder.events())
    }

    fn client(&self, options: WorkloadOptions, number: u64) -> Client {
        Client {
            pause: options.pause.max(MIN_PAUSE),
            process: self.recorder.process(),
            recorder: self.recorder.clone(),
            sessions: 0,
            rng: StdRng::seed_from_u64(options.seed ^ number),
        }
    }
}

async fn run_session<W: Workload>(
    work: &W,
    session: Session,
    client: &mut Client,
    stopping: &AtomicBool,
) {
    client.sessions += 1;
    let mut current = Some(session);
    while let Some(session) = current.take() {
        if stopping.load(Ordering::SeqCst) || session.is_closed() {
            return;
        }
        let (reusable, kind) = work.run_one(session, client).await;
        if kind == Kind::Info {
            // The operation may never complete, so its process number cannot be reused.
            client.process = client.recorder.process();
        }
        current = reusable;
        tokio::time::sleep(client.pause).await;
    }
}
