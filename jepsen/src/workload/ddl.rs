//! The DDL workload: creates, alters, indexes and drops tables.

use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::Result;

use super::clients::{Client, FinalRead, Workload};
use crate::client::Session;
use crate::history::{Edn, Kind};

/// Lists each table with its numbers of columns and indexes.
const READ: &str = "SELECT substr(relname, 5)::int AS n, relnatts - dropped, \
       (SELECT count(*) FROM pg_index WHERE indrelid = c.oid) \
     FROM pg_class c, LATERAL (SELECT count(*) AS dropped FROM pg_attribute \
       WHERE attrelid = c.oid AND attisdropped) d \
     WHERE relkind = 'r' AND relname ~ '^ddl_[0-9]+$' ORDER BY n";

/// The DDL workload, with the number of the next table.
#[derive(Default)]
pub struct Ddl(AtomicI64);

impl Workload for Ddl {
    fn setup_sql(&self) -> String {
        String::new()
    }

    /// Runs all steps on a new table. Every second table is dropped at the end.
    async fn run_one(&self, session: Session, client: &mut Client) -> (Option<Session>, Kind) {
        let table = self.0.fetch_add(1, Ordering::SeqCst);
        let step = |f: &'static str, sql: String| (f, Edn::Integer(table), sql);
        let steps = [
            step("create", format!("CREATE TABLE ddl_{table} (a int)")),
            step("add", format!("ALTER TABLE ddl_{table} ADD b text")),
            step("index", format!("CREATE INDEX ON ddl_{table} (a)")),
            step("remove", format!("ALTER TABLE ddl_{table} DROP b")),
            step("drop", format!("DROP TABLE ddl_{table}")),
        ];
        let count = if table % 2 == 0 { 5 } else { 4 };
        let steps = steps.into_iter().take(count);
        client.run_sequence(session, steps.collect()).await
    }

    fn final_reads(&self) -> Vec<FinalRead> {
        vec![FinalRead {
            f: "read",
            value: Edn::Nil,
            sql: READ.to_owned(),
            read: |_, rows| {
                let table = |row: &Vec<String>| {
                    let numbers = row.iter().map(|column| Ok(column.parse()?));
                    anyhow::Ok(Edn::integers(numbers.collect::<Result<Vec<i64>>>()?))
                };
                Ok(Edn::Vector(rows.iter().map(table).collect::<Result<_>>()?))
            },
        }]
    }
}
