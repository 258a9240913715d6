//! The fixture's workload: long transactions, savepoints, two-phase commits, DDL, long standby queries
//! and a logical consumer. Its clients mostly sleep, so that a fault finds their transactions open.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::Profile;
use super::consumer::Consumer;
use super::libpq::Libpq;
use crate::clients::writer::CANCELLED;
use crate::cluster::{Cluster, WAIT_TIMEOUT};
use crate::wait::wait_until;

/// Pause between two sessions of a client.
const PAUSE: Duration = Duration::from_secs(1);
/// What a script prints once its batch must be durable.
const ACKNOWLEDGED: &str = "batch-acknowledged";
/// Commits all prepared transactions, as a transaction manager does after reconnecting.
const RESOLVE: &str = "SELECT format('COMMIT PREPARED %L', gid) FROM pg_prepared_xacts \\gexec\n";

/// A kind of client. Each session of a writing client inserts one numbered batch of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Client {
    LongTransaction,
    Savepoints,
    TwoPhase,
    Ddl,
    StandbyQuery,
    Consumer,
}

impl Client {
    const WRITERS: [Self; 4] = [
        Self::LongTransaction,
        Self::Savepoints,
        Self::TwoPhase,
        Self::Ddl,
    ];

    fn database(self) -> &'static str {
        if self == Self::TwoPhase {
            "legacy"
        } else {
            "shop"
        }
    }

    /// Rows in a complete batch.
    fn rows(self, profile: &Profile) -> u32 {
        if self == Self::Savepoints {
            profile.savepoints
        } else {
            2
        }
    }

    /// The psql script of one session; the consumer has none.
    fn script(self, batch: u64, profile: &Profile) -> Option<String> {
        let insert = |item| format!("INSERT INTO entries VALUES ('{self:?}', {batch}, {item});");
        let (first, second) = (insert(0), insert(1));
        let sleep = format!("SELECT pg_sleep({});", profile.long_seconds);
        let done = format!("\n\\echo {ACKNOWLEDGED}\n");
        Some(match self {
            Self::Consumer => return None,
            Self::LongTransaction => format!(
                "BEGIN ISOLATION LEVEL REPEATABLE READ; {first} {sleep} {second} COMMIT; {done}"
            ),
            Self::Savepoints => {
                let nested = (0..profile.savepoints).map(insert).collect::<Vec<_>>();
                let (nested, undone) = (nested.join("SAVEPOINT s;"), insert(profile.savepoints));
                format!(
                    "BEGIN; {nested} SAVEPOINT s; {undone} ROLLBACK TO s; {sleep} COMMIT; {done}"
                )
            }
            // The section sign exists in each legacy encoding, and is invalid UTF-8 in the WAL.
            Self::TwoPhase => format!(
                "{RESOLVE} BEGIN; {first} {second} PREPARE TRANSACTION '§{batch}'; {done} \
                 SELECT pg_sleep(2); {RESOLVE}"
            ),
            // Replaying the lock on `products` conflicts with the standby queries.
            Self::Ddl => format!(
                "BEGIN; {first} DROP TABLE IF EXISTS report; CREATE TABLE report AS TABLE products; \
                 CREATE INDEX ON report (id); ALTER TABLE products ALTER id SET DEFAULT {batch}; \
                 {second} COMMIT; {done} VACUUM report; {sleep}"
            ),
            Self::StandbyQuery => format!(
                "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM products; {done} {sleep} COMMIT;"
            ),
        })
    }
}

/// What one kind of client has recorded.
#[derive(Clone, Debug, Default)]
struct Record {
    acknowledged: BTreeSet<u64>,
    last_output: String,
}

#[derive(Debug)]
struct Shared {
    profile: Profile,
    libpq: Libpq,
    consumer: Consumer,
    is_stopped: AtomicBool,
    records: Mutex<BTreeMap<Client, Record>>,
}

