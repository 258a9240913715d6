//! Idle connections do not disturb a primary, and TLS is enabled in stages without a failover.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio::net::TcpStream;

/// The daemons' descriptor limit. The connections to either port exceed it.
const DESCRIPTORS: usize = 256;
const IDLE_CONNECTIONS: usize = 300;

/// The value of the first series of `name` that has all `labels`.
fn metric(cluster: &Cluster, member: usize, name: &str, labels: &[&str]) -> Result<f64> {
    let text = cluster.get(member, "/metrics")?.body;
    let series = format!("{name}{{");
    let line = text
        .lines()
        .find(|line| line.starts_with(&series) && labels.iter().all(|label| line.contains(label)))
        .with_context(|| format!("no series {name} {labels:?}"))?;
    Ok(line.rsplit(' ').next().unwrap_or_default().parse()?)
}

#[test]
fn idle_connections_to_both_ports_do_not_depose_the_primary() -> Result<()> {
    let mut cluster = ClusterBuilder::new("idle-clients").make()?;
    for member in &mut cluster.members {
        member.wrapper.push("prlimit".into());
        member.wrapper.push(format!("--nofile={DESCRIPTORS}:"));
    }
    cluster.start_all()?;
    let primary = cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    let member = &cluster.members[primary];
    let postmaster = member.postmaster_pid()?;
    let epoch = metric(&cluster, primary, "clusterd_epoch", &[])?;

    let addresses = [member.http(), member.grpc()];
    let idle = cluster.run(async move {
        let mut idle = Vec::new();
        for address in addresses {
            for _ in 0..IDLE_CONNECTIONS {
                idle.push(TcpStream::connect(address.as_str()).await?.into_std()?);
            }
        }
        Ok::<_, std::io::Error>(idle)
    })?;

    let endpoint = member.grpc();
    cluster.ctl(&["--endpoints", &endpoint, "dsn"])?;
    for listener in ["listener=\"http\"", "listener=\"grpc\""] {
        for reason in ["reason=\"evicted\"", "reason=\"timeout\""] {
            let name = "clusterd_connections_dropped_total";
            wait_until(
                &format!("{listener} {reason}"),
                WAIT_TIMEOUT,
                || match metric(&cluster, primary, name, &[listener, reason]) {
                    Ok(count) if count > 0.0 => Ok(()),
                    other => Err(format!("{other:?}")),
                },
            )?;
        }
    }
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == primary);
    ensure!(metric(&cluster, primary, "clusterd_epoch", &[])? == epoch);
    ensure!(member.postmaster_pid()? == postmaster);
    let log = std::fs::read_to_string(member.log())?;
    ensure!(!log.contains("Too many open files"), "{log}");
    drop(idle);
    cluster.finish()
}

/// Writes `ca.crt`, and a certificate and key for every member.
fn issue_certificates(cluster: &Cluster, folder: &Path) -> Result<()> {
    std::fs::create_dir(folder)?;
    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, "CA");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
    std::fs::write(folder.join("ca.crt"), authority.pem())?;
    for member in &cluster.members {
        let key = KeyPair::generate()?;
        let own = CertificateParams::new(vec![member.host.address.clone()])?;
        let path = folder.join(&member.name);
        let certificate = own.signed_by(&key, &authority)?;
        std::fs::write(path.with_extension("crt"), certificate.pem())?;
        write_private(&path.with_extension("key"), &key.serialize_pem())?;
    }
    Ok(())
}

#[test]
fn external_tls_is_enabled_in_stages_without_a_failover() -> Result<()> {
    let mut cluster = ClusterBuilder::new("staged-tls").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let folder = cluster.folder.join("tls");
    issue_certificates(&cluster, &folder)?;
    let authority = folder.join("ca.crt").display().to_string();
    let writers = cluster.start_writers(2)?;

    for (index, member) in cluster.members.iter().enumerate() {
        let own = folder.join(&member.name).display().to_string();
        let lines = format!(
            "[security]\ntls_cert = \"{own}.crt\"\ntls_key = \"{own}.key\"\n\
             tls_ca = \"{authority}\"\ntls_mode = \"accept\"\nplain_http_probes = true\n"
        );
        cluster.edit_config(index, "[security]\n", &lines)?;
    }
    cluster.ctl(&["reload", "--yes"])?;
    for (old, new) in [("accept", "prefer"), ("prefer", "require")] {
        cluster.ctl(&["dsn"]).context("plain text is accepted")?;
        let [old, new] = [old, new].map(|mode| format!("tls_mode = \"{mode}\""));
        for index in 0..cluster.members.len() {
            cluster.edit_config(index, &old, &new)?;
        }
        cluster.ctl(&["--tls-ca", &authority, "reload", "--yes"])?;
    }

    cluster.ctl(&[
        "--tls-ca",
        &authority,
        "wait",
        "--healthy",
        "--timeout",
        "30s",
    ])?;
    ensure!(cluster.ctl(&["dsn"]).is_err(), "plain gRPC is accepted");
    ensure!(cluster.wait_primary(WAIT_TIMEOUT)? == primary);
    ensure!(cluster.get(primary, "/cluster")?.status == 403);
    let mut curl = cluster.clients.command(Path::new("curl"));
    curl.args([
        "--silent",
        "--fail",
        "--max-time",
        "5",
        "--cacert",
        &authority,
    ]);
    curl.arg(format!(
        "https://{}/cluster",
        cluster.members[primary].http()
    ));
    let document = Host::run(curl)?;
    ensure!(document.contains("https://"), "{document}");
    let history = writers.stop();
    ensure!(!history.rows.is_empty(), "nothing was written");
    ensure!(history.changes_of_primary() == 0, "there was a failover");
    cluster.trust(folder.join("ca.crt"))?;
    cluster.finish()
}
