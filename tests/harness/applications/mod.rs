//! Applications on a Debian 13 host: four drivers, each with its usual pool at its default settings.
//!
//! Each driver has two workers, which start five transactions a second and never repeat one. Every
//! transaction inserts a row with parameters, and every second one also reads it before it commits.

mod attempts;
mod frameworks;
mod installation;
mod prober;
mod steady;

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Result, ensure};

use self::attempts::{Attempt, longest_stall};
use self::installation::Installation;
use crate::debian::Machine;
use crate::{WAIT_TIMEOUT, wait_until};

pub use self::attempts::Mark;
pub use self::frameworks::Frameworks;
pub use self::installation::{quote, trust};
pub use self::prober::Prober;
pub(crate) use self::steady::{Outage, SteadyLoad, Tail};

/// The names of the drivers, in the order of every result.
pub const DRIVERS: [&str; 4] = ["psycopg", "asyncpg", "node-postgres", "JDBC"];
/// For each driver, as in the programs.
const WORKERS: usize = 2;

/// The options shorten the start, which includes compiling the source.
const JAVA: &str = "java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp /usr/share/java/postgresql.jar:\
    /usr/share/java/HikariCP.jar:/usr/share/java/slf4j-api.jar:/usr/share/java/slf4j-simple.jar";

/// One address of the database `app`, in each driver's notation. The user is `app`.
#[derive(Clone, Debug)]
pub struct Target {
    /// For psycopg.
    pub libpq: String,
    /// For asyncpg and node-postgres. psycopg also uses it, to create and check the table.
    pub url: String,
    /// For JDBC.
    pub jdbc: String,
    /// The user's password.
    pub password: String,
}

/// What one driver's workers saw.
#[derive(Clone, Debug)]
pub struct Observed {
    /// One of [`DRIVERS`].
    pub driver: &'static str,
    /// The message of each failed transaction.
    pub errors: Vec<String>,
    /// The longest time for which a worker tried to commit, including a stall that has not ended.
    pub longest_stall: Duration,
}

/// The running client programs. They end with their host at the latest.
#[derive(Debug)]
pub struct Applications {
    installation: Installation,
    url: String,
}

impl Applications {
    /// Creates a table, starts the programs on `host`, and waits until every worker has committed.
    pub fn start(host: &Machine, target: &Target) -> Result<Applications> {
        let installation = Installation::create(host, &target.password)?;
        let create = format!(
            "CREATE TABLE {} (driver text, worker int, number int, \
             PRIMARY KEY (driver, worker, number))",
            installation.name
        );
        installation.query(&target.url, &create)?;
        let programs = [
            ("python3 psycopg_client.py", &target.libpq),
            ("python3 asyncpg_client.py", &target.url),
            ("/opt/node/bin/node node_client.js", &target.url),
            (&format!("{JAVA} HikariClient.java"), &target.jdbc),
        ];
        for (driver, (command, target)) in DRIVERS.into_iter().zip(programs) {
            installation.start(driver, command, target)?;
        }
        let url = target.url.clone();
        let applications = Self { installation, url };
        applications.wait_for_commits()?;
        Ok(applications)
    }

    /// Waits until every worker has committed a transaction that started after this call.
    pub fn wait_for_commits(&self) -> Result<()> {
        let called = self.mark();
        wait_until("every worker commits", WAIT_TIMEOUT, || {
            match self.lacking_commits(&called, 1) {
                Ok(drivers) if !drivers.is_empty() => Err(self.describe(&called, &drivers)),
                other => Ok(other.map(drop)),
            }
        })?
    }

    /// The drivers with a worker that has not committed `count` consecutive transactions since `mark`.
    pub fn lacking_commits(&self, mark: &Mark, count: usize) -> Result<Vec<&'static str>> {
        let mut lacking = Vec::new();
        for driver in DRIVERS {
            let attempts = self.attempts(driver)?;
            let has_commits = |worker| {
                let own = of_worker(&attempts, worker).filter(|it| it.start > mark.0);
                let own: Vec<_> = own.collect();
                own.split(|it| it.error.is_some())
                    .any(|commits| commits.len() >= count)
            };
            if !(0..WORKERS).all(has_commits) {
                lacking.push(driver);
            }
        }
        Ok(lacking)
    }

    /// The start of a time window.
    pub fn mark(&self) -> Mark {
        Mark::now()
    }

    /// What each driver has seen from `mark` until now.
    pub fn since(&self, mark: &Mark) -> Result<Vec<Observed>> {
        let now = Mark::now();
        let observe = |driver| {
            let attempts = self.attempts(driver)?;
            let stalls = (0..WORKERS).map(|n| longest_stall(of_worker(&attempts, n), *mark, now));
            let recent = attempts.iter().filter(|attempt| attempt.end >= mark.0);
            Ok(Observed {
                driver,
                errors: recent.filter_map(|it| it.error.clone()).collect(),
                longest_stall: stalls.max().unwrap_or_default(),
            })
        };
        DRIVERS.into_iter().map(observe).collect()
    }

    /// Stops the programs, and fails unless every acknowledged row exists.
    pub fn finish(&self) -> Result<()> {
        self.installation.stop()?;
        self.require_rows()
    }

    /// Fails unless every row exists that has been acknowledged so far.
    pub fn require_rows(&self) -> Result<()> {
        let mut lost = Vec::new();
        for driver in DRIVERS {
            let attempts = self.installation.attempts(driver)?.into_iter();
            let acknowledged = attempts.filter(|attempt| attempt.error.is_none());
            lost.extend(acknowledged.map(|it| format!("{driver} {} {}", it.worker, it.number)));
        }
        let select = format!("TABLE {}", self.installation.name);
        let rows = self.installation.query(&self.url, &select)?;
        let rows: HashSet<&str> = rows.lines().collect();
        lost.retain(|row| !rows.contains(row.as_str()));
        ensure!(lost.is_empty(), "acknowledged rows are lost: {lost:?}");
        Ok(())
    }

    fn attempts(&self, driver: &str) -> Result<Vec<Attempt>> {
        self.installation.ensure_running(driver)?;
        self.installation.attempts(driver)
    }

    /// Says why `drivers` have not committed since `mark`.
    fn describe(&self, mark: &Mark, drivers: &[&str]) -> String {
        let reason = |driver: &&str| {
            let attempts = self.attempts(driver).unwrap_or_default();
            let recent = attempts.into_iter().filter(|it| it.end >= mark.0);
            let error = recent.rev().find_map(|it| it.error);
            format!("{driver}: {}", error.as_deref().unwrap_or("no reply"))
        };
        drivers.iter().map(reason).collect::<Vec<_>>().join("; ")
    }
}

fn of_worker(attempts: &[Attempt], worker: usize) -> impl Iterator<Item = &Attempt> {
    attempts.iter().filter(move |it| it.worker == worker)
}
