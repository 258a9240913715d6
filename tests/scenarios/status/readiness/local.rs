//! `clusterctl local` needs nothing but the daemon's own configuration.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::write_private;
use cluster_tests::{ClusterBuilder, Member, programs};

use super::{eventually, run};

/// A self-signed certificate that is valid for `address` only.
fn make_certificate(folder: &Path, address: &str) -> Result<()> {
    let mut openssl = Command::new("openssl");
    openssl
        .current_dir(folder)
        .args(
            "req -x509 -newkey ed25519 -nodes -keyout tls.key -out tls.crt -subj /CN=member"
                .split(' '),
        )
        .args(["-addext", "basicConstraints=CA:FALSE", "-addext"])
        .arg(format!("subjectAltName=IP:{address}"));
    Host::run(openssl).map(drop)
}

fn local(member: &Member, arguments: &[&str]) -> Result<Command> {
    let mut command = member.host.command(&programs::binary_path("clusterctl")?);
    command.env("CLUSTERD_CONFIG", member.config_file());
    command.arg("local").args(arguments);
    Ok(command)
}

#[test]
fn local_commands_work_with_client_certificates_an_allowlist_and_a_config_directory() -> Result<()>
{
    let mut cluster = ClusterBuilder::new("local").members(1, 0).start()?;
    let member = &mut cluster.members[0];
    member.terminate_daemon()?;
    let (config, address) = (member.config_file(), member.host.address.clone());
    let base = fs::read_to_string(&config)?;
    fs::remove_file(&config)?;
    fs::create_dir(&config)?;
    write_private(&config.join("10-base.toml"), &base)?;
    make_certificate(&config, &address)?;
    let secure = |allowed: &str| {
        let folder = config.display();
        let text = format!(
            "[listen]\ngrpc = '[::]:8009'\n[security]\nclient_auth = true\nwrite_allowlist = ['{allowed}']\n\
             tls_cert = '{folder}/tls.crt'\ntls_key = '{folder}/tls.key'\ntls_ca = '{folder}/tls.crt'\n"
        );
        write_private(&config.join("20-secure.toml"), &text)
    };

    // Without the socket, only the member's own address is admitted.
    secure(&address)?;
    member.start()?;
    eventually("the daemon answers", || {
        Host::run(local(member, &["may-restart"])?)
    })?;
    let socket = member.state_dir().join("admin.sock");
    if socket.exists() {
        fs::remove_file(socket)?;
    }
    Host::run(local(member, &["log-level", "info"])?)?;
    let missing = run(local(
        member,
        &["may-restart", "--config", "/nonexistent.toml"],
    )?)?;
    ensure!(
        missing.code == Some(2) && missing.stderr.contains("/nonexistent.toml"),
        "{missing:?}"
    );

    // No address of this host is admitted. The unit passes no config path and a missing token file.
    secure("192.0.2.1")?;
    member.upgrade()?;
    eventually("the daemon has loaded its state", || {
        ensure!(Host::run(local(member, &["may-restart"])?)?.contains("only voter"));
        Ok(())
    })?;
    eventually("PostgreSQL is stopped", || {
        let mut leave = local(
            member,
            &[
                "leave",
                "--yes",
                "--timeout",
                "1s",
                "--token-file",
                "/nonexistent",
            ],
        )?;
        leave
            .env_remove("CLUSTERD_CONFIG")
            .env("MAINPID", member.daemon_pid()?.to_string());
        let output = Host::run(leave)?;
        ensure!(output.contains("PostgreSQL is stopped"), "{output}");
        Ok(())
    })?;
    // The only member has left.
    cluster.remove()
}
