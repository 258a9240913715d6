//! Debian's Patroni is migrated, rebooted and rolled back with the commands of
//! docs/guides/migration.md.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::debian::admin::{archive_wal, ctl, psql};
use cluster_tests::debian::{Machine, Machines, PACKAGE};
use cluster_tests::runbook::Runbook;
use cluster_tests::wait_until;
use serde_json::{Value, json};

use super::adopt::refusal;

const TIMEOUT: Duration = Duration::from_secs(180);
const DATA: &str = "/var/lib/postgresql/patroni";
const PATRONICTL: &str = "patronictl -c /etc/patroni/config.yml";
const ROWS: &str = "SELECT count(*) FROM orders";
const STREAMING: &str = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
const OTHER_SLOTS: &str = "SELECT string_agg(slot_name, ',' ORDER BY slot_name) \
                           FROM pg_replication_slots WHERE slot_name NOT LIKE 'clusterd%'";
/// Debian's Patroni package uses postgresql-common.
const IS_REGISTERED: &str = "pg_lsclusters | grep -q shop";
const HEALTHY: &str = "wait --healthy --timeout 170s";

fn template() -> String {
    format!(
        "mkdir -p /etc/postgresql-common/createcluster.d
echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.d/none.conf
DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends \
    postgresql patroni python3-etcd etcd-server {PACKAGE}
systemctl disable --now etcd patroni
rm -rf /var/lib/etcd/default
install -d -o postgres /home/dba /home/dba/wal
printf '#!/bin/sh\\ncp \"$1\" /home/dba/wal/\\n' >/home/dba/archive
chmod +x /home/dba/archive"
    )
}

/// Patroni's configuration. JSON is also YAML.
fn config(host: &Machine, etcd: &Machine) -> Value {
    let at = |port: u16| format!("{}:{port}", host.address());
    json!({
        "scope": "shop",
        "name": host.name().replace("db", "pg_"),
        "restapi": {"listen": at(8008), "connect_address": at(8008)},
        "etcd3": {"hosts": format!("{}:2379", etcd.address())},
        "bootstrap": {
            "dcs": {
                "loop_wait": 2,
                "synchronous_mode": true,
                "synchronous_mode_strict": true,
                "slots": {"reports": {"type": "physical"}},
                "postgresql": {
                    "use_pg_rewind": true,
                    "parameters": {
                        "max_connections": 87,
                        "archive_mode": "on",
                        "archive_command": "/home/dba/archive %p",
                    },
                    "pg_hba": [
                        "local all all peer",
                        "host all all all scram-sha-256",
                        "host replication replicator all scram-sha-256",
                    ],
                },
            },
            "initdb": [{"encoding": "UTF8"}, "data-checksums"],
        },
        "postgresql": {
            "listen": at(5432),
            "connect_address": at(5432),
            "data_dir": DATA,
            "bin_dir": "/usr/lib/postgresql/17/bin",
            "authentication": {
                "superuser": {"username": "postgres", "password": "of-the-superuser"},
                "replication": {"username": "replicator", "password": "of-the-standbys"},
            },
            "basebackup": {"checkpoint": "fast"},
        },
    })
}

fn sql(host: &Machine, statement: &str) -> Result<String> {
    psql(host, "dbname=postgres", statement)
}

