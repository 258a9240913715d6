//! Access rules, credentials and the firewall.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context as _, Result, bail, ensure};
use cluster_tests::debian::Machine;
use cluster_tests::debian::admin::psql;

use super::page::Section;
use super::{Site, eventually, local_sql, require_text};

/// An address in the page's network of applications.
const CLIENT: &str = "10.1.0.5";
const NOT_ALLOWED: &str = "exit status: 6";

fn log_in(site: &Site, server: &Machine, options: &str) -> Result<String> {
    let dsn = format!("host={} {} {options}", server.address(), site.login);
    psql(&site.application, &dsn, "SELECT inet_client_addr()")
}

/// Runs `connect` while the application host reaches `server` from [`CLIENT`].
fn from_client_network(
    site: &Site,
    server: &Machine,
    connect: impl FnOnce() -> Result<String>,
) -> Result<String> {
    let route = format!("{} dev eth0 src {CLIENT}", server.address());
    server.sh(&format!("ip route replace {CLIENT} dev eth0"))?;
    site.application.sh(&format!(
        "ip address replace {CLIENT}/32 dev eth0; ip route replace {route}"
    ))?;
    let result = connect();
    site.application.sh(&format!("ip route delete {route}"))?;
    result
}

fn require_refusal(result: Result<String>, text: &str) -> Result<()> {
    match result {
        Ok(output) => bail!("expected `{text}`, but it succeeded: {output}"),
        Err(error) => require_text(&format!("{error:#}"), text),
    }
}

/// Reads a file in /etc/clusterd, which must be the same on every member.
fn shared_file(site: &Site, name: &str) -> Result<String> {
    let mut texts = BTreeSet::new();
    for host in &site.members {
        let text = fs::read_to_string(host.root().join("etc/clusterd").join(name));
        texts.insert(
            text.with_context(|| format!("read {name}"))?
                .trim()
                .to_owned(),
        );
    }
    ensure!(texts.len() == 1, "{name} differs between the members");
    texts.pop_first().context("no members")
}

pub(super) fn allow_network(site: &mut Site, page: &mut Section) -> Result<()> {
    let (host, primary) = (site.standby()?, site.primary()?);
    let from_outside = || from_client_network(site, primary, || log_in(site, primary, ""));
    require_refusal(from_outside(), "no pg_hba.conf entry")?;
    page.run(host, "hba.10=")?;
    require_text(&from_outside()?, CLIENT)?;
    for server in &site.members {
        require_refusal(log_in(site, server, "sslmode=disable"), "no encryption")?;
        log_in(site, server, "sslmode=require")?;
    }
    require_text(&page.run(host, "settings show")?, "hba.9000")
}

pub(super) fn add_colleague(site: &mut Site, page: &mut Section) -> Result<()> {
    // The first host's files were written before the others joined.
    let host = &site.members[0];
    let as_alice = |command: &str| host.sh(&format!("cd /home/alice; sudo -Hu alice {command}"));
    page.run(host, "token create")?;
    host.sh("useradd -m alice; install -o alice -m 600 /root/alice.token /home/alice")?;
    require_text(&as_alice(&page.take("whoami")?)?, "operator")?;
    let rehearse = "clusterctl --token-file alice.token switchover --dry-run";
    as_alice(rehearse)?;
    page.run(host, "token revoke")?;
    eventually("the token is refused", || {
        require_refusal(as_alice(rehearse), NOT_ALLOWED)
    })?;
    let config = as_alice("cat /etc/clusterd/clusterctl.toml")?;
    site.members
        .iter()
        .try_for_each(|it| require_text(&config, it.address()))
}

pub(super) fn rotate_secrets(site: &mut Site, page: &mut Section) -> Result<()> {
    let (host, primary) = (site.standby()?, site.primary()?);
    let secrets = || -> Result<[String; 4]> {
        Ok([
            shared_file(site, "admin-token")?,
            shared_file(site, "replication-password")?,
            shared_file(site, "rewind-password")?,
            local_sql(primary, "SELECT rolpassword FROM pg_authid ORDER BY oid")?,
        ])
    };
    let before = secrets()?;
    page.run(host, "secret rotate")?;
    let kept = before
        .iter()
        .zip(&secrets()?)
        .position(|(old, new)| old == new);
    ensure!(kept.is_none(), "secret {kept:?} has not changed");
    // The later restarts show that the standbys can log in with the new passwords.
    let rehearse = "clusterctl switchover --dry-run";
    for member in &site.members {
        member.sh(rehearse)?;
        require_refusal(
            member.sh(&format!("CLUSTERCTL_TOKEN='{}' {rehearse}", before[0])),
            NOT_ALLOWED,
        )?;
    }
    Ok(())
}

pub(super) fn rotate_ca(site: &mut Site, page: &mut Section) -> Result<()> {
    let host = site.standby()?;
    let verify = |authority: &str| -> Result<String> {
        fs::write(site.application.root().join("srv/ca.crt"), authority)?;
        let options = "sslmode=verify-full sslrootcert=/srv/ca.crt";
        site.members
            .iter()
            .map(|it| log_in(site, it, options))
            .collect()
    };
    let old = shared_file(site, "ca.crt")?;
    page.run(host, "rotate-ca")?;
    page.run(host, "tls ca")?;
    let both = host.sh("cat /root/ca.crt")?;
    verify(&both)?;
    page.run(host, "--sign")?;
    verify(&both)?;
    page.run(host, "--finish")?;
    eventually("every ca.crt has only the new CA", || {
        let new = shared_file(site, "ca.crt")?;
        ensure!(!new.contains(&old), "it has the old one");
        verify(&new)
    })?;
    require_refusal(verify(&old), "certificate verify failed")
}

pub(super) fn set_up_firewall(site: &mut Site, page: &mut Section) -> Result<()> {
    let server = site.standby()?;
    let request = format!(
        "curl -sS -m 2 -o /dev/null http://{}:8008/metrics",
        server.address()
    );
    let scrape = || from_client_network(site, server, || site.application.sh(&request));
    scrape()?;
    page.text.set("10.88.0.", "10.77.0.");
    let block = page.text.block("flush ruleset")?;
    let (rules, _) = block
        .split_once("$ ")
        .context("no command follows the rules")?;
    for host in &site.members {
        page.position = 0;
        page.run(host, "apt install")?;
        page.take("cat /etc/nftables.conf")?;
        fs::write(host.root().join("etc/nftables.conf"), rules)?;
        page.run(host, "systemctl enable")?;
    }
    from_client_network(site, server, || log_in(site, server, ""))?;
    // curl's code for a timeout.
    require_refusal(scrape(), "(28)")
}
