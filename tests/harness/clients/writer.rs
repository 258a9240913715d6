//! Clients that insert numbered rows, one autocommit statement each, and record on a shared clock
//! where and when each row was acknowledged.
//!
//! An acknowledgement includes the server's timeline, which identifies the epoch and so reveals two
//! writable primaries. A row's outcome is unknown if there was no response, or if its wait for a
//! synchronous standby was cancelled, which PostgreSQL reports as success with a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tokio_postgres::Client;
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::error::SqlState;

use crate::clients::sql;
use crate::clients::sql::{Login, Notices};

/// The harness's shared clock: the time since its first use.
pub fn clock() -> Duration {
    static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
    STARTED.elapsed()
}

/// Creates the writers' table. The random mark distinguishes rows that two servers inserted with
/// the same key.
pub const TABLE: &str = "DROP TABLE IF EXISTS written; \
     CREATE TABLE written (writer int, number bigint, mark uuid DEFAULT gen_random_uuid(), \
     PRIMARY KEY (writer, number))";

/// The prefix of PostgreSQL's warnings about a cancelled wait for synchronous replication.
pub const CANCELLED: &str = "canceling";

/// The configuration of a group of writers.
#[derive(Clone, Debug)]
pub struct WriterOptions {
    /// The addresses and ports to try in turn.
    pub servers: Vec<(String, u16)>,
    /// The delay after a failed connection attempt. Each attempt forks a backend, so without it the
    /// writers would starve the failover that they measure.
    pub retry_delay: Duration,
    /// The credentials.
    pub login: Login,
    /// The number of writers.
    pub writers: u32,
    /// The ID of the first writer, so that several groups can share the table.
    pub first: u32,
    /// How long one connection attempt may take.
    pub connect_timeout: Duration,
    /// How long one insert may take before the writer drops the connection.
    pub statement_timeout: Duration,
    /// Pause between rows.
    pub pause: Duration,
    /// Keep trying on a read-only server, to notice immediately if it wrongly accepts writes.
    pub stays_on_standby: bool,
}

/// One acknowledged row.
#[derive(Clone, Debug)]
pub struct Row {
    /// The writer's ID.
    pub writer: u32,
    /// The sequence number within that writer.
    pub number: i64,
    /// Address of the server that acknowledged.
    pub server: String,
    /// The server's timeline.
    pub timeline: u32,
    /// When the insert was sent, on [`clock`].
    pub invoked: Duration,
    /// When it was acknowledged, on [`clock`].
    pub acknowledged: Duration,
}

/// A period in which a server could not answer its clients, because it was cut off or frozen.
#[derive(Clone, Debug)]
pub struct Silence {
    /// The server's address.
    pub server: String,
    /// The start, on [`clock`].
    pub from: Duration,
    /// The end, on [`clock`].
    pub to: Duration,
}

/// What a group of writers recorded.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Acknowledged rows, in order of acknowledgement.
    pub rows: Vec<Row>,
    /// Rows with an unknown outcome, and when they were sent.
    pub unknown: BTreeMap<(u32, i64), Duration>,
    /// Rows acknowledged with the warning that the wait for a standby was cancelled; also in `unknown`.
    pub cancelled: u64,
    /// Inserts that failed with an SQL error while the connection stayed open.
    pub refused: u64,
    /// Connections that were lost or dropped.
    pub lost_connections: u64,
}

/// A running group of writers.
#[derive(Debug)]
pub struct Writers {
    shared: Arc<Shared>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    is_stopped: AtomicBool,
    history: Mutex<History>,
}

impl Shared {
    fn record(&self, change: impl FnOnce(&mut History)) {
        change(&mut self.history.lock().expect("history lock poisoned"));
    }
}

impl Writers {
    /// Starts the writers on `runtime`.
    pub fn start(runtime: &tokio::runtime::Handle, options: &WriterOptions) -> Self {
        let shared = Arc::new(Shared {
            is_stopped: AtomicBool::new(false),
            history: Mutex::new(History::default()),
        });
        let tasks = (options.first..options.first + options.writers)
            .map(|writer| runtime.spawn(write(writer, options.clone(), shared.clone())))
            .collect();
        Self { shared, tasks }
    }

