//! The built-in CA on a running cluster.

use anyhow::{Result, ensure};
use cluster_tests::cluster::config;
use cluster_tests::cluster::host::Host;
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, wait_until};

use super::operator::{self, ctl, wait_sql, wait_verified_replication};

#[test]
fn builtin_tls_is_enabled_required_and_rotated_without_a_failed_write() -> Result<()> {
    let wanted = ClusterBuilder::new("builtin-tls");
    let mut cluster = wanted.mode("sync").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let postmaster = cluster.members[primary].postmaster_pid()?;
    let writers = operator::start_load(&cluster, primary)?;

    cluster.ctl(&["tls", "enable", "--dry-run"])?;
    ensure!(cluster.ctl(&["tls", "ca"]).is_err(), "a dry run made a CA");
    ensure!(cluster.ctl(&["tls", "require", "--yes"]).is_err());
    wait_sql(&cluster, primary, "SHOW ssl", "off")?;

    operator::require_tls(&cluster)?;
    wait_verified_replication(&cluster, primary)?;
    ensure!(cluster.ctl(&["list"]).is_err(), "plain gRPC is accepted");
    ensure!(cluster.get(primary, "/cluster")?.status != 200);
    ensure!(cluster.get(primary, "/metrics")?.status == 403);
    ensure!(cluster.get(primary, "/primary")?.status == 200);

    let before = operator::tls_status(&cluster)?;
    operator::rotate_ca(&cluster)?;
    let after = operator::tls_status(&cluster)?;
    ensure!(after["authorities"][1].is_null(), "{after}");
    ensure!(after["authorities"][0]["id"] != before["authorities"][0]["id"]);

    // A standby starts from its saved copy, and verifies the primary against only the new CA.
    cluster.members[standby].kill_host()?;
    cluster.members[standby].start()?;
    wait_verified_replication(&cluster, primary)?;
    operator::wait_healthy(&cluster)?;

    ctl(&cluster, &["tls", "disable", "--keep-ca"])?;
    let metrics = cluster.get(primary, "/metrics")?.body;
    for kind in ["builtin", "builtin-ca", "client"] {
        let series = format!("clusterd_certificate_expiry_time{{kind=\"{kind}\"");
        ensure!(metrics.contains(&series), "{series} is missing");
    }
    cluster.ctl(&["tls", "disable", "--yes"])?;
    wait_sql(&cluster, primary, "SHOW ssl", "off")?;
    wait_until("a healthy cluster in plain text", WAIT_TIMEOUT, || {
        let waited = cluster.ctl(&["wait", "--healthy", "--timeout", "20s"]);
        waited.map_err(|error| format!("{error:#}"))
    })?;

    operator::end_load(&cluster, primary, writers)?;
    ensure!(cluster.members[primary].postmaster_pid()? == postmaster);
    cluster.finish()
}

#[test]
fn a_cluster_from_hand_written_files_requires_tls_from_its_first_clone() -> Result<()> {
    let mut cluster = ClusterBuilder::new("default-tls").make()?;
    for member in 0..cluster.members.len() {
        cluster.edit_config(member, config::PLAIN_TEXT, "")?;
    }
    cluster.start_all()?;

    // As in the guide, clusterctl starts before the CA exists.
    let directory = cluster.folder.join(".config");
    std::fs::create_dir(&directory)?;
    let state_dir = cluster.members[0].state_dir().display().to_string();
    let text = format!("state_dir = \"{state_dir}\"");
    std::fs::write(directory.join("clusterctl.toml"), text)?;
    let on_host = |arguments: &[&str]| {
        let mut command = cluster.ctl_command(arguments)?;
        command.env_remove("CLUSTERCTL_TOKEN");
        command.env("HOME", &cluster.folder);
        Host::run(command)
    };
    on_host(&["wait", "--healthy", "--timeout", "2min"])?;
    ensure!(on_host(&["history"])?.contains("TLS mode set to require"));
    ensure!(on_host(&["dsn"])?.contains("sslmode=require"));
    ensure!(on_host(&["pause", "--yes"]).is_err());

    ensure!(cluster.send(0, "PATCH", "/config", "{}")?.status == 403);
    cluster.trust_own_authority()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    wait_verified_replication(&cluster, primary)?;

    cluster.ctl(&["settings", "set", "hba.1=hostssl all all all md5", "--yes"])?;
    let refusal = cluster.ctl(&["tls", "disable", "--yes"]);
    ensure!(refusal.is_err_and(|error| format!("{error:#}").contains("hba.1")));
    cluster.finish()
}

#[test]
fn a_member_is_not_cloned_until_it_can_verify_its_source() -> Result<()> {
    let mut cluster = ClusterBuilder::new("unverified-clone").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    operator::require_tls(&cluster)?;
    cluster.trust_own_authority()?;
    wait_verified_replication(&cluster, primary)?;

    let member = &mut cluster.members[(primary + 1) % 3];
    member.kill_host()?;
    std::fs::remove_dir_all(member.data_dir())?;
    let files = member.state_dir().join("postgres");
    std::fs::remove_file(files.join("builtin-ca.crt"))?;
    // The daemon writes this file before the CA, and cannot replace a directory.
    let obstacle = files.join("builtin-server.pem");
    std::fs::remove_file(&obstacle)?;
    std::fs::create_dir(&obstacle)?;
    member.start()?;
    let is_cloned = || member.data_dir().join("PG_VERSION").exists();
    wait_until("the clone ends", WAIT_TIMEOUT, || {
        let log = std::fs::read_to_string(member.log()).map_err(|error| error.to_string())?;
        let is_refused = log.contains("the installation of the cluster's CA");
        (is_refused || is_cloned()).then_some(()).ok_or(log)
    })?;
    ensure!(!is_cloned(), "the source was not verified");

    std::fs::remove_dir(&obstacle)?;
    wait_verified_replication(&cluster, primary)?;
    cluster.finish()
}
