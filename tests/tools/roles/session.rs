//! SQL sessions that stay open, and polling at a fixed interval. Connecting for each query or
//! backing off, as the harness does, would add to the times that are measured.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::sql;
use cluster_tests::cluster::member::POSTGRES_PORT;
use cluster_tests::{Cluster, WAIT_TIMEOUT};
use tokio_postgres::Client;

use super::method::TIMEOUT;

/// A superuser session on one member.
pub struct Session(Arc<Client>);

impl Session {
    /// Connects to a member.
    pub fn open(cluster: &Cluster, member: usize) -> Result<Self> {
        let member = &cluster.members[member];
        let config = cluster.login().config(&member.host.address, POSTGRES_PORT);
        let client = cluster.run(async move { sql::connect(&config, WAIT_TIMEOUT).await });
        let client = client.with_context(|| member.name.clone())?;
        Ok(Self(Arc::new(client)))
    }

    /// Runs SQL and returns the first column.
    pub fn query(&self, cluster: &Cluster, statement: &str) -> Result<Vec<String>> {
        let (client, text) = (Arc::clone(&self.0), statement.to_owned());
        let rows = cluster.run(async move { sql::column(&client, &text, TIMEOUT).await });
        rows.with_context(|| statement.to_owned())
    }

    /// Polls a query until it returns a row, and returns the first value.
    pub fn wait_for_row(
        &self,
        cluster: &Cluster,
        statement: &str,
        interval: Duration,
    ) -> Result<String> {
        poll(statement, interval, || {
            Ok(self.query(cluster, statement)?.into_iter().next())
        })
    }
}

/// Calls `check` until it returns a value or an error, for at most [`TIMEOUT`].
pub fn poll<T>(
    what: &str,
    interval: Duration,
    mut check: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        if let Some(value) = check()? {
            return Ok(value);
        }
        ensure!(
            started.elapsed() < TIMEOUT,
            "waited {TIMEOUT:?} for: {what}"
        );
        std::thread::sleep(interval);
    }
}
