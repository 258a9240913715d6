//! Records the history for the oracle: clients log in, read and commit on every member, while others
//! ask each member for its health checks and its `status`.

use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::clients::writer::clock;
use cluster_tests::clients::{http, sql};
use cluster_tests::cluster::member::POSTGRES_PORT;
use cluster_tests::faults::private_files::LOCALE;
use cluster_tests::status::Status;
use cluster_tests::{Cluster, WAIT_TIMEOUT, orphans};
use tokio_postgres::Config;

use crate::checker::agreement::{Attempt, CHECKS, Check, Claim, History, Question, Service};

/// The name of the clients' role and of its database.
const APPLICATION: &str = "shop";
/// The limit for a login, a statement or a health check.
const TIMEOUT: Duration = Duration::from_secs(3);
const LOGIN_PAUSE: Duration = Duration::from_millis(400);
const CHECK_PAUSE: Duration = Duration::from_secs(1);
const STATUS_PAUSE: Duration = Duration::from_millis(1500);
/// The size of a row in bytes. Its WAL needs more than one packet.
const ROW_SIZE: usize = 1900;

/// The probes of all members. They stop when this is dropped.
pub struct Probes(Arc<Mutex<History>>);

/// One probe's access to the history.
#[derive(Clone)]
struct Recorder {
    history: Weak<Mutex<History>>,
    member: usize,
}

impl Probes {
    /// Creates the clients' role, database and table.
    pub fn prepare(cluster: &Cluster) -> Result<()> {
        let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
        cluster.sql(primary, &format!("CREATE ROLE {APPLICATION} LOGIN"))?;
        let database =
            format!("CREATE DATABASE {APPLICATION} TEMPLATE template0 LOCALE '{LOCALE}'");
        cluster.sql(primary, &database)?;
        let table = format!(
            "CREATE TABLE probes (id bigint PRIMARY KEY, filler text); \
             ALTER TABLE probes OWNER TO {APPLICATION}"
        );
        cluster.sql_in(primary, APPLICATION, &table)?;
        cluster.wait_replayed(primary, WAIT_TIMEOUT)
    }

    /// The rows that a member has.
    pub fn rows(cluster: &Cluster, member: usize) -> Result<Vec<u64>> {
        let rows = cluster.sql_in(member, APPLICATION, "SELECT id FROM probes")?;
        rows.iter().map(|row| Ok(row.parse()?)).collect()
    }

    /// Starts the probes with an empty history.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let names: Vec<String> = cluster.members.iter().map(|it| it.name.clone()).collect();
        let probes = Self(Arc::default());
        probes.history().members.clone_from(&names);
        for (index, member) in cluster.members.iter().enumerate() {
            let recorder = Recorder {
                history: Arc::downgrade(&probes.0),
                member: index,
            };
            let mut config = cluster.login();
            (config.user, config.database) = (APPLICATION.to_owned(), APPLICATION.to_owned());
            let config = config.config(&member.host.address, POSTGRES_PORT);
            cluster.start_task(recorder.clone().run_clients(config));
            cluster.start_task(recorder.clone().ask_checks(member.http()));
            let mut status = cluster.ctl_command(&["status", "-o", "json"])?;
            status.env("CLUSTERCTL_ENDPOINTS", member.grpc());
            let names = names.clone();
            std::thread::spawn(move || recorder.ask_status(status, &names));
        }
        Ok(probes)
    }

    /// The history so far. The probes wait while it is borrowed.
    pub fn history(&self) -> MutexGuard<'_, History> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

impl Recorder {
    /// Calls `add` with the time, which is read under the lock to keep the history in order.
    /// Returns whether the probe should continue.
    fn record(&self, add: impl FnOnce(&mut History, Duration)) -> bool {
        let Some(history) = self.history.upgrade() else {
            return false;
        };
        let mut history = history.lock().expect("the lock is not poisoned");
        add(&mut history, clock());
        true
    }

    fn record_answers(&self, answers: Vec<(Question, bool, String)>) -> bool {
        self.record(|history, at| {
            let claims = answers.into_iter().map(|(question, is_yes, text)| Claim {
                member: self.member,
                at,
                question,
                is_yes,
                text,
            });
            history.claims.extend(claims);
        })
    }