impl Shared {
    fn records(&self) -> MutexGuard<'_, BTreeMap<Client, Record>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, client: Client) -> Record {
        self.records().entry(client).or_default().clone()
    }

    fn run(&self, client: Client, conninfo: &str) {
        let is_stopped = || self.is_stopped.load(Ordering::SeqCst);
        for batch in (1..).take_while(|_| !is_stopped()) {
            let output = match client.script(batch, &self.profile) {
                Some(script) => self.libpq.script(conninfo, &script, is_stopped),
                None => self.consumer.receive(&self.libpq, is_stopped),
            };
            let output = output.unwrap_or_else(|error| format!("{error:#}"));
            let mut records = self.records();
            let record = records.entry(client).or_default();
            if output
                .split_once(ACKNOWLEDGED)
                .is_some_and(|(before, _)| !before.contains(CANCELLED))
            {
                record.acknowledged.insert(batch);
            }
            record.last_output = output;
            drop(records);
            std::thread::sleep(PAUSE);
        }
    }
}

/// The running workload.
#[derive(Debug)]
pub struct Application {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

/// The result of comparing the members and the logical stream with what was acknowledged.
#[derive(Debug, Default)]
pub struct Audit {
    /// How much work was checked.
    pub summary: String,
    /// Acknowledged transactions that a member or the logical stream lacks.
    pub lost: Vec<String>,
    /// Transactions that a member has only in part.
    pub partial: Vec<String>,
}

impl Application {
    /// Creates the logical slot and starts the clients.
    ///
    /// # Errors
    /// The cluster is not the production-like fixture, or the slot was not created.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let shared = Arc::new(Shared {
            profile: cluster
                .profile()
                .context("not a production-like cluster")?
                .clone(),
            libpq: Libpq::new(cluster),
            consumer: Consumer::new(cluster),
            is_stopped: AtomicBool::new(false),
            records: Mutex::default(),
        });
        shared.consumer.ensure_slot(cluster)?;
        let on_primary = Client::WRITERS.into_iter().chain([Client::Consumer]);
        let on_primary = on_primary.map(|client| (client, format!("dbname={}", client.database())));
        let on_standbys = shared.libpq.servers.iter().map(|server| {
            (
                Client::StandbyQuery,
                format!("dbname=shop host={server} target_session_attrs=standby"),
            )
        });
        let spawn = |(client, conninfo): (Client, String)| {
            let shared = shared.clone();
            std::thread::spawn(move || shared.run(client, &conninfo))
        };
        let threads = on_primary.chain(on_standbys).map(spawn).collect();
        Ok(Self { shared, threads })
    }

    /// Gives the logical consumer a new slot if a failover lost its slot.
    ///
    /// # Errors
    /// There is no primary, or the slot was not created.
    pub fn replace_lost_slot(&self, cluster: &Cluster) -> Result<()> {
        self.shared.consumer.ensure_slot(cluster)
    }

    /// Waits until each writing client has committed again and the consumer has received a new batch.
    ///
    /// # Errors
    /// A client makes no progress; the error has its last output.
    pub fn wait_progress(&self, cluster: &Cluster) -> Result<()> {
        let shared = &self.shared;
        let newest = |client| shared.record(client).acknowledged.last().copied();
        let wait = |client: Client, is_done: &dyn Fn() -> bool| {
            wait_until(&format!("progress of {client:?}"), WAIT_TIMEOUT, || {
                is_done()
                    .then_some(())
                    .ok_or_else(|| shared.record(client).last_output)
            })
        };
        let before = Client::WRITERS.map(|client| (client, newest(client)));
        self.replace_lost_slot(cluster)?;
        for (client, batch) in before {
            wait(client, &|| newest(client) > batch)?;
        }
        wait(Client::StandbyQuery, &|| {
            newest(Client::StandbyQuery).is_some()
        })?;
        let batch = newest(Client::Savepoints);
        wait(Client::Consumer, &|| {
            let delivered = shared
                .consumer
                .delivered(shared.consumer.stream(), "Savepoints");
            delivered.is_ok_and(|delivered| delivered.last().copied() >= batch)
        })
    }

    /// Stops the clients, commits what they left prepared, and checks every member.
    ///
    /// # Errors
    /// The cluster is not healthy, or a member could not be read.
    pub fn audit(mut self, cluster: &Cluster) -> Result<Audit> {
        self.stop();
        let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
        let shared = &self.shared;
        let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
        let is_late = || std::time::Instant::now() > deadline;
        let errors = shared
            .libpq
            .script("dbname=legacy connect_timeout=30", RESOLVE, is_late)?;
        ensure!(
            errors.is_empty(),
            "could not commit prepared transactions: {errors}"
        );
        cluster.wait_replayed(primary, WAIT_TIMEOUT)?;
        let mut audit = Audit::default();
        for client in Client::WRITERS {
            let acknowledged = shared.record(client).acknowledged;
            audit
                .summary
                .push_str(&format!("{} {client:?}, ", acknowledged.len()));
            let query = format!(
                "SELECT batch, count(*) FROM entries WHERE client = '{client:?}' GROUP BY 1"
            );
            for server in &shared.libpq.servers {
                let counts = shared.libpq.query(server, client.database(), &query)?;
                let subject = format!("{client:?} on {server}");
                audit.check_member(
                    &subject,
                    &acknowledged,
                    client.rows(&shared.profile),
                    &counts,
                )?;
            }
            for stream in 1..=shared.consumer.stream() {
                let delivered = shared.consumer.delivered(stream, &format!("{client:?}"))?;
                audit.check_stream(
                    &format!("{client:?} in logical stream {stream}"),
                    &acknowledged,
                    &delivered,
                );
            }
        }
        audit.summary.push_str(&format!(
            "{} logical slots replaced",
            shared.consumer.stream() - 1
        ));
        Ok(audit)
    }

    fn stop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            // A client that panicked shows up as a lack of progress.
            let _ = thread.join();
        }
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Audit {
    /// `counts` has one line `BATCH|ROWS` for each batch on the member.
    fn check_member(
        &mut self,
        subject: &str,
        acknowledged: &BTreeSet<u64>,
        rows: u32,
        counts: &str,
    ) -> Result<()> {
        let mut missing = acknowledged.clone();
        for line in counts.lines() {
            let (batch, count) = line.split_once('|').context("expected two columns")?;
            missing.remove(&batch.parse()?);
            if count.parse::<u32>()? != rows {
                self.partial.push(format!(
                    "{subject}: batch {batch} has {count} of {rows} rows"
                ));
            }
        }
        self.note_lost(subject, &missing);
        Ok(())
    }

    fn check_stream(
        &mut self,
        subject: &str,
        acknowledged: &BTreeSet<u64>,
        delivered: &BTreeSet<u64>,
    ) {
        if let Some((first, last)) = delivered.first().zip(delivered.last()) {
            let expected: BTreeSet<u64> = acknowledged.range(first..=last).copied().collect();
            self.note_lost(subject, &(&expected - delivered));
        }
    }

    fn note_lost(&mut self, subject: &str, batches: &BTreeSet<u64>) {
        if !batches.is_empty() {
            self.lost.push(format!("{subject}: batches {batches:?}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_finds_lost_partial_and_skipped_batches() -> Result<()> {
        let (mut audit, acknowledged) = (Audit::default(), BTreeSet::from([1, 2, 4]));
        audit.check_member("complete", &acknowledged, 2, "1|2\n2|2\n3|2\n4|2")?;
        audit.check_member("damaged", &acknowledged, 2, "1|2\n2|1")?;
        audit.check_stream("late", &acknowledged, &[2, 4].into());
        audit.check_stream("gap", &acknowledged, &[1, 4].into());
        assert_eq!(audit.lost, ["damaged: batches {4}", "gap: batches {2}"]);
        assert_eq!(audit.partial, ["damaged: batch 2 has 1 of 2 rows"]);
        Ok(())
    }
}
