//! Secrets that `clusterctl` gives to every member: passwords, the admin token and webhook URLs.

use std::sync::{Arc, PoisonError};

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::config::TOKEN;
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use serde_json::Value;
use tokio::net::TcpListener;

use crate::notifications::alerts::{Accepted, PORT, serve};

const VERIFIERS: &str =
    "SELECT rolpassword FROM pg_authid WHERE rolname IN ('replicator', 'rewinder')";

/// Requires this exit code. Returns stdout after a success, and stderr otherwise.
fn run(cluster: &Cluster, token: &str, line: &str, code: i32) -> Result<String> {
    let mut command = cluster.ctl_command(&Vec::from_iter(line.split(' ')))?;
    let output = command.env("CLUSTERCTL_TOKEN", token).output()?;
    ensure!(output.status.code() == Some(code), "{line}: {output:?}");
    Ok(String::from_utf8(if code == 0 {
        output.stdout
    } else {
        output.stderr
    })?)
}

#[test]
fn rotated_secrets_and_a_new_webhook_survive_a_restart_and_a_switchover() -> Result<()> {
    let mut cluster = ClusterBuilder::new("secrets").members(2, 1).start()?;
    cluster.wait_healthy()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let (standby, accepted) = (1 - primary, Accepted::default());
    let address = format!("{}:{PORT}", cluster.clients.address);
    let listener = cluster.run(TcpListener::bind(address.clone()))?;
    cluster.start_task(serve(listener, Arc::clone(&accepted)));
    run(&cluster, TOKEN, "webhook add chat --yes --url hush", 3)?;
    let add = format!(
        "webhook add chat --yes --format slack --min-severity info --url http://{address}/hush"
    );
    run(&cluster, TOKEN, &add, 0)?;
    let shown = run(&cluster, TOKEN, "settings show", 0)?;
    ensure!(
        shown.contains("webhooks.chat") && !shown.contains("hush"),
        "{shown}"
    );
    let wait_for_message = |text: &str| {
        wait_until(text, WAIT_TIMEOUT, || {
            let all = format!(
                "{:?}",
                accepted.lock().unwrap_or_else(PoisonError::into_inner)
            );
            if all.contains(text) { Ok(()) } else { Err(all) }
        })
    };
    wait_for_message("webhooks.chat")?;

    let rotate = "secret rotate replication-password rewind-password admin-token --yes -o json";
    let before = cluster.sql(primary, VERIFIERS)?;
    run(&cluster, TOKEN, &format!("{rotate} --dry-run"), 0)?;
    ensure!(before.len() == 2 && cluster.sql(primary, VERIFIERS)? == before);
    let report: Value = serde_json::from_str(&run(&cluster, TOKEN, rotate, 0)?)?;
    let token = report["secrets"][2]["value"].as_str().context("no token")?;
    ensure!(
        cluster
            .sql(primary, VERIFIERS)?
            .iter()
            .all(|it| !before.contains(it))
    );

    cluster.members[standby].kill_host()?;
    let refusal = run(&cluster, token, "secret rotate admin-token --yes", 3)?;
    ensure!(
        refusal.contains(&cluster.members[standby].name),
        "{refusal}"
    );
    cluster.members[standby].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    run(&cluster, token, "wait --healthy", 0)?;
    for member in 0..3 {
        let reply = cluster.send(member, "PATCH", "/config", "{}")?;
        ensure!(matches!(reply.status, 401 | 403), "the old token works");
    }
    run(&cluster, token, "switchover --yes", 0)?;
    run(&cluster, token, "wait --healthy", 0)?;
    run(&cluster, token, "webhook test chat --all-members", 0)?;
    wait_for_message("webhook-test")?;
    run(&cluster, token, "webhook remove chat --yes", 0)?;
    let audit = run(&cluster, token, "audit list -o json", 0)?;
    ensure!(
        audit.contains("Secrets/RotateSecret") && !audit.contains(token) && !audit.contains("hush")
    );

    let file = cluster.folder.join("first-token");
    write_private(&file, TOKEN)?;
    run(
        &cluster,
        token,
        &format!(
            "secret rotate admin-token --yes --from-file {}",
            file.display()
        ),
        0,
    )?;

    // A host that is lost for good must not block a rotation, because its successor could not join.
    let lost = 1 - cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.members[lost].wipe_disk()?;
    let replace = format!("members replace {} --yes", cluster.members[lost].name);
    run(&cluster, TOKEN, &replace, 0)?;
    run(&cluster, TOKEN, "secret rotate rewind-password --yes", 0)?;
    cluster.finish()
}
