//! The seeded statements that both sides run.

use rand::prelude::*;

/// The number of kinds of statement in [`Work::statement`].
const KINDS: u32 = 11;
/// Below the limit `max_prepared_transactions`.
const MAX_PREPARED: usize = 4;

pub(super) struct Work {
    pub(super) random: StdRng,
    /// Makes keys and names unique.
    serial: u32,
    prepared: Vec<u32>,
}

impl Work {
    pub(super) fn new(seed: u64) -> Work {
        Work {
            random: StdRng::seed_from_u64(seed),
            serial: 0,
            prepared: Vec::new(),
        }
    }

    /// Statements of every kind, and some more, in a random order.
    pub(super) fn batch(&mut self) -> Vec<String> {
        let mut kinds: Vec<u32> = (0..KINDS).collect();
        kinds.extend((0..10).map(|_| self.random.random_range(0..KINDS)));
        kinds.shuffle(&mut self.random);
        let mut statements: Vec<String> = kinds.iter().map(|it| self.statement(*it)).collect();
        // These change nothing if they happen to come first.
        let divisor = self.random.random_range(3..9);
        statements.push(format!("DELETE FROM cache WHERE id % {divisor} = 0"));
        statements.push(format!(
            "UPDATE orders SET note = md5(note) WHERE id % {divisor} = 0"
        ));
        statements
    }

    /// For the publisher.
    pub(super) fn feed(&mut self) -> String {
        let rows = self.random.random_range(1..100);
        format!(
            "INSERT INTO feed (note) SELECT md5(i::text) FROM generate_series(1, {rows}) i;
             DELETE FROM feed WHERE id % 17 = {rows} % 17"
        )
    }

    /// Commits the open prepared transactions.
    pub(super) fn commit_prepared(&mut self) -> Vec<String> {
        let open = self.prepared.drain(..);
        open.map(|id| format!("COMMIT PREPARED 't{id}'")).collect()
    }

    fn statement(&mut self, kind: u32) -> String {
        self.serial += 1;
        let (id, count) = (self.serial, self.random.random_range(2..200));
        let rows = format!("FROM generate_series(1, {count}) i");
        let note = format!("md5(i || '-{id}')");
        match kind {
            0 => format!("INSERT INTO orders (note) SELECT repeat({note}, i) {rows}"),
            1 => format!(
                "INSERT INTO cache (note, area) SELECT {note}, box(point(i, {id}), point(0, i)) {rows}"
            ),
            2 => format!("INSERT INTO events SELECT i + {id}, {note} {rows}"),
            3 => format!("INSERT INTO visits SELECT i, {note} {rows}"),
            4 => format!("INSERT INTO documents SELECT chr(97 + i % 3), {note} {rows}"),
            5 => format!("INSERT INTO embeddings SELECT {id}, ARRAY[i, {id}] {rows}"),
            6 => format!("SELECT max(nextval('tickets')), max(nextval('hits')) {rows}"),
            7 => format!(
                "SELECT lo_from_bytea({}, repeat('{id}', {count}00)::bytea)",
                1_000_000 + id
            ),
            8 => format!("BEGIN; INSERT INTO orders (note) SELECT {note} {rows}; ROLLBACK"),
            9 if self.prepared.len() < MAX_PREPARED => {
                self.prepared.push(id);
                format!("BEGIN; INSERT INTO transfers VALUES ({id}); PREPARE TRANSACTION 't{id}'")
            }
            // One stays open across the next operation.
            9 | 10 if self.prepared.len() > 1 => {
                let verb = if count % 3 == 0 { "ROLLBACK" } else { "COMMIT" };
                format!("{verb} PREPARED 't{}'", self.prepared.remove(0))
            }
            _ => "VACUUM cache, orders".to_owned(),
        }
    }
}