    /// The number of rows acknowledged so far.
    pub fn count(&self) -> usize {
        let history = self.shared.history.lock();
        let history = history.expect("history lock poisoned");
        history.rows.len()
    }

    /// A copy of the history so far.
    pub fn so_far(&self) -> History {
        self.shared
            .history
            .lock()
            .expect("history lock poisoned")
            .clone()
    }

    /// The newest acknowledgement later than `since`.
    pub fn newest_after(&self, since: Duration) -> Option<Row> {
        let history = self.shared.history.lock().expect("history lock poisoned");
        history
            .rows
            .last()
            .filter(|row| row.acknowledged > since)
            .cloned()
    }

    /// The times of the acknowledgements later than `since`, in order.
    pub fn acknowledged_after(&self, since: Duration) -> Vec<Duration> {
        let history = self.shared.history.lock().expect("history lock poisoned");
        let newest_first = history.rows.iter().rev().map(|row| row.acknowledged);
        let mut times: Vec<Duration> = newest_first.take_while(|at| *at > since).collect();
        times.sort();
        times
    }

    /// Stops the writers and returns their history.
    pub fn stop(self) -> History {
        self.shared.is_stopped.store(true, Ordering::SeqCst);
        let limit = Instant::now() + Duration::from_secs(2);
        while Instant::now() < limit && self.tasks.iter().any(|task| !task.is_finished()) {
            std::thread::sleep(Duration::from_millis(10));
        }
        for task in &self.tasks {
            // The task may still be waiting for a frozen server.
            task.abort();
        }
        let mut history = self.so_far();
        history.rows.sort_by_key(|row| row.acknowledged);
        history
    }
}

async fn write(writer: u32, options: WriterOptions, shared: Arc<Shared>) {
    let mut number = 0;
    let mut index = writer as usize % options.servers.len();
    while !shared.is_stopped.load(Ordering::SeqCst) {
        let (address, port) = &options.servers[index];
        let mut config = options.login.config(address, *port);
        config.target_session_attrs(if options.stays_on_standby {
            TargetSessionAttrs::Any
        } else {
            TargetSessionAttrs::ReadWrite
        });
        let opened = async {
            let (client, notices) =
                sql::connect_and_listen(&config, options.connect_timeout).await?;
            if options.stays_on_standby {
                // Fifty errors a second would flood the server's log.
                let quiet = "SET log_min_messages = panic";
                sql::column(&client, quiet, options.connect_timeout).await?;
            }
            let server = "SELECT host(inet_server_addr())";
            let server = sql::column(&client, server, options.connect_timeout).await?;
            let server = server.into_iter().next().unwrap_or_default();
            anyhow::Ok(Session {
                client,
                notices,
                server,
            })
        };
        match opened.await {
            Ok(session) => {
                write_on(&session, writer, &mut number, &options, &shared).await;
                shared.record(|history| history.lost_connections += 1);
                // All writers lose their connections together. Spread them over the servers, or all
                // would reach the new primary equally late.
                index = (index + writer as usize) % options.servers.len();
            }
            Err(_) => {
                index = (index + 1) % options.servers.len();
                tokio::time::sleep(options.retry_delay).await;
            }
        }
    }
}

/// An open connection to a server.
struct Session {
    client: Client,
    notices: Notices,
    server: String,
}