    async fn run_clients(self, config: Config) {
        loop {
            let (member, began) = (self.member, clock());
            let service = match Box::pin(attempt(&config)).await {
                Ok(service) => service,
                Err(error) if Box::pin(serves_other_database(&config, &error)).await => {
                    Service::DatabaseRefused(first_line(&error))
                }
                Err(error) => Service::Refused(first_line(&error)),
            };
            let add = |history: &mut History, ended| {
                history.attempts.push(Attempt {
                    member,
                    time: began..ended,
                    service,
                });
            };
            if !self.record(add) {
                return;
            }
            tokio::time::sleep(LOGIN_PAUSE).await;
        }
    }

    async fn ask_checks(self, address: String) {
        loop {
            let requests = CHECKS.map(|(check, path)| {
                let address = address.clone();
                // HAProxy sends OPTIONS, and Kubernetes GET.
                let method = if check == Check::Readiness {
                    "GET"
                } else {
                    "OPTIONS"
                };
                let request = async move { http::request(method, &address, path, TIMEOUT).await };
                (check, tokio::spawn(request))
            });
            let (mut answers, mut has_role) = (Vec::new(), false);
            for (check, request) in requests {
                let (is_yes, text) = match request.await {
                    Ok(Ok(reply)) => (reply.status == 200, reply.status.to_string()),
                    Ok(Err(error)) => (false, format!("{error:#}")),
                    // The cluster is being removed.
                    Err(_) => return,
                };
                has_role |= is_yes && matches!(check, Check::Sync | Check::Quorum | Check::Async);
                answers.push((Question::Check(check), is_yes, text));
            }
            answers.push((Question::HasStandbyRole, has_role, "none passes".to_owned()));
            if !self.record_answers(answers) {
                return;
            }
            tokio::time::sleep(CHECK_PAUSE).await;
        }
    }

    fn ask_status(self, mut command: Command, names: &[String]) {
        while self.history.strong_count() > 0 {
            let status = read_status(&mut command);
            let text = match &status {
                Ok(status) => format!("{status}: {}", status.headline()),
                Err(error) => format!("{error:#}"),
            };
            let status = status.ok();
            let answer = |question, is_yes: &dyn Fn(&Status) -> bool| {
                (question, status.as_ref().is_some_and(is_yes), text.clone())
            };
            let mut answers = vec![answer(Question::IsHealthy, &Status::is_healthy)];
            for (member, name) in names.iter().enumerate() {
                answers.extend([
                    answer(Question::AcceptsWrites(member), &|it| {
                        it.accepts_writes(name)
                    }),
                    answer(Question::IsUp(member), &|it| it.is_up(name)),
                ]);
            }
            self.record_answers(answers);
            std::thread::sleep(STATUS_PAUSE);
        }
    }
}

/// Logs in, reads and, on a primary, commits.
async fn attempt(config: &Config) -> Result<Service> {
    let client = sql::connect(config, TIMEOUT).await?;
    let read = "SELECT coalesce(max(id), 0) FROM probes; SELECT pg_is_in_recovery()";
    let values = sql::column(&client, read, TIMEOUT).await?;
    let newest = values[0].parse()?;
    if values[1] == "t" {
        return Ok(Service::Standby { newest });
    }
    let row = u64::try_from(clock().as_micros())?;
    let insert = format!("INSERT INTO probes VALUES ({row}, repeat('x', {ROW_SIZE}))");
    let commit = sql::column(&client, &insert, TIMEOUT).await;
    let commit = commit.map(|_| row).map_err(|error| first_line(&error));
    Ok(Service::Primary { newest, commit })
}

/// Whether the server sent `error`, and lets the same role log in to `postgres`.
async fn serves_other_database(config: &Config, error: &anyhow::Error) -> bool {
    let is_reply = error
        .chain()
        .any(|cause| cause.is::<tokio_postgres::error::DbError>());
    let mut other = config.clone();
    is_reply
        && sql::connect(other.dbname("postgres"), TIMEOUT)
            .await
            .is_ok()
}

/// An error without PostgreSQL's detail and hint.
fn first_line(error: &anyhow::Error) -> String {
    format!("{error:#}").lines().take(1).collect()
}

/// Runs `clusterctl status`, whatever its exit code.
fn read_status(command: &mut Command) -> Result<Status> {
    let output = orphans::output(command).context("could not start clusterctl")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    Status::parse(&String::from_utf8_lossy(&output.stdout))
        .with_context(|| errors.lines().next().unwrap_or_default().to_owned())
}
