//! Failover with the workloads, defaults and privileges of real databases.

mod defaults;
mod logins;
mod new_clients;
mod recovery;
mod refusals;
mod schema_changes;
mod subscriptions;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::clients::sql;
use cluster_tests::cluster::member::POSTGRES_PORT;
use cluster_tests::{Cluster, WAIT_TIMEOUT, wait_until};
use tokio_postgres::Client;

/// A superuser session that stays open.
struct Session(Arc<Client>);

impl Session {
    fn open(cluster: &Cluster, member: usize, database: &str) -> Result<Session> {
        let address = &cluster.members[member].host.address;
        let mut config = cluster.login().config(address, POSTGRES_PORT);
        config.dbname(database);
        let client = cluster.run(async move { sql::connect(&config, WAIT_TIMEOUT).await })?;
        Ok(Session(Arc::new(client)))
    }

    fn run(&self, cluster: &Cluster, statement: &str) -> Result<Vec<String>> {
        let (client, statement) = (Arc::clone(&self.0), statement.to_owned());
        cluster.run(async move { sql::column(&client, &statement, WAIT_TIMEOUT).await })
    }

    fn wait_true(&self, cluster: &Cluster, query: &str) -> Result<()> {
        wait_until(query, WAIT_TIMEOUT, || match self.run(cluster, query) {
            Ok(rows) if rows == ["t"] => Ok(()),
            other => Err(format!("{other:?}")),
        })
    }
}

fn others(member: usize) -> [usize; 2] {
    [(member + 1) % 3, (member + 2) % 3]
}

/// Waits until both standbys have replayed what the primary has written so far.
fn wait_replayed(cluster: &Cluster, primary: &Session) -> Result<()> {
    let end = primary
        .run(cluster, "SELECT pg_current_wal_insert_lsn()")?
        .concat();
    let query = format!("SELECT count(*) = 2 FROM pg_stat_replication WHERE replay_lsn >= '{end}'");
    primary.wait_true(cluster, &query)
}

/// Waits until `clusterctl status` shows a text, or no longer shows it.
fn wait_status(cluster: &Cluster, text: &str, is_shown: bool) -> Result<()> {
    let what = format!("status shows `{text}`: {is_shown}");
    wait_until(&what, WAIT_TIMEOUT, || {
        let status = cluster.status().map_err(|error| error.to_string())?;
        let words: Vec<&str> = status.split_whitespace().collect();
        (words.join(" ").contains(text) == is_shown)
            .then_some(())
            .ok_or(status)
    })
}

/// Takes every connection slot of a member, including those of its daemon, which is restarted.
fn exhaust_connections(cluster: &mut Cluster, member: usize) -> Result<Vec<Session>> {
    let mut sessions = Vec::new();
    let mut fill = |cluster: &Cluster| {
        while let Ok(session) = Session::open(cluster, member, "postgres") {
            sessions.push(session);
        }
        let is_full = "SELECT count(*) = current_setting('max_connections')::int FROM pg_stat_activity \
                       WHERE backend_type = 'client backend' AND application_name <> 'clusterd'";
        let rows = sessions
            .first()
            .and_then(|session| session.run(cluster, is_full).ok());
        rows.is_some_and(|rows| rows == ["t"])
    };
    fill(cluster);
    cluster.members[member].kill_daemon()?;
    wait_until("all slots are taken", WAIT_TIMEOUT, || {
        fill(cluster).then_some(()).ok_or_else(String::new)
    })?;
    cluster.members[member].start()?;
    Ok(sessions)
}

/// Fails over from a primary that has unreplicated WAL, and waits until it has been rewound.
fn diverge_and_rewind(cluster: &mut Cluster, old: usize, session: &Session) -> Result<usize> {
    session.run(cluster, "SET synchronous_commit = local")?;
    cluster.isolate(old)?;
    session.run(
        cluster,
        "CREATE TABLE diverged AS SELECT generate_series(1, 1000)",
    )?;
    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.members[old].heal()?;
    cluster.members[old].start()?;
    let label = cluster.members[old].data_dir().join("backup_label.old");
    wait_until("the old primary is rewound", WAIT_TIMEOUT, || {
        let label = std::fs::read_to_string(&label).unwrap_or_default();
        label
            .contains("pg_rewind")
            .then_some(())
            .ok_or_else(|| cluster.describe())
    })?;
    ensure!(cluster.wait_primary(Duration::from_secs(10))? == new);
    Ok(new)
}
