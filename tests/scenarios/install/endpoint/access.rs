//! Who can log in through the endpoint, and what `enable` refuses.

use anyhow::{Context as _, Result, ensure};
use cluster_tests::debian::Machines;
use cluster_tests::debian::admin::{self, ctl, install_package};
use cluster_tests::{WAIT_TIMEOUT, wait_until};

use super::sessions::Client;
use super::{DNS_NAME, NAMES, PRIMARY_VIP, Site, VIP};
use crate::install::ansible;

pub(super) fn fails_with(result: Result<String>, text: &str) -> Result<()> {
    let error = result
        .err()
        .with_context(|| format!("succeeded instead of: {text}"))?;
    ensure!(
        format!("{error:#}").contains(text),
        "expected `{text}`: {error:#}"
    );
    Ok(())
}

fn verified(site: &Site, host: &str) -> Result<String> {
    std::fs::write(
        site.application.root().join("var/tmp/ca.crt"),
        site.ctl("tls ca")?,
    )?;
    site.query(
        &format!("host={host} sslmode=verify-full sslrootcert=/var/tmp/ca.crt"),
        "SELECT current_user",
    )
}

pub(super) fn check_logins(site: &Site) -> Result<()> {
    // PgBouncer's console then lists a name that is not valid UTF-8.
    site.application.sh(&format!(
        r#"PGPASSWORD=wrong psql -h {VIP} -p 6432 -U app "$(printf 'b\374cher')" 2>&1 | grep -aq FATAL"#
    ))?;
    for host in [DNS_NAME, VIP, site.members[2].address()] {
        assert_eq!(verified(site, host)?, "app");
    }
    // PostgreSQL ignores a certificate that no rule requires, but PgBouncer verifies it.
    site.ctl("tls issue reporting --role viewer --out /srv/shared/client")?;
    site.application
        .sh("chown -R postgres /srv/shared/client")?;
    let certificate = "sslcert=/srv/shared/client/client.crt sslkey=/srv/shared/client/client.key";
    assert_eq!(site.query(certificate, "SELECT current_user")?, "app");
    site.sql(
        "CREATE ROLE fresh LOGIN PASSWORD 'p'; CREATE ROLE boss LOGIN SUPERUSER PASSWORD 'p';
         CREATE ROLE expired LOGIN PASSWORD 'p' VALID UNTIL '2001-01-01';",
    )?;
    let login = |options: &str| site.query(&format!("password=p {options}"), "SELECT current_user");
    assert_eq!(login("user=fresh")?, "fresh");
    fails_with(login("user=fresh password=wrong"), "authentication failed")?;
    fails_with(login("user=boss"), "no such user")?;
    fails_with(login("user=expired"), "no such user")?;
    fails_with(
        login("user=fresh dbname=clusterd_endpoint"),
        "login rejected",
    )?;
    // PostgreSQL admits the poolers' hosts, but the rules name only the application host.
    let from_member = format!("host={VIP} port=6432 dbname=app user=fresh password=p");
    fails_with(
        admin::psql(&site.members[2], &from_member, "SELECT 1"),
        "no authentication method",
    )?;

    // The poolers' lines admit neither plain text nor the superuser from another member.
    let primary = site.primary()?.address();
    let other = site.members.iter().find(|it| it.address() != primary);
    let other = other.ok_or_else(|| anyhow::anyhow!("no standby"))?;
    for (options, refusal) in [
        ("user=fresh sslmode=disable", "no pg_hba.conf entry"),
        ("user=postgres", "pg_hba.conf rejects"),
    ] {
        let direct = format!("host={primary} dbname=app password=p {options}");
        fails_with(admin::psql(other, &direct, "SELECT 1"), refusal)?;
    }

    let client = site.application.address();
    site.ctl(&format!(
        "settings set 'hba.10=hostnossl all fresh {client}/32 reject'"
    ))?;
    fails_with(login("user=fresh sslmode=disable"), "login rejected")?;
    assert_eq!(login("user=fresh sslmode=require")?, "fresh");
    fails_with(
        site.ctl("settings set 'hba.20=host all +fresh all reject'"),
        "PgBouncer cannot match",
    )
}