/// Inserts rows until the connection becomes unusable.
async fn write_on(
    session: &Session,
    writer: u32,
    number: &mut i64,
    options: &WriterOptions,
    shared: &Shared,
) {
    let client = &session.client;
    while !shared.is_stopped.load(Ordering::SeqCst) {
        *number += 1;
        let sql = format!(
            "INSERT INTO written VALUES ({writer}, {number}) \
             RETURNING substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)"
        );
        let invoked = clock();
        let key = (writer, *number);
        let result =
            tokio::time::timeout(options.statement_timeout, client.simple_query(&sql)).await;
        let acknowledged = clock();
        let notices = session.notices.take();
        match result {
            Ok(Ok(_)) if notices.iter().any(|text| text.starts_with(CANCELLED)) => {
                shared.record(|history| {
                    history.unknown.insert(key, invoked);
                    history.cancelled += 1;
                });
            }
            Ok(Ok(messages)) => {
                let timeline = messages.iter().find_map(|message| match message {
                    tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0),
                    _ => None,
                });
                let timeline = timeline.and_then(|text| u32::from_str_radix(text, 16).ok());
                let row = Row {
                    writer,
                    number: key.1,
                    server: session.server.clone(),
                    timeline: timeline.unwrap_or_default(),
                    invoked,
                    acknowledged,
                };
                shared.record(|history| history.rows.push(row));
            }
            Ok(Err(error)) if error.as_db_error().is_some() && !client.is_closed() => {
                shared.record(|history| history.refused += 1);
                let is_standby = error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION);
                if !(options.stays_on_standby && is_standby) {
                    return;
                }
            }
            Ok(Err(_)) | Err(_) => {
                shared.record(|history| {
                    history.unknown.insert(key, invoked);
                });
                return;
            }
        }
        if !options.pause.is_zero() {
            tokio::time::sleep(options.pause).await;
        }
    }
}

impl History {
    /// The longest interval without an acknowledgement between `from` and `to`, including both
    /// ends.
    pub fn outage(&self, from: Duration, to: Duration) -> Duration {
        let mut last = from;
        let mut largest = Duration::ZERO;
        let within = self
            .rows
            .iter()
            .map(|row| row.acknowledged)
            .filter(|at| *at > from && *at < to);
        for at in within.chain(std::iter::once(to)) {
            largest = largest.max(at.saturating_sub(last));
            last = at;
        }
        largest
    }

    /// The intervals of at least `minimum` between consecutive acknowledgements from `from` to
    /// `to`.
    pub fn gaps(&self, from: Duration, to: Duration, minimum: Duration) -> Vec<Duration> {
        let at: Vec<Duration> = self
            .rows
            .iter()
            .map(|row| row.acknowledged)
            .filter(|at| *at > from && *at < to)
            .collect();
        at.windows(2)
            .map(|pair| pair[1].saturating_sub(pair[0]))
            .filter(|gap| *gap >= minimum)
            .collect()
    }

    /// The longest time for which an older timeline kept acknowledging after a newer one started
    /// to, and the rows acknowledged in that time.
    pub fn overlap(&self) -> (Duration, Vec<Row>) {
        let mut first: BTreeMap<u32, Duration> = BTreeMap::new();
        for row in &self.rows {
            let at = first.entry(row.timeline).or_insert(row.acknowledged);
            *at = (*at).min(row.acknowledged);
        }
        let mut worst = Duration::ZERO;
        let mut late = Vec::new();
        for row in &self.rows {
            let newer = first.range(row.timeline + 1..).map(|(_, at)| *at).min();
            if let Some(over) = newer.and_then(|at| row.acknowledged.checked_sub(at))
                && !over.is_zero()
            {
                worst = worst.max(over);
                late.push(row.clone());
            }
        }
        (worst, late)
    }

    /// When a timeline newer than `timeline` first acknowledged a row.
    pub fn superseded(&self, timeline: u32) -> Option<Duration> {
        let newer = self.rows.iter().filter(|row| row.timeline > timeline);
        newer.map(|row| row.acknowledged).min()
    }

    /// Whether a late row was sent while its server was still the only primary, and a silence held
    /// up the reply. No fence can withdraw such a reply.
    pub fn is_delayed(&self, row: &Row, silences: &[Silence]) -> bool {
        let held_it_up = |it: &Silence| {
            it.server == row.server && it.from <= row.acknowledged && row.invoked <= it.to
        };
        Some(row.invoked) < self.superseded(row.timeline) && silences.iter().any(held_it_up)
    }

