//! Clients that insert numbered rows and record each acknowledgement.
//!
//! Every member has its own writers, which write whenever it is not in recovery. Two primaries
//! would therefore both be written to.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_postgres::{Client, Config, NoTls};

use super::layout::{APP, Layout, MEMBERS};

/// The number of writers, two for each member.
pub const COUNT: usize = 2 * MEMBERS.len();

/// The pause between two statements of a writer, which limits its load.
const PAUSE: Duration = Duration::from_millis(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The first eight digits of a WAL file's name are its timeline, which every promotion advances.
const INSERT: &str = "INSERT INTO written VALUES ($1) \
                      RETURNING left(pg_walfile_name(pg_current_wal_insert_lsn()), 8)";

/// A row whose commit was acknowledged.
#[derive(Clone, Copy)]
pub struct Row {
    pub id: i64,
    pub member: usize,
    pub timeline: u32,
    pub acknowledged: Instant,
}

#[derive(Default)]
struct History {
    last_id: i64,
    rows: Vec<Row>,
}

#[derive(Clone, Default)]
struct SharedHistory(Arc<Mutex<History>>);

impl SharedHistory {
    fn with<T>(&self, access: impl FnOnce(&mut History) -> T) -> T {
        access(&mut self.0.lock())
    }
}

/// The running writers. They stop when this is dropped.
pub struct Writers {
    tasks: JoinSet<()>,
    history: SharedHistory,
}

impl Writers {
    pub fn start(layout: &Layout) -> Self {
        let (mut tasks, history) = (JoinSet::new(), SharedHistory::default());
        for member in (0..MEMBERS.len()).cycle().take(COUNT) {
            let (config, history) = (config(layout, member), history.clone());
            tasks.spawn(async move {
                loop {
                    // Errors are expected: only acknowledged rows count.
                    let _ = write(&config, member, &history).await;
                    sleep(RETRY_INTERVAL).await;
                }
            });
        }
        Self { tasks, history }
    }

    /// The rows so far, in the order of their acknowledgement.
    pub fn rows(&self) -> Vec<Row> {
        self.history.with(|history| history.rows.clone())
    }

    pub async fn stop(mut self) -> Vec<Row> {
        self.tasks.shutdown().await;
        self.rows()
    }
}

/// Inserts rows until a statement fails.
async fn write(config: &Config, member: usize, history: &SharedHistory) -> Result<()> {
    let client = connect(config).await?;
    let in_recovery = client.prepare("SELECT pg_is_in_recovery()").await?;
    while client
        .query_one(&in_recovery, &[])
        .await?
        .try_get::<_, bool>(0)?
    {
        sleep(RETRY_INTERVAL).await;
    }
    let insert = client.prepare(INSERT).await?;
    loop {
        let id = history.with(|history| {
            history.last_id += 1;
            history.last_id
        });
        // This returns after ReadyForQuery, and so after the commit.
        let returned = client.query_one(&insert, &[&id]).await?;
        let row = Row {
            id,
            member,
            timeline: u32::from_str_radix(returned.try_get::<_, &str>(0)?, 16)?,
            acknowledged: Instant::now(),
        };
        history.with(|history| history.rows.push(row));
        sleep(PAUSE).await;
    }
}

pub async fn create_table(layout: &Layout, primary: usize) -> Result<()> {
    let client = connect(&config(layout, primary)).await?;
    let create = "CREATE TABLE IF NOT EXISTS written (id bigint PRIMARY KEY)";
    Ok(client.batch_execute(create).await?)
}

/// The IDs of the rows that `member` has.
pub async fn stored_ids(layout: &Layout, member: usize) -> Result<HashSet<i64>> {
    let client = connect(&config(layout, member)).await?;
    let rows = client.query("SELECT id FROM written", &[]).await?;
    rows.iter().map(|row| Ok(row.try_get(0)?)).collect()
}

fn config(layout: &Layout, member: usize) -> Config {
    let mut config = Config::new();
    config
        .host(layout.addresses.host(member).to_string())
        .port(layout.addresses.postgres_port)
        .user(APP)
        .dbname(APP)
        .password(&layout.app_password);
    config
}

async fn connect(config: &Config) -> Result<Client> {
    let connecting = Box::pin(config.connect(NoTls));
    let (client, connection) = connecting
        .await
        .context("could not connect to PostgreSQL")?;
    // The client's next statement reports a failed connection.
    tokio::spawn(connection);
    Ok(client)
}