/// Each statement needs a database without sessions.
pub(super) fn check_unused_databases(site: &Site) -> Result<()> {
    site.sql("CREATE DATABASE spare OWNER app")?;
    for (database, statement) in [
        ("spare", "ALTER DATABASE spare RENAME TO spare2"),
        ("spare2", "DROP DATABASE spare2"),
    ] {
        site.query(&format!("dbname={database}"), "SELECT 1")?;
        site.sql(statement)?;
    }
    Ok(())
}

/// Follows the guide, and logs in through every pooler after each step.
fn rotate_secret(site: &Site) -> Result<()> {
    let (old, new) = ("/etc/clusterd/cluster-secret", "/etc/clusterd/new-secret");
    let roles = "SELECT rolname FROM pg_roles WHERE rolname LIKE 'clusterd\\_endpoint\\_%'";
    let old_role = site.sql(roles)?;
    for (own, alternate) in [(old, Some(new)), (new, Some(old)), (new, None)] {
        let alternate = alternate.map(|file| format!("alternate_cluster_secret_file = \"{file}\""));
        for member in &site.members {
            member.sh(&format!(
                "cp -p {old} {new}; echo {} >{new}; mkdir -p /etc/clusterd/clusterd.toml.d
                 printf '[security]\\ncluster_secret_file = \"{own}\"\\n{}\\n' >/etc/clusterd/clusterd.toml.d/secret.toml",
                "5e".repeat(32),
                alternate.as_deref().unwrap_or_default(),
            ))?;
            ctl(member, &format!("reload {}", member.name()))?;
            site.wait_until_healthy()?;
        }
        for member in &site.members {
            assert_eq!(verified(site, member.address())?, "app");
        }
    }
    ensure!(!site.sql(roles)?.contains(&old_role), "the old role exists");
    Ok(())
}

