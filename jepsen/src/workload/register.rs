//! The register workload: reads, writes and compare-and-set operations on single values.
//!
//! Each key gets few operations, because checking time grows with the number of concurrent ones.

use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::{Context, Result};
use rand::RngExt as _;

use super::clients::{Client, FinalRead, Workload};
use crate::client::{Session, Stage};
use crate::history::{Edn, Kind};

/// Number of keys in use at a time.
const ACTIVE: i64 = 2;
/// Average number of operations after which a key is retired.
const OPERATIONS: i64 = 60;
/// Exclusive upper bound of the values; small, so that compare-and-set often succeeds.
const VALUES: i64 = 5;

/// The register workload.
#[derive(Default)]
pub struct Register {
    begun: AtomicI64,
}

impl Workload for Register {
    fn setup_sql(&self) -> String {
        "CREATE TABLE register (k int PRIMARY KEY, v int NOT NULL)".to_owned()
    }

    async fn run_one(&self, session: Session, client: &mut Client) -> (Option<Session>, Kind) {
        let begun = self.begun.fetch_add(1, Ordering::SeqCst);
        let key = begun / (OPERATIONS * ACTIVE) * ACTIVE + client.rng.random_range(0..ACTIVE);
        let new = client.rng.random_range(0..VALUES);
        let keyed = |value: Edn| Edn::Vector(vec![Edn::Integer(key), value]);
        match client.rng.random_range(0..3) {
            0 => {
                let sql = format!("SELECT v FROM register WHERE k = {key}");
                let request = ("read", keyed(Edn::Nil));
                let read = |rows: &[Vec<String>]| value(rows).ok().map(keyed);
                client
                    .statement(session, Stage::BeforeCommit, request, &sql, read)
                    .await
            }
            1 => {
                let sql = format!(
                    "INSERT INTO register VALUES ({key}, {new}) \
                     ON CONFLICT (k) DO UPDATE SET v = EXCLUDED.v"
                );
                let value = keyed(Edn::Integer(new));
                let request = ("write", value.clone());
                client
                    .statement(session, Stage::Commit, request, &sql, |_| Some(value))
                    .await
            }
            _ => {
                let old = client.rng.random_range(0..VALUES);
                let sql = format!(
                    "UPDATE register SET v = {new} WHERE k = {key} AND v = {old} RETURNING v"
                );
                let value = keyed(Edn::integers([old, new]));
                let request = ("cas", value.clone());
                let read = |rows: &[Vec<String>]| (!rows.is_empty()).then_some(value);
                client
                    .statement(session, Stage::Commit, request, &sql, read)
                    .await
            }
        }
    }

    fn final_reads(&self) -> Vec<FinalRead> {
        let keys = 0..self.begun.load(Ordering::SeqCst) / (OPERATIONS * ACTIVE) * ACTIVE + ACTIVE;
        let read = |key| FinalRead {
            f: "read",
            value: Edn::Vector(vec![Edn::Integer(key), Edn::Nil]),
            sql: format!("SELECT v FROM register WHERE k = {key}"),
            read: |request, rows| {
                let key = request.elements().and_then(|pair| pair.first());
                let key = key.context("the final read has no key")?.clone();
                Ok(Edn::Vector(vec![key, value(rows)?]))
            },
        };
        keys.map(read).collect()
    }
}

fn value(rows: &[Vec<String>]) -> Result<Edn> {
    Ok(match rows.first() {
        Some(row) => Edn::Integer(row[0].parse()?),
        None => Edn::Nil,
    })
}
