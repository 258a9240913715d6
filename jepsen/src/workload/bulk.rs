//! The bulk workload: COPY, CREATE INDEX, VACUUM FULL and WAL records of many megabytes.
//!
//! Each load replaces a table's rows with a new generation, so the database does not grow. The
//! client reads and rests between statements, which bounds the WAL of a run, except during a burst.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use cluster_tests::Cluster;
use cluster_tests::faults::volumes::TABLESPACE;
use rand::RngExt as _;

use super::clients::{Client, FinalRead, Workload};
use crate::client::{Session, Stage};
use crate::history::{Edn, Kind};

/// The rows in each table, of 1 kB each.
pub const BULK_ROWS: i64 = 20_000;
/// Table 0 is in the data directory and the others are in the tablespace. The last is only read, so
/// replay does not notice if its files are missing.
const TABLES: i64 = 3;
/// A row's content. It compresses well, which keeps the archive small.
const PAYLOAD: &str = "repeat(md5((generation * 1000000 + id)::text), 30)";
/// The size of the largest WAL record, which spans more than a segment.
const MAX_RECORD_BYTES: i64 = 24 << 20;
const REST: Duration = Duration::from_secs(4);
/// Long enough for a statement on a slow volume.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// The bulk workload, for one client.
pub struct Bulk {
    tablespace: &'static str,
    generation: AtomicI64,
    is_burst: AtomicBool,
    is_tablespace_idle: AtomicBool,
}

impl Bulk {
    /// Uses the cluster's tablespace if it has one.
    pub fn new(cluster: &Cluster) -> Self {
        let has_tablespace = cluster.members[0].has_volumes();
        Self {
            tablespace: if has_tablespace {
                TABLESPACE
            } else {
                "pg_default"
            },
            generation: AtomicI64::new(1),
            is_burst: AtomicBool::new(false),
            is_tablespace_idle: AtomicBool::new(false),
        }
    }

    /// While the tablespace is idle, it gets all reads and no writes.
    pub fn set_tablespace_idle(&self, is_idle: bool) {
        self.is_tablespace_idle.store(is_idle, Ordering::SeqCst);
    }

    fn choose_table(&self, client: &mut Client, tables: i64, if_idle: i64) -> i64 {
        if self.is_tablespace_idle.load(Ordering::SeqCst) {
            if_idle
        } else {
            client.rng.random_range(0..tables)
        }
    }

    /// Starts or ends a burst.
    pub fn set_burst(&self, is_burst: bool) {
        self.is_burst.store(is_burst, Ordering::SeqCst);
    }
}

fn load_sql(table: i64, generation: i64) -> String {
    format!(
        "TRUNCATE bulk_{table}; ALTER TABLE bulk_{table} ALTER generation SET DEFAULT {generation}; \
         COPY bulk_{table} (id) FROM PROGRAM 'seq {BULK_ROWS}';"
    )
}

fn index_sql(table: i64) -> String {
    format!(
        "DROP INDEX IF EXISTS bulk_{table}_index; \
         CREATE INDEX bulk_{table}_index ON bulk_{table} (id, left(payload, 300));"
    )
}

/// Selects the table, its lowest and highest generation, and the numbers of all rows, of correct
/// rows and of rows in the index.
fn read_sql(table: i64) -> String {
    format!(
        "SET LOCAL enable_seqscan = off; SET LOCAL jit = off; \
         SELECT {table}, coalesce(min(generation), 0), coalesce(max(generation), 0), count(*), \
           count(DISTINCT id) FILTER (WHERE payload = {PAYLOAD}), \
           (SELECT count(*) FROM bulk_{table} WHERE id > 0) FROM bulk_{table}"
    )
}

fn parse_read(rows: &[Vec<String>]) -> Result<Edn> {
    let numbers = rows.iter().flatten().map(|column| column.parse());
    Ok(Edn::integers(numbers.collect::<Result<Vec<i64>, _>>()?))
}

impl Workload for Bulk {
    fn setup_sql(&self) -> String {
        let create = |table| {
            let tablespace = if table == 0 {
                "pg_default"
            } else {
                self.tablespace
            };
            format!(
                "CREATE TABLE bulk_{table} (id int, generation bigint, \
                 payload text GENERATED ALWAYS AS ({PAYLOAD}) STORED) TABLESPACE {tablespace}; {}{}",
                load_sql(table, 0),
                index_sql(table)
            )
        };
        (0..TABLES).map(create).collect()
    }

    async fn run_one(&self, session: Session, client: &mut Client) -> (Option<Session>, Kind) {
        let mut session = session.with_timeout(STATEMENT_TIMEOUT);
        if !self.is_burst.load(Ordering::SeqCst) {
            let table = self.choose_table(client, TABLES, TABLES - 1);
            let (request, sql) = (("read", Edn::Integer(table)), read_sql(table));
            let read = client.statement(session, Stage::BeforeCommit, request, &sql, |rows| {
                parse_read(rows).ok()
            });
            session = match read.await {
                (Some(session), Kind::Ok) => session,
                ended => return ended,
            };
        }
        let began = Instant::now();
        while began.elapsed() < REST && !self.is_burst.load(Ordering::SeqCst) {
            tokio::time::sleep(client.pause).await;
        }
        let table = self.choose_table(client, TABLES - 1, 0);
        let step = match client.rng.random_range(0..4) {
            0 => {
                let generation = self.generation.fetch_add(1, Ordering::SeqCst);
                (
                    "load",
                    Edn::integers([table, generation]),
                    load_sql(table, generation),
                )
            }
            1 => ("index", Edn::Integer(table), index_sql(table)),
            2 => (
                "vacuum",
                Edn::Integer(table),
                format!("VACUUM FULL bulk_{table}"),
            ),
            _ => {
                let bytes = client.rng.random_range(2 << 20..MAX_RECORD_BYTES);
                let content = format!("repeat(repeat('x', 1024), {})", bytes >> 10);
                let sql = format!("SELECT pg_logical_emit_message(true, 'bulk', {content})");
                ("record", Edn::Integer(bytes), sql)
            }
        };
        client.run_sequence(session, vec![step]).await
    }

    fn final_reads(&self) -> Vec<FinalRead> {
        let read = |table| FinalRead {
            f: "read",
            value: Edn::Integer(table),
            sql: read_sql(table),
            read: |_, rows| parse_read(rows),
        };
        (0..TABLES).map(read).collect()
    }
}