    /// The acknowledged rows that a server lacks.
    pub async fn missing(&self, client: &Client) -> Result<Vec<Row>> {
        let sql = "SELECT writer || ' ' || number FROM written";
        let present = sql::column(client, sql, Duration::from_secs(30)).await?;
        let mut found = BTreeSet::new();
        for line in &present {
            let (writer, number) = line.split_once(' ').context("expected two numbers")?;
            found.insert((writer.parse::<u32>()?, number.parse::<i64>()?));
        }
        let is_missing = |row: &&Row| !found.contains(&(row.writer, row.number));
        Ok(self.rows.iter().filter(is_missing).cloned().collect())
    }

    /// The timelines on which rows were acknowledged.
    pub fn timelines(&self) -> BTreeSet<u32> {
        self.rows.iter().map(|row| row.timeline).collect()
    }

    /// How often the primary moved to another server. Timelines without acknowledgements and new
    /// timelines on the same server do not count.
    pub fn changes_of_primary(&self) -> usize {
        let by_timeline: BTreeMap<u32, &str> = self
            .rows
            .iter()
            .map(|row| (row.timeline, row.server.as_str()))
            .collect();
        let servers: Vec<&str> = by_timeline.into_values().collect();
        servers.windows(2).filter(|pair| pair[0] != pair[1]).count()
    }

    /// Adds what another group of writers recorded.
    pub fn merge(&mut self, other: History) {
        self.rows.extend(other.rows);
        self.rows.sort_by_key(|row| row.acknowledged);
        self.unknown.extend(other.unknown);
        self.cancelled += other.cancelled;
        self.refused += other.refused;
        self.lost_connections += other.lost_connections;
    }
}

/// Fails if two primaries acknowledged rows at the same time.
pub fn require_no_overlap(history: &History) -> Result<()> {
    require_no_overlap_despite(history, &[])
}

/// Like [`require_no_overlap`], but allows the replies that `silences` delayed.
pub fn require_no_overlap_despite(history: &History, silences: &[Silence]) -> Result<()> {
    let (overlap, mut late) = history.overlap();
    late.retain(|row| !history.is_delayed(row, silences));
    if late.is_empty() {
        return Ok(());
    }
    bail!("two primaries acknowledged for {overlap:?}: {late:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(timeline: u32, at_ms: u64) -> Row {
        let at = Duration::from_millis(at_ms);
        let server = "10.0.0.1".to_owned();
        Row {
            writer: 1,
            number: 1,
            server,
            timeline,
            invoked: at,
            acknowledged: at,
        }
    }

    fn history(rows: &[(u32, u64)]) -> History {
        let rows = rows
            .iter()
            .map(|(timeline, at)| row(*timeline, *at))
            .collect();
        History {
            rows,
            ..History::default()
        }
    }

    #[test]
    fn outage_is_the_largest_gap_including_start_and_end() {
        let rows = history(&[(1, 100), (1, 200), (2, 900), (2, 1000)]);
        let ms = Duration::from_millis;
        assert_eq!(rows.outage(ms(150), ms(1000)), ms(700));
        assert_eq!(
            rows.outage(ms(300), ms(2000)),
            ms(1000),
            "no rows after 1000 ms"
        );
        assert_eq!(
            rows.outage(ms(5000), ms(7000)),
            ms(2000),
            "no rows in the interval"
        );
    }

    #[test]
    fn new_epoch_on_the_same_server_is_not_a_primary_change() {
        let mut all = history(&[(1, 100), (2, 200), (3, 300), (3, 400), (4, 500)]);
        for (row, server) in all.rows.iter_mut().zip(["a", "a", "b", "b", "a"]) {
            row.server = server.to_owned();
        }
        assert_eq!(all.changes_of_primary(), 2);
    }

    #[test]
    fn late_row_of_an_older_epoch_is_an_overlap() {
        assert!(require_no_overlap(&history(&[(1, 100), (2, 200), (3, 300)])).is_ok());
        let both = history(&[(1, 100), (2, 200), (1, 250), (2, 300)]);
        assert_eq!(both.overlap().0, Duration::from_millis(50));
        assert_eq!(both.overlap().1.len(), 1);
        assert!(require_no_overlap(&both).is_err());
    }
}
