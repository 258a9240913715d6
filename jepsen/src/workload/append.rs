//! The list-append workload. Each transaction has one to four reads and appends. Elements are
//! unique, so the longest read of a list shows the order of its writers.
//!
//! Each isolation level has its own table and history.

use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::{Context, Result};
use rand::RngExt as _;

use super::clients::{Client, FinalRead, Workload};
use crate::client::{Outcome, Session, Stage, array};
use crate::history::{Edn, Kind};

/// Number of lists in use at a time.
const ACTIVE: i64 = 4;
/// Average number of elements after which a list is retired, to keep reads short.
const LENGTH: i64 = 40;

/// A transaction isolation level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// Each statement sees the data committed before it began.
    ReadCommitted,
    /// Snapshot isolation in PostgreSQL.
    RepeatableRead,
    /// Equivalent to some serial execution.
    Serializable,
}

impl Isolation {
    /// All levels, weakest first.
    pub const ALL: [Self; 3] = [
        Isolation::ReadCommitted,
        Isolation::RepeatableRead,
        Isolation::Serializable,
    ];

    /// The name used in history file names.
    pub fn as_str(self) -> &'static str {
        match self {
            Isolation::ReadCommitted => "read-committed",
            Isolation::RepeatableRead => "repeatable-read",
            Isolation::Serializable => "serializable",
        }
    }

    fn sql(self) -> String {
        self.as_str().replace('-', " ").to_uppercase()
    }

    fn table(self) -> String {
        format!("append_{}", self.as_str().replace('-', "_"))
    }
}

/// The list-append workload at one isolation level.
pub struct Append {
    isolation: Isolation,
    appended: AtomicI64,
}

/// One step of a transaction.
#[derive(Clone, Copy)]
enum Step {
    Append(i64, i64),
    Read(i64),
}

impl Append {
    /// Creates the workload for `isolation`.
    pub fn new(isolation: Isolation) -> Self {
        Self {
            isolation,
            appended: AtomicI64::new(0),
        }
    }

    /// The key of the first list in use.
    fn first_active(&self) -> i64 {
        self.appended.load(Ordering::SeqCst) / (LENGTH * ACTIVE) * ACTIVE
    }

    fn draw(&self, client: &mut Client) -> Vec<Step> {
        let steps = client.rng.random_range(1..=4);
        let first = self.first_active();
        let step = |_| {
            let key = first + client.rng.random_range(0..ACTIVE);
            if client.rng.random_bool(0.5) {
                Step::Append(key, self.appended.fetch_add(1, Ordering::SeqCst) + 1)
            } else {
                Step::Read(key)
            }
        };
        (0..steps).map(step).collect()
    }

    /// Runs and commits a transaction. Returns its steps with the values read.
    async fn run(&self, session: &Session, steps: &[Step]) -> Result<Vec<Edn>, Outcome> {
        let begin = format!("BEGIN ISOLATION LEVEL {}", self.isolation.sql());
        session.query(Stage::BeforeCommit, &begin).await?;
        let (table, mut done) = (self.isolation.table(), Vec::new());
        for step in steps {
            let sql = match step {
                Step::Append(key, element) => format!(
                    "INSERT INTO {table} VALUES ({key}, ARRAY[{element}]) \
                     ON CONFLICT (k) DO UPDATE SET v = {table}.v || EXCLUDED.v"
                ),
                Step::Read(key) => format!("SELECT v FROM {table} WHERE k = {key}"),
            };
            let rows = session.query(Stage::BeforeCommit, &sql).await?;
            let list = rows.first().map(|row| array(&row[0]));
            let list = list
                .transpose()
                .expect("PostgreSQL returns a valid integer array");
            done.push(encode_step(*step, list.unwrap_or_default()));
        }
        session.query(Stage::Commit, "COMMIT").await?;
        Ok(done)
    }
}

impl Workload for Append {
    fn setup_sql(&self) -> String {
        let table = self.isolation.table();
        format!("CREATE TABLE {table} (k int PRIMARY KEY, v bigint[] NOT NULL)")
    }

    async fn run_one(&self, session: Session, client: &mut Client) -> (Option<Session>, Kind) {
        let steps = self.draw(client);
        let request = steps.iter().map(|step| match step {
            Step::Append(..) => encode_step(*step, Vec::new()),
            Step::Read(key) => read(*key, Edn::Nil),
        });
        let value = Edn::Vector(request.collect());
        let pending = client.recorder.invoke(client.process, "txn", value);
        match self.run(&session, &steps).await {
            Ok(done) => {
                let result = Some(Edn::Vector(done));
                client
                    .recorder
                    .complete(pending, Kind::Ok, result, session.event_fields());
                (Some(session), Kind::Ok)
            }
            Err(Outcome { kind, extra }) => {
                // Roll back before recording the completion, because locks that are still held
                // would affect the observed order.
                let reusable = match kind {
                    Kind::Fail => session.rollback().await,
                    _ => None,
                };
                client.recorder.complete(pending, kind, None, extra);
                (reusable, kind)
            }
        }
    }

    fn final_reads(&self) -> Vec<FinalRead> {
        let keys = 0..self.first_active() + ACTIVE;
        vec![FinalRead {
            f: "txn",
            value: Edn::Vector(keys.map(|key| read(key, Edn::Nil)).collect()),
            sql: format!("SELECT k, v FROM {}", self.isolation.table()),
            read: all_lists,
        }]
    }
}

fn read(key: i64, list: Edn) -> Edn {
    Edn::Vector(vec![Edn::keyword("r"), Edn::Integer(key), list])
}

fn encode_step(step: Step, list: Vec<i64>) -> Edn {
    match step {
        Step::Append(key, element) => Edn::Vector(vec![
            Edn::keyword("append"),
            Edn::Integer(key),
            Edn::Integer(element),
        ]),
        Step::Read(key) => read(key, Edn::integers(list)),
    }
}

fn all_lists(request: &Edn, rows: &[Vec<String>]) -> Result<Edn> {
    let mut lists = std::collections::BTreeMap::new();
    for row in rows {
        lists.insert(row[0].parse::<i64>()?, array(&row[1])?);
    }
    let keys = request
        .elements()
        .context("the final read is not a transaction")?
        .iter();
    let keys = keys.filter_map(|step| step.elements()?.get(1)?.integer());
    let filled = keys.map(|key| {
        let list = lists.remove(&key).unwrap_or_default();
        read(key, Edn::integers(list))
    });
    Ok(Edn::Vector(filled.collect()))
}
