//! What happened last night, and what is wrong now: `history`, `sessions` and `logs` from another host.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::sql;
use cluster_tests::cluster::member::POSTGRES_PORT;
use cluster_tests::{Cluster, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

/// Stands for a value in a row, which only an admin may see.
const PRIVATE: &str = "private-value";

/// Repeats the command with this token until it ends with this exit code, and returns its stdout.
fn wait_exit(cluster: &Cluster, token: &str, arguments: &[&str], code: i32) -> Result<String> {
    let run = || -> Result<String> {
        let mut command = cluster.ctl_command(arguments)?;
        let output = command.env("CLUSTERCTL_TOKEN", token).output()?;
        ensure!(output.status.code() == Some(code), "{output:?}");
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let what = format!("exit code {code} of {arguments:?}");
    wait_until(&what, WAIT_TIMEOUT, || {
        run().map_err(|error| format!("{error:#}"))
    })
}

/// Waits until the command prints `wanted`.
fn wait_output(cluster: &Cluster, arguments: &[&str], wanted: &str, limit: Duration) -> Result<()> {
    let what = format!("`{wanted}` from {arguments:?}");
    wait_until(&what, limit, || match cluster.ctl(arguments) {
        Ok(text) if text.contains(wanted) => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

fn an_operator_sees_who_blocks_whom_and_only_an_admin_sees_statements_and_logs(
    cluster: &mut Cluster,
) -> Result<()> {
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE TABLE guarded (note text)")?;
    let address = &cluster.members[primary].host.address;
    let config = cluster.login().config(address, POSTGRES_PORT);
    let waiter = config.clone();
    let (holder, pid) = cluster.run(async move {
        let client = sql::connect(&config, WAIT_TIMEOUT).await?;
        let lock = "BEGIN; LOCK guarded; SELECT pg_backend_pid()";
        let pid = sql::column(&client, lock, WAIT_TIMEOUT).await?;
        anyhow::Ok((client, pid.concat().parse::<u64>()?))
    })?;
    cluster.start_task(async move {
        if let Ok(client) = sql::connect(&waiter, WAIT_TIMEOUT).await {
            let statement = format!("SELECT FROM guarded WHERE note = '{PRIVATE}'");
            let _ = client.simple_query(&statement).await;
        }
    });
    let statements = ["sessions", "--statements", "-o", "json"];
    wait_output(cluster, &statements, PRIVATE, WAIT_TIMEOUT)?;
    wait_output(cluster, &["sessions"], "Lock:relation", WAIT_TIMEOUT)?;

    let operator = cluster.ctl(&["token", "create", "on-call", "--role", "operator"])?;
    let operator = operator.trim();
    let text = wait_exit(cluster, operator, &["sessions", "-o", "json"], 0)?;
    ensure!(!text.contains(PRIVATE), "{text}");
    let sessions: Vec<Value> = serde_json::from_str(&text)?;
    let position = |is_wanted: &dyn Fn(&Value) -> bool| {
        sessions
            .iter()
            .position(is_wanted)
            .with_context(|| text.clone())
    };
    let blocker = position(&|it| it["pid"] == pid && it["state"] == "idle in transaction")?;
    let blocked = position(&|it| it["blocked_by"][0] == pid && it["command"] == "SELECT")?;
    ensure!(blocker < blocked, "{text}");
    drop(holder);

    let standby = (primary + 1) % cluster.database_count();
    let logs = ["logs", "--member", cluster.members[standby].name.as_str()];
    ensure!(
        cluster
            .sql(standby, &format!("SELECT '{PRIVATE}'::int"))
            .is_err()
    );
    wait_output(cluster, &logs, PRIVATE, WAIT_TIMEOUT)?;
    let last = cluster.ctl(&[&logs[..], &["-n", "1"][..]].concat())?;
    ensure!(last.lines().count() <= 1, "{last}");
    wait_exit(cluster, operator, &logs, 6)?;
    wait_exit(cluster, operator, &statements, 6)?;
    wait_exit(cluster, operator, &["sessions", "--member", "nobody"], 3)?;
    cluster
        .ctl(&["token", "revoke", "on-call", "--yes"])
        .map(drop)
}
step!(an_operator_sees_who_blocks_whom_and_only_an_admin_sees_statements_and_logs);

fn the_history_has_the_outage_of_a_standby(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % cluster.database_count();
    let name = cluster.members[standby].name.clone();
    let since = jiff::Timestamp::now().to_string();
    let history = ["history", "--since", since.as_str(), "-o", "tsv"];
    cluster.members[standby].kill_host()?;
    // The leader waits for 30 s, and may have to be elected first.
    let limit = WAIT_TIMEOUT + Duration::from_secs(30);
    wait_output(cluster, &history, &format!("member-lost\t{name}\t"), limit)?;
    cluster.members[standby].start()?;
    let returned = format!("member-returned\t{name}\t");
    wait_output(cluster, &history, &returned, WAIT_TIMEOUT)?;
    let text = cluster.ctl(&history)?;
    ensure!(
        text.matches("member-lost").count() == 1 && !text.contains("formed"),
        "{text}"
    );
    Ok(())
}
step!(the_history_has_the_outage_of_a_standby);
