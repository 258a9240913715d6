//! An operator who moves a cluster to built-in TLS and rotates its CA, while clients write.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, WAIT_TIMEOUT, Writers, wait_until};
use serde_json::Value;

/// The directory into which `tls issue` writes.
pub fn credentials(cluster: &Cluster) -> PathBuf {
    cluster.folder.join("operator")
}

/// Runs `clusterctl` over TLS, with the client certificate and without a token.
pub fn ctl(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let mut command = cluster.ctl_command(arguments)?;
    command.env_remove("CLUSTERCTL_TOKEN").arg("--yes");
    for (option, file) in [
        ("--tls-ca", "ca.crt"),
        ("--tls-cert", "client.crt"),
        ("--tls-key", "client.key"),
    ] {
        command.arg(option).arg(credentials(cluster).join(file));
    }
    Host::run(command)
}

/// The output of `tls status`.
pub fn tls_status(cluster: &Cluster) -> Result<Value> {
    let text = ctl(cluster, &["tls", "status", "-o", "json"])?;
    Ok(serde_json::from_str(&text)?)
}

/// Waits until `clusterctl` finds the cluster healthy.
pub fn wait_healthy(cluster: &Cluster) -> Result<()> {
    wait_until("a healthy cluster", 3 * WAIT_TIMEOUT, || {
        let waited = ctl(cluster, &["wait", "--healthy", "--timeout", "20s"]);
        waited.map(drop).map_err(|error| format!("{error:#}"))
    })
}

fn issue(directory: &str) -> [&str; 8] {
    [
        "tls",
        "issue",
        "alice",
        "--role",
        "admin",
        "--out",
        directory,
        "--reason=test",
    ]
}

/// Enables built-in TLS, issues an admin's certificate and refuses plain text.
pub fn require_tls(cluster: &Cluster) -> Result<()> {
    cluster.ctl(&["tls", "enable"])?;
    let directory = credentials(cluster);
    cluster.ctl(&issue(directory.to_str().context("a UTF-8 path")?))?;
    wait_registered(cluster)?;
    ctl(cluster, &["tls", "require"]).map(drop)
}

/// Replaces the admin's certificate, and waits until every member knows its role.
pub fn renew_certificate(cluster: &Cluster) -> Result<()> {
    let directory = credentials(cluster);
    ctl(cluster, &issue(directory.to_str().context("a UTF-8 path")?))?;
    wait_registered(cluster)
}

fn wait_registered(cluster: &Cluster) -> Result<()> {
    for member in &cluster.members {
        let address = member.grpc();
        let arguments = ["pause", "--dry-run", "--endpoints", address.as_str()];
        wait_until("the certificate has a role", WAIT_TIMEOUT, || {
            ctl(cluster, &arguments).map_err(|error| format!("{error:#}"))
        })?;
    }
    Ok(())
}

/// Runs the three stages of a rotation. The old client certificate is kept as `old.crt` and `old.key`.
pub fn rotate_ca(cluster: &Cluster) -> Result<()> {
    let directory = credentials(cluster);
    std::fs::copy(directory.join("client.crt"), directory.join("old.crt"))?;
    std::fs::copy(directory.join("client.key"), directory.join("old.key"))?;
    ctl(cluster, &["tls", "rotate-ca"])?;
    std::fs::write(directory.join("ca.crt"), ctl(cluster, &["tls", "ca"])?)?;
    ctl(cluster, &["tls", "rotate-ca", "--sign"])?;
    renew_certificate(cluster)?;
    ctl(cluster, &["tls", "rotate-ca", "--finish"])?;
    std::fs::write(directory.join("ca.crt"), ctl(cluster, &["tls", "ca"])?)?;

    let mut old = cluster.ctl_command(&["tls", "rotate-ca", "--dry-run"])?;
    old.env_remove("CLUSTERCTL_TOKEN");
    old.arg("--tls-ca").arg(directory.join("ca.crt"));
    old.arg("--tls-cert").arg(directory.join("old.crt"));
    old.arg("--tls-key").arg(directory.join("old.key"));
    ensure!(Host::run(old).is_err(), "the old certificate still works");
    Ok(())
}

/// Waits until a query with one row and column has the expected result.
pub fn wait_sql(cluster: &Cluster, member: usize, sql: &str, expected: &str) -> Result<()> {
    wait_until(sql, WAIT_TIMEOUT, || match cluster.sql(member, sql) {
        Ok(value) if value == [expected] => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

/// Waits until both standbys stream over TLS and have verified the primary's certificate.
pub fn wait_verified_replication(cluster: &Cluster, primary: usize) -> Result<()> {
    let verified = "SELECT count(*)::text FROM pg_stat_wal_receiver \
                    WHERE status = 'streaming' AND conninfo LIKE '%sslmode=verify-ca%'";
    for standby in (0..3).filter(|member| *member != primary) {
        wait_sql(cluster, standby, verified, "1")?;
    }
    let encrypted = "SELECT count(*)::text FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) \
                     WHERE ssl AND state = 'streaming'";
    wait_sql(cluster, primary, encrypted, "2")
}

/// Starts writers that keep their sessions on the primary, and waits until they write.
pub fn start_load(cluster: &Cluster, primary: usize) -> Result<Writers> {
    cluster.make_table()?;
    let mut options = cluster.writer_options(2);
    options.servers = vec![options.servers[primary].clone()];
    options.connect_timeout = WAIT_TIMEOUT;
    options.statement_timeout = WAIT_TIMEOUT;
    options.pause = Duration::from_millis(15);
    let writers = cluster.writers(&options);
    wait_writing(&writers)?;
    Ok(writers)
}

fn wait_writing(writers: &Writers) -> Result<()> {
    let since = clock();
    wait_until("an acknowledged row", WAIT_TIMEOUT, || {
        let row = writers.newest_after(since);
        row.map(drop).ok_or_else(|| "none".to_owned())
    })
}

/// Stops the writers, and checks that there was no failover and that no write failed or was lost.
pub fn end_load(cluster: &Cluster, primary: usize, writers: Writers) -> Result<()> {
    wait_writing(&writers)?;
    // Stopping the writers closes their connections.
    let running = writers.so_far();
    let history = writers.stop();
    ensure!(
        running.unknown.is_empty() && running.refused == 0 && running.lost_connections == 0,
        "{} unknown, {} refused, {} lost connections",
        running.unknown.len(),
        running.refused,
        running.lost_connections
    );
    ensure!(history.timelines().len() == 1, "{:?}", history.timelines());
    ensure!(cluster.primaries() == [primary], "the primary has changed");
    let missing = cluster.missing(primary, &history)?;
    ensure!(missing.is_empty(), "missing rows: {missing:?}");
    Ok(())
}
