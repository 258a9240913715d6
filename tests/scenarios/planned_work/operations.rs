//! `status` lists open operations, and `cancel` ends them or names the remedy.

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, WAIT_TIMEOUT};
use serde_json::Value;

use crate::hosts::{eventually, wait_sql};

/// Waits until exactly these kinds are open, and returns the operations.
fn wait_open(cluster: &Cluster, kinds: &[&str]) -> Result<Vec<Value>> {
    eventually("the open operations", || {
        let status: Value = serde_json::from_str(&cluster.ctl(&["status", "-o", "json"])?)?;
        let open = status["operations"].as_array().context("no operations")?;
        ensure!(open.iter().map(|it| &it["kind"]).eq(kinds), "{open:?}");
        Ok(open.clone())
    })
}

fn refused(cluster: &Cluster, arguments: &[&str], remedy: &str) -> Result<()> {
    let output = cluster.ctl_command(arguments)?.output()?;
    let has_remedy = String::from_utf8_lossy(&output.stderr).contains(remedy);
    ensure!(
        output.status.code() == Some(3) && has_remedy,
        "{arguments:?}: {output:?}"
    );
    Ok(())
}

fn list_manual_jobs(cluster: &Cluster, primary: usize) -> Result<()> {
    // A backup begins with a checkpoint, so it stays open while the checkpointer is stopped.
    let signal = |name: &str| {
        let statement = format!(
            "COPY (SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer') TO PROGRAM 'read pid; kill -{name} $pid'"
        );
        cluster.sql(primary, &statement)
    };
    wait_open(cluster, &[])?;
    signal("STOP")?;
    let create = [
        "backup",
        "create",
        "--member",
        &cluster.members[primary].name,
    ];
    let mut backup = cluster.ctl_command(&create)?.spawn()?;
    let checked = wait_open(cluster, &["backup"]).and_then(|_| {
        eventually("the refusals", || {
            cluster.ctl(&["cancel", "backup", "--dry-run"])?;
            refused(
                cluster,
                &["dr", "drill", "failover", "--accept-data-loss", "--dry-run"],
                "backup run on",
            )
        })
    });
    signal("CONT")?;
    ensure!(backup.wait()?.success());
    checked?;
    wait_open(cluster, &[]).map(drop)
}

fn open_operations_are_listed_until_they_are_cancelled_or_confirmed(
    cluster: &mut Cluster,
) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    wait_open(cluster, &[])?;
    refused(cluster, &["cancel", "restore"], "clusterctl status")?;
    cluster.sql(primary, "CREATE TABLE t AS SELECT 1 i")?;
    eventually("a backup", || cluster.ctl(&["backup", "create"]))?;
    list_manual_jobs(cluster, primary)?;
    cluster.sql(primary, "SELECT pg_create_restore_point('x')::text")?;
    cluster.sql(primary, "UPDATE t SET i = 2")?;
    cluster.wait_archived()?;

    cluster.ctl(&["switchover", "--scheduled", "2099-01-01T00:00:00Z", "--yes"])?;
    let open = wait_open(cluster, &["schedule"])?;
    cluster.ctl(&["cancel", "schedule", "--dry-run"])?;
    cluster.ctl(&["cancel", open[0]["id"].as_str().context("no id")?])?;

    // Each of these runs for much longer than its cancellation takes.
    for (kind, start) in [
        ("drill", "dr drill restore --no-wait"),
        ("restore", "restore --name x --no-wait"),
        ("snapshot", "snapshot create --plain"),
    ] {
        cluster.ctl(&start.split(' ').chain(["--yes"]).collect::<Vec<_>>())?;
        let output = eventually(kind, || cluster.ctl(&["cancel", kind, "--yes"]))?;
        ensure!(output.contains("Cancelled: "), "{output}");
        wait_open(cluster, &[])?;
    }
    wait_sql(cluster, primary, "SELECT i::text FROM t", "2")?;

    cluster.ctl(&["restore", "--name", "x", "--yes"])?;
    let open = wait_open(cluster, &["restore"])?;
    ensure!(open[0]["needs_operator"] == true, "{open:?}");
    let remedy = "clusterctl restore confirm";
    let status = cluster.ctl(&["status"])?;
    ensure!(status.contains(remedy), "{status}");
    let metrics = cluster.get(primary, "/metrics")?.body;
    let series = "clusterd_open_operations{kind=\"restore\"";
    ensure!(
        metrics
            .lines()
            .any(|line| line.starts_with(series) && line.ends_with(" 1")),
        "{metrics}"
    );
    refused(cluster, &["cancel", "restore", "--yes"], remedy)?;
    refused(cluster, &["dr", "drill", "failover", "--dry-run"], remedy)?;
    refused(cluster, &["restore", "--name", "x", "--yes"], remedy)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["restore", "confirm", "--yes"])?;
    wait_open(cluster, &[])?;
    Ok(())
}
step!(open_operations_are_listed_until_they_are_cancelled_or_confirmed);