fn shows(host: &Machine, statement: &str, expected: &str) -> Result<()> {
    let what = format!("{statement} is {expected} on {}", host.name());
    wait_until(&what, TIMEOUT, || match sql(host, statement) {
        Ok(found) if found == expected => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

fn start_patroni(hosts: &[Machine; 3]) -> Result<()> {
    let first = &hosts[0];
    let url = format!("http://{}:2379", first.address());
    let etcd = format!("ETCD_LISTEN_CLIENT_URLS={url}\nETCD_ADVERTISE_CLIENT_URLS={url}\n");
    fs::write(first.root().join("etc/default/etcd"), etcd)?;
    first.sh("systemctl enable --now etcd")?;
    for host in hosts {
        let text = config(host, first).to_string();
        fs::write(host.root().join("etc/patroni/config.yml"), text)?;
        host.sh("systemctl enable --now patroni")?;
        shows(first, "SHOW max_connections", "87")?;
    }
    shows(first, STREAMING, "2")?;
    shows(&hosts[1], OTHER_SLOTS, "pg_1,pg_3,reports")?;
    sql(
        first,
        "CREATE TABLE orders AS SELECT generate_series(1, 1000)",
    )?;
    for host in hosts {
        host.sh(&format!(
            "cd {DATA}; runuser -u postgres touch of-{}",
            host.name()
        ))?;
    }
    Ok(())
}

#[test]
fn patroni_is_migrated_rebooted_and_rolled_back_by_the_guide() -> Result<()> {
    let machines = Machines::debian_13(&template())?;
    let hosts = [
        machines.add("db1")?,
        machines.add("db2")?,
        machines.add("db3")?,
    ];
    let [db1, db2, db3] = &hosts;
    start_patroni(&hosts)?;
    for host in [db1, db2] {
        host.sh(&format!(
            "install -d -o postgres /etc/postgresql/17/shop; cd /etc/postgresql/17/shop
             echo \"include 'postgresql.base.conf'\" >postgresql.conf; echo manual >start.conf
             echo \"data_directory = '{DATA}'\" >postgresql.base.conf; {IS_REGISTERED}"
        ))?;
    }
    let guide = Runbook::read("guides/migration.md")?;
    let line = |guide: &Runbook, command: &str| -> Result<String> {
        Ok(format!(
            "clusterctl {}",
            guide.arguments(command)?.join(" ")
        ))
    };

    let error = refusal(db2, "clusterctl init --adopt")?;
    ensure!(error.contains("leader's host"), "{error}");
    let started = sql(db1, "SELECT pg_postmaster_start_time()")?;
    db1.sh(&line(&guide, "clusterctl init --adopt --dry-run")?)?;
    db1.sh("test ! -e /etc/clusterd; systemctl is-active patroni")?;
    assert_eq!(sql(db1, "SELECT pg_postmaster_start_time()")?, started);
    let init = line(&guide, "clusterctl init --adopt")? + " --timeout 3min -o json";
    let result: Value = serde_json::from_str(&db1.sh(&init)?)?;
    let string = result["join_string"].as_str().context("no join string")?;
    let line = |guide, command| anyhow::Ok(format!("echo {string} | {}", line(guide, command)?));
    // The hosts that have not joined yet keep up.
    sql(db1, "INSERT INTO orders VALUES (0)")?;
    shows(db3, ROWS, "1001")?;

    let join = line(&guide, "clusterctl join --adopt")?;
    db2.sh(&line(&guide, "clusterctl join --adopt --dry-run")?)?;
    db2.sh("test ! -e /etc/clusterd; systemctl is-active patroni")?;
    db2.sh(&format!("{join} --timeout 3min"))?;
    // An interrupted command continues, although Patroni has stopped.
    db3.sh(&format!(
        "code=0; {join} --timeout 1ms || code=$?; test $code = 5"
    ))?;
    db3.sh(&format!("{join} --timeout 3min"))?;
    // No host was cloned. After the reboot, a rewind of the last primary may remove its file.
    for host in &hosts {
        host.sh(&format!("test -e {DATA}/of-{}", host.name()))?;
        host.sh(&format!("! {IS_REGISTERED}"))?;
    }

    for host in &hosts {
        host.shut_down()?;
    }
    for host in &hosts {
        host.power_on()?;
    }
    ctl(db1, HEALTHY)?;
    for host in &hosts {
        host.sh("systemctl start patroni; ! systemctl is-active patroni")?;
        shows(host, OTHER_SLOTS, "reports")?;
        shows(host, "SHOW max_connections", "87")?;
    }
    let status: Value = serde_json::from_str(&ctl(db1, "status -o json")?)?;
    assert_eq!([&status["cluster"], &status["mode"]], ["shop", "strict"]);
    if status["primary"] != "pg-2" {
        ctl(db1, "switchover --to pg-2")?;
        ctl(db1, HEALTHY)?;
    }
    db2.sh("rm -f /home/dba/wal/*")?;
    sql(db2, "INSERT INTO orders VALUES (0)")?;
    archive_wal(db2)?;
    db2.sh("ls /home/dba/wal/0*")?;

    let unmanage = line(&guide, "clusterctl unmanage")? + " --yes --timeout 3min";
    let as_standby = line(&guide, "clusterctl unmanage --standby")? + " --yes --timeout 3min";
    let error = refusal(db1, &unmanage)?;
    ensure!(error.contains("pg-2 is the primary"), "{error}");
    refusal(db1, &as_standby)?;
    // etcd renewed the lease of Patroni's last leader when it restarted.
    let dry_run = line(&guide, "clusterctl unmanage --dry-run")?;
    wait_until("Patroni's leader key expires", TIMEOUT, || {
        db2.sh(&dry_run).map_err(|error| format!("{error:#}"))
    })?;
    ctl(db1, HEALTHY)?;
    db2.sh(&unmanage)?;
    // The other two have a majority, but cannot use it.
    for command in ["resume", "failover --to pg-1", "unmanage"] {
        refusal(db1, &format!("clusterctl --yes {command}"))?;
    }
    db1.sh(&as_standby)?;
    db3.sh(&as_standby)?;
    db1.sh(IS_REGISTERED)?;
    db2.sh(IS_REGISTERED)?;
    shows(db2, STREAMING, "2")?;
    sql(db2, "INSERT INTO orders VALUES (0)")?;
    for host in &hosts {
        shows(host, ROWS, "1003")?;
        let slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_name LIKE 'clusterd%'";
        assert_eq!(sql(host, slots)?, "0");
        host.sh("systemctl is-enabled patroni; ! systemctl is-enabled clusterd")?;
    }
    let dynamic = db2.sh(&format!("{PATRONICTL} show-config"))?;
    ensure!(!dynamic.contains("pause"), "{dynamic}");
    guide.require_all_executed(&[
        "clusterctl import-patroni",
        "clusterctl doctor",
        "clusterctl join --witness",
    ])?;
    machines.finish()
}
