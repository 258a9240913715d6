//! The set-full workload: adds to sets and reads them continuously on the primary.
//!
//! In the cancel variant, clients cancel their inserts, usually during the commit.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use rand::RngExt as _;

use super::clients::{Client, FinalRead, Workload};
use crate::client::{Session, Stage};
use crate::history::{Edn, Kind};

/// Number of operations after which a new set is started.
const OPERATIONS: i64 = 200;
/// Upper bound of the random delay before a cancel request, chosen so that most requests arrive
/// during the commit.
const CANCELLED_WITHIN_US: u64 = 4_000;

/// The set-full or cancel workload.
pub struct SetFull {
    begun: AtomicI64,
    table: &'static str,
    cancels: bool,
}

impl SetFull {
    /// Creates the workload without cancellation.
    pub fn new() -> Self {
        Self {
            begun: AtomicI64::new(0),
            table: "set_full",
            cancels: false,
        }
    }

    /// Creates the workload that cancels every insert still running after a short random delay.
    pub fn cancelled() -> Self {
        Self {
            table: "cancelled",
            cancels: true,
            ..Self::new()
        }
    }

    fn select(&self, key: i64) -> String {
        format!("SELECT v FROM {} WHERE k = {key} ORDER BY v", self.table)
    }
}

impl Workload for SetFull {
    fn setup_sql(&self) -> String {
        format!(
            "CREATE TABLE {} (k int NOT NULL, v int NOT NULL, PRIMARY KEY (k, v))",
            self.table
        )
    }

    async fn run_one(&self, session: Session, client: &mut Client) -> (Option<Session>, Kind) {
        let begun = self.begun.fetch_add(1, Ordering::SeqCst);
        let newest = begun / OPERATIONS;
        if client.rng.random_bool(0.5) {
            // Usually read the current set, and sometimes an older one to check that it lost
            // nothing.
            let key = if client.rng.random_bool(0.2) {
                client.rng.random_range(0..=newest)
            } else {
                newest
            };
            let request = ("read", keyed(key, Edn::Nil));
            let read = |rows: &[Vec<String>]| Some(keyed(key, elements(rows).ok()?));
            let session = session.cancelling(None);
            return client
                .statement(
                    session,
                    Stage::BeforeCommit,
                    request,
                    &self.select(key),
                    read,
                )
                .await;
        }
        let sql = format!("INSERT INTO {} VALUES ({newest}, {begun})", self.table);
        let value = keyed(newest, Edn::Integer(begun));
        let request = ("add", value.clone());
        let after = Duration::from_micros(client.rng.random_range(0..CANCELLED_WITHIN_US));
        let session = session.cancelling(self.cancels.then_some(after));
        let read = |_: &[Vec<String>]| Some(value);
        client
            .statement(session, Stage::Commit, request, &sql, read)
            .await
    }

    fn final_reads(&self) -> Vec<FinalRead> {
        let newest = self.begun.load(Ordering::SeqCst) / OPERATIONS;
        let read = |key| FinalRead {
            f: "read",
            value: keyed(key, Edn::Nil),
            sql: self.select(key),
            read: |request, rows| {
                let key = request.elements().and_then(|pair| pair.first()?.integer());
                Ok(keyed(
                    key.context("the final read has no key")?,
                    elements(rows)?,
                ))
            },
        };
        (0..=newest).map(read).collect()
    }
}

fn keyed(key: i64, value: Edn) -> Edn {
    Edn::Vector(vec![Edn::Integer(key), value])
}

fn elements(rows: &[Vec<String>]) -> Result<Edn> {
    let numbers = rows.iter().map(|row| Ok(row[0].parse()?));
    Ok(Edn::integers(numbers.collect::<Result<Vec<i64>>>()?))
}
