//! A cluster of the release moves to mutual TLS and rotates every credential, under write load.

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::config::{SECRET, TOKEN};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::signal;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::operator::{self, ctl};
use crate::release::Release;

const NEW_SECRET: &str = "the-rotated-secret-0123456789";
const NEW_TOKEN: &str = "the-rotated-admin-token-0123456789";

fn starts(cluster: &Cluster, member: usize) -> usize {
    let log = std::fs::read_to_string(cluster.members[member].log()).unwrap_or_default();
    log.matches("clusterd is ready").count()
}

/// Replaces text in each member's configuration file, and reloads one member at a time.
fn reconfigure(cluster: &Cluster, old: &str, new: &str) -> Result<()> {
    for member in 0..cluster.members.len() {
        let before = starts(cluster, member);
        cluster.edit_config(member, old, new)?;
        signal(cluster.members[member].daemon_pid()?, Signal::SIGHUP)?;
        wait_until("the reload", WAIT_TIMEOUT, || {
            let is_done = starts(cluster, member) > before;
            is_done.then_some(()).ok_or_else(|| "not ready".to_owned())
        })?;
        operator::wait_healthy(cluster)?;
    }
    Ok(())
}

/// Waits until every member accepts a token for a change, or every member refuses it.
fn wait_token(cluster: &Cluster, token: &str, is_valid: bool) -> Result<()> {
    for member in &cluster.members {
        wait_until("the token's new state", WAIT_TIMEOUT, || {
            let command = cluster.ctl_command(&["pause", "--dry-run", "--yes"]);
            let mut command = command.map_err(|error| format!("{error:#}"))?;
            command.env("CLUSTERCTL_ENDPOINTS", member.grpc());
            command.env("CLUSTERCTL_TOKEN", token).arg("--tls-ca");
            command.arg(operator::credentials(cluster).join("ca.crt"));
            match Host::run(command).map_err(|error| format!("{error:#}")) {
                Ok(_) if is_valid => Ok(()),
                Err(error) if !is_valid && error.contains("not allowed") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
    }
    Ok(())
}

fn create_token(cluster: &Cluster, name: &str) -> Result<String> {
    let arguments = ["token", "create", name, "--role", "operator", "-o", "json"];
    let created: Value = serde_json::from_str(&ctl(cluster, &arguments)?)?;
    let token = created["token"].as_str().context("a token")?;
    wait_token(cluster, token, true)?;
    Ok(token.to_owned())
}

fn rotate_secret(cluster: &Cluster) -> Result<()> {
    let only = |secret: &str| format!("cluster_secret = \"{secret}\"");
    let both = |secret: &str, other: &str| format!("{}\nalternate_{}", only(secret), only(other));
    let stages = [
        only(SECRET),
        both(SECRET, NEW_SECRET),
        both(NEW_SECRET, SECRET),
        only(NEW_SECRET),
    ];
    for stage in stages.windows(2) {
        reconfigure(cluster, &stage[0], &stage[1])?;
    }
    Ok(())
}

from_previous_release!(upgraded_cluster_moves_to_mutual_tls_and_rotates_every_credential);
fn upgraded_cluster_moves_to_mutual_tls_and_rotates_every_credential(
    release: &Release,
) -> Result<()> {
    let wanted = ClusterBuilder::new("upgrade-tls").mode("sync");
    let mut cluster = wanted.programs(release.folder()).start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let postmaster = cluster.members[primary].postmaster_pid()?;
    let writers = operator::start_load(&cluster, primary)?;

    for member in [1, 2, 0].map(|offset| (primary + offset) % 3) {
        release.require_running(&cluster.members[member], &["daemon", "guard"])?;
        cluster.members[member].upgrade()?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
        cluster.ctl(&["wait", "--healthy", "--timeout", "90s"])?;
    }
    wait_until("every member reports its version", WAIT_TIMEOUT, || {
        let enabled = cluster.ctl(&["tls", "enable"]);
        enabled.map_err(|error| format!("{error:#}"))
    })?;
    operator::require_tls(&cluster)?;
    operator::wait_verified_replication(&cluster, primary)?;
    ensure!(cluster.ctl(&["list"]).is_err(), "plain gRPC is accepted");

    operator::rotate_ca(&cluster)?;
    rotate_secret(&cluster)?;
    // The CA's key is now encrypted under the new secret.
    let status = operator::tls_status(&cluster)?;
    let members = status["members"].as_array().context("members")?;
    let is_sound = |member: &Value| member["is_installed"] == true && member["problem"] == "";
    ensure!(members.iter().all(is_sound), "{status}");
    operator::renew_certificate(&cluster)?;

    let old = create_token(&cluster, "deploy-1")?;
    create_token(&cluster, "deploy-2")?;
    ctl(&cluster, &["token", "revoke", "deploy-1"])?;
    wait_token(&cluster, &old, false)?;
    reconfigure(&cluster, TOKEN, NEW_TOKEN)?;
    wait_token(&cluster, NEW_TOKEN, true)?;
    wait_token(&cluster, TOKEN, false)?;

    operator::wait_verified_replication(&cluster, primary)?;
    operator::end_load(&cluster, primary, writers)?;
    ensure!(cluster.members[primary].postmaster_pid()? == postmaster);
    cluster.trust(operator::credentials(&cluster).join("ca.crt"))?;
    cluster.finish()
}