#[test]
fn logins_survive_rotations_and_old_settings_until_the_endpoint_is_disabled() -> Result<()> {
    let site = Site::with_endpoint()?;
    let own = site.through_own_pooler()?;
    let mark = own.mark();
    site.sql(&format!(
        "CREATE ROLE other LOGIN PASSWORD '{}'",
        site.password
    ))?;
    let session = Client::connect(&site, &format!("{} user=other", site.dsn("--pooled")?))?;
    session.expect("SET app.tenant = 'a';", "")?;
    fails_with(
        site.ctl(&format!(
            "endpoint enable --vip {}",
            site.application.address()
        )),
        "already has the address",
    )?;
    fails_with(
        site.ctl("endpoint enable --vip 10.99.0.1"),
        "no interface in the network",
    )?;
    fails_with(
        site.ctl("endpoint enable --port 8008"),
        "could not listen on port 8008",
    )?;

    for stage in ["", "--sign", "--finish"] {
        site.ctl(&format!("tls rotate-ca {stage}"))?;
        let bundle = site.ctl("tls ca")?.replace('\n', "\\n");
        wait_until(
            "the application host has the CAs",
            WAIT_TIMEOUT,
            || match site
                .application
                .sh("cat /var/lib/clusterd-attach/cluster.json")
            {
                Ok(stored) if stored.contains(&format!("\"{bundle}\"")) => Ok(()),
                other => Err(format!("{other:?}")),
            },
        )?;
    }
    wait_until("the new certificate", WAIT_TIMEOUT, || {
        verified(&site, DNS_NAME).map_err(|error| format!("{error:#}"))
    })?;
    site.application
        .sh("echo '*:*:app:app:wrong' >/root/wrong")?;
    fails_with(
        ctl(&site.application, "endpoint attach --passfile /root/wrong"),
        "app could not log in",
    )?;
    rotate_secret(&site)?;
    session.expect("SHOW app.tenant;", "a")?;
    drop(session);
    site.ctl("switchover")?;
    super::expect_errors(&own, &mark, 0, "the rotations")?;
    own.finish()?;

    site.members[0].sh(
        "echo mode=sync >/root/old.conf; clusterctl --yes settings apply --replace /root/old.conf",
    )?;
    site.ctl("endpoint enable --port 7432")?;
    assert_eq!(verified(&site, VIP)?, "app");

    site.ctl("endpoint disable")?;
    for member in &site.members {
        let left = member.sh(&format!(
            "ss -Hltn sport = :7432; ip -o address show to {VIP}; ls /run/clusterd-pooler"
        ))?;
        assert_eq!(left, "", "{}", member.name());
    }
    wait_until("the roles are dropped", WAIT_TIMEOUT, || {
        match site.sql("SELECT rolname FROM pg_roles WHERE rolname LIKE 'clusterd_endpoint%'") {
            Ok(roles) if roles.is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    ctl(&site.application, "endpoint detach")?;
    assert_eq!(site.application.sh("ss -Hltn sport = :6432")?, "");
    site.ctl("wait --healthy")?;
    site.machines.finish()
}

#[test]
fn an_old_or_missing_pgbouncer_is_refused_with_a_remedy() -> Result<()> {
    let machines = Machines::boot(&["db1"])?;
    let host = machines.get("db1")?;
    host.sh(&install_package())?;
    ctl(&host, &format!("init --address {}", host.address()))?;
    fails_with(ctl(&host, "endpoint enable"), "it is not installed")?;
    host.sh("printf '#!/bin/sh\\necho PgBouncer 1.24.0' >/usr/local/bin/pgbouncer; chmod +x /usr/local/bin/pgbouncer")?;
    fails_with(
        ctl(&host, "settings set endpoint=on"),
        "1.26.2 or later is required, but this host has PgBouncer 1.24.0",
    )?;
    fails_with(ctl(&host, "dsn --pooled"), "not enabled")?;
    machines.finish()
}

/// Runs the Ansible role against the hosts, and returns its output.
fn play(site: &Site) -> Result<String> {
    let variables = serde_json::json!({
        "matriarch_package": cluster_tests::debian::package()?,
        "matriarch_apt_update": false,
        "matriarch_primary_vip": PRIMARY_VIP,
        "matriarch_endpoint": true,
        "matriarch_endpoint_vip": VIP,
        "matriarch_endpoint_names": [DNS_NAME],
        "matriarch_endpoint_transaction_roles": ["web"],
    });
    let mut inventory = format!("all:\n  vars: {variables}\nmatriarch:\n  hosts:\n");
    for member in &site.members {
        let ssh = ansible::ssh(&site.machines, member)?;
        let host =
            serde_json::json!({ "ansible_host": member.address(), "ansible_ssh_executable": ssh });
        inventory += &format!("    {}: {host}\n", member.name());
    }
    ansible::play(&site.machines, &inventory, "site.yml")
}

#[test]
fn the_ansible_role_enables_the_endpoint_once() -> Result<()> {
    let mut site = Site::boot(&NAMES)?;
    play(&site)?;
    site.password = site.members[0]
        .sh("cat /etc/clusterd/app-password")?
        .trim()
        .to_owned();
    assert_eq!(verified(&site, DNS_NAME)?, "app");
    assert_eq!(site.holder(PRIMARY_VIP)?.name(), site.primary()?.name());
    let status = site.ctl("endpoint status")?;
    ensure!(
        status.contains("Pool mode: session; transaction for web\n"),
        "{status}"
    );
    let second = play(&site)?;
    let recap = second.split_once("PLAY RECAP").context("no recap")?.1;
    assert_eq!(recap.matches("changed=0 ").count(), 3, "{second}");
    site.machines.finish()
}
