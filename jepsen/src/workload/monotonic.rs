//! The monotonic workload: one client increments a counter on the primary, and one client per
//! member reads it together with that member's LSN.

use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::{Context, Result};

use super::clients::{Client, FinalRead, Workload};
use crate::client::{Session, Stage};
use crate::history::{Edn, Kind};

/// Reads the counter, the server's role and its LSN. The LSN is read after the statement's snapshot
/// is taken, so it may be newer than the value but never older.
const READ: &str = "SELECT v, pg_is_in_recovery(), \
     CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END \
     - '0/0'::pg_lsn FROM monotonic";

/// Increments the counter.
#[derive(Default)]
pub struct CounterWriter(AtomicI64);

/// Reads the counter on one member.
pub struct CounterReader;

impl Workload for CounterWriter {
    fn setup_sql(&self) -> String {
        "CREATE TABLE monotonic (v bigint NOT NULL); INSERT INTO monotonic VALUES (0)".to_owned()
    }

    async fn run_one(&self, session: Session, client: &mut Client) -> (Option<Session>, Kind) {
        let next = self.0.fetch_add(1, Ordering::SeqCst) + 1;
        // An earlier write with an unknown outcome may still commit, and must not lower the value.
        let sql = format!("UPDATE monotonic SET v = greatest(v, {next})");
        let request = ("write", Edn::Integer(next));
        let result = Some(Edn::Integer(next));
        client
            .statement(session, Stage::Commit, request, &sql, |_| result)
            .await
    }

    fn final_reads(&self) -> Vec<FinalRead> {
        vec![FinalRead {
            f: "read",
            value: Edn::Nil,
            sql: READ.to_owned(),
            read: |_, rows| encode_read(rows),
        }]
    }
}

impl Workload for CounterReader {
    fn setup_sql(&self) -> String {
        String::new()
    }

    async fn run_one(&self, session: Session, client: &mut Client) -> (Option<Session>, Kind) {
        let request = ("read", Edn::Nil);
        let read = |rows: &[Vec<String>]| encode_read(rows).ok();
        client
            .statement(session, Stage::BeforeCommit, request, READ, read)
            .await
    }

    fn final_reads(&self) -> Vec<FinalRead> {
        Vec::new()
    }
}

fn encode_read(rows: &[Vec<String>]) -> Result<Edn> {
    let row = rows.first().context("the counter row is missing")?;
    Ok(Edn::map([
        ("v", Edn::Integer(row[0].parse()?)),
        ("standby", Edn::Bool(row[1] == "t")),
        ("lsn", Edn::Integer(row[2].parse()?)),
    ]))
}
