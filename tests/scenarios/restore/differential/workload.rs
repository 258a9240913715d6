//! Seeded DDL and DML that exercise the ways in which PostgreSQL changes its files.

use rand::prelude::*;

const TABLES: u32 = 3;

/// Generates psql scripts.
pub struct Workload(pub StdRng);

impl Workload {
    pub fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.0.random_range(0..all.len())].clone()
    }

    /// Some of the values are large enough for the TOAST table.
    fn fill(&mut self, table: &str) -> String {
        let first = self.0.random_range(0..20_000);
        let last = first + self.0.random_range(100..1500);
        format!(
            "INSERT INTO {table} SELECT g, g % 97, repeat(md5((g + {first})::text), CASE g % 500 WHEN 0 THEN 9000 ELSE 2 END), \
             ARRAY[g % 13, g % 7] FROM generate_series({first}, {last}) g ON CONFLICT DO NOTHING;"
        )
    }

    fn create(&mut self, table: &str) -> String {
        let index = self.pick(&[
            "btree (k)",
            "hash (k)",
            "gin (a)",
            "brin (k)",
            "gist (point(i, k))",
            "spgist (point(i, k))",
        ]);
        format!(
            "CREATE TABLE {table} (i int PRIMARY KEY, k int, v text, a int[]); CREATE INDEX ON {table} USING {index}; {}",
            self.fill(table)
        )
    }

    pub fn schema(&mut self) -> String {
        let tables = (0..TABLES).map(|number| self.create(&format!("t{number}")));
        String::from_iter(tables)
            + "CREATE TABLE bulk (i int) PARTITION BY LIST (i); CREATE TABLE rest PARTITION OF bulk DEFAULT;"
    }

    /// `COPY` extends a relation by more pages than it logs.
    pub fn bulk_load(&mut self) -> String {
        format!(
            "TRUNCATE bulk; COPY rest FROM PROGRAM 'seq {}';",
            self.0.random_range(20_000..60_000)
        )
    }

    /// A change that can be part of a transaction, and has the same result on every server.
    pub fn transactional(&mut self) -> String {
        let (table, step) = (
            format!("t{}", self.0.random_range(0..TABLES)),
            self.0.random_range(2..9),
        );
        match self.0.random_range(0..9) {
            0 | 1 => self.fill(&table),
            2 => format!("UPDATE {table} SET k = k + 1 WHERE i % {step} = 0;"),
            3 => format!("DELETE FROM {table} WHERE i % {step} = 1;"),
            4 => format!("TRUNCATE {table}; {}", self.fill(&table)),
            5 => format!("DROP TABLE {table}; {}", self.create(&table)),
            6 => format!(
                "ALTER TABLE {table} ALTER k TYPE {} USING k + 1;",
                self.pick(&["int", "bigint"])
            ),
            7 => format!("ALTER TABLE {table} DROP IF EXISTS x, ADD x int DEFAULT {step};"),
            _ => self.bulk_load(),
        }
    }

    fn change(&mut self) -> String {
        let table = format!("t{}", self.0.random_range(0..TABLES));
        let fill = self.fill(&table);
        match self.0.random_range(0..16) {
            0 => format!("DELETE FROM {table} WHERE ctid > '(3,0)'; VACUUM {table};"),
            1 => format!(
                "VACUUM FREEZE {table}; CHECKPOINT; SELECT FROM {table} WHERE i % 50 = 0 FOR UPDATE;"
            ),
            2 => format!(
                "VACUUM FULL {};",
                self.pick(&[&table, "pg_class", "pg_database"])
            ),
            3 => format!("REINDEX TABLE {table};"),
            4 => format!(
                "ALTER TABLE {table} SET UNLOGGED; {fill} CHECKPOINT; ALTER TABLE {table} SET LOGGED;"
            ),
            5 => format!("BEGIN; TRUNCATE {table}; {fill} ROLLBACK;"),
            _ => format!("BEGIN; {} COMMIT;", self.transactional()),
        }
    }

    /// Several changes of one database, spread over a second or more.
    pub fn changes(&mut self) -> String {
        (0..10)
            .map(|_| self.change() + " SELECT pg_sleep(0.1);\n")
            .collect()
    }

    /// Replaces the database `copy` under the same OID, so that its files keep their names.
    pub fn copy_database(&mut self) -> String {
        let strategy = self.pick(&["FILE_COPY", "WAL_LOG"]);
        format!(
            "DROP DATABASE IF EXISTS copy (FORCE); CREATE DATABASE copy TEMPLATE shop STRATEGY {strategy} OID 99000;"
        )
    }
}
