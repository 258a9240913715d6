//! The data that is compared between the primary and a copy.

use std::collections::BTreeMap;

use anyhow::{Context, Result};

/// Only the campaign writes to `ledger`, so its content at each target is known exactly.
pub(super) const SCHEMA: &str = "CREATE EXTENSION amcheck; \
    CREATE TABLE ledger (id serial PRIMARY KEY, value uuid DEFAULT gen_random_uuid(), padding char(400) DEFAULT '') \
    WITH (autovacuum_enabled = off); \
    INSERT INTO ledger SELECT FROM generate_series(1, 5000)";

pub(super) const CHECK_INDEX: &str = "SELECT bt_index_check('ledger_pkey', heapallindexed => true)";

const DIGEST: &str =
    "SELECT count(*) || ' rows, hash ' || sum(hashtextextended(ledger::text, 0)) FROM ledger";
const WRITTEN: &str = "SELECT concat_ws(' ', writer, number, xmin) FROM written";
const BATCHES: &str = "SELECT concat_ws(' ', client, batch, count(*), max(xmin::text::bigint)) \
    FROM app.entries GROUP BY client, batch";

#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    pub ledger: String,
    /// The transactions of the concurrent clients, each with its highest XID.
    pub transactions: BTreeMap<String, u64>,
}

impl Content {
    /// `query` takes a database and a statement.
    pub fn read(query: impl Fn(&str, &str) -> Result<Vec<String>>) -> Result<Self> {
        let mut transactions = BTreeMap::new();
        for (database, sql) in [
            ("postgres", WRITTEN),
            ("shop", BATCHES),
            ("legacy", BATCHES),
        ] {
            for row in query(database, sql)? {
                let (key, xid) = row.rsplit_once(' ').context("expected an XID")?;
                transactions.insert(key.to_owned(), xid.parse()?);
            }
        }
        Ok(Self {
            ledger: Self::ledger(query)?,
            transactions,
        })
    }

    pub fn ledger(query: impl Fn(&str, &str) -> Result<Vec<String>>) -> Result<String> {
        query("postgres", DIGEST)?
            .pop()
            .context("expected a digest")
    }
}
