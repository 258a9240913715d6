//! Hosts from `init` and `join` change their addresses: one at a time, then all, and then two swap.

use anyhow::{Result, ensure};
use cluster_tests::debian::admin::{self, ctl, install_package, psql};
use cluster_tests::debian::{Machine, Machines};
use cluster_tests::status::Status;
use cluster_tests::{WAIT_TIMEOUT, wait_until};

const NAMES: [&str; 3] = ["db1", "db2", "vote"];

#[test]
fn hosts_keep_their_cluster_when_one_or_all_change_address() -> Result<()> {
    let machines = Machines::debian_13(&format!("{} pgbouncer keepalived", install_package()))?;
    let mut hosts = [
        machines.add("db1")?,
        machines.add("db2")?,
        machines.add("vote")?,
    ];
    let [db1, db2, vote] = &hosts;
    ctl(db1, &format!("init --address {}", db1.address()))?;
    let invitation = ctl(db1, "invite")?;
    ctl(vote, &format!("join {} --witness", invitation.trim()))?;
    admin::join(db2, "db2", db1)?;
    ctl(db1, "endpoint enable --vip 10.77.0.100")?;
    psql(
        db1,
        "dbname=app",
        "CREATE TABLE moves (n int); GRANT ALL ON moves TO app",
    )?;
    expect_service(&hosts, "10.77.0.100", 1)?;

    // A running standby needs no command.
    let standby = 1 - Status::read(db1)?.primary(&NAMES)?;
    hosts[standby].set_address("10.77.0.50")?;
    expect_service(&hosts, "10.77.0.100", 2)?;
    assert_eq!(Status::read(&hosts[2])?.primary(&NAMES)?, 1 - standby);

    // Nor does the primary, when it boots with another address.
    hosts[1 - standby].power_off()?;
    hosts[1 - standby].set_address("10.77.0.51")?;
    hosts[1 - standby].power_on()?;
    expect_service(&hosts, "10.77.0.100", 2)?;

    // A host that has another machine ID as well may be a copy, whose original is off.
    let standby = 1 - Status::read(&hosts[2])?.primary(&NAMES)?;
    let (name, copy) = (NAMES[standby], &mut hosts[standby]);
    copy.shut_down()?;
    std::fs::write(copy.root().join("etc/machine-id"), "5".repeat(32))?;
    copy.set_address("10.77.0.52")?;
    copy.power_on()?;
    wait_until("the log names the cause", WAIT_TIMEOUT, || {
        let found = copy.sh("journalctl -b -u clusterd | grep 'may be a copy'");
        found.map_err(|error| format!("{error:#}"))
    })?;
    copy.sh("! grep -r 10.77.0.52 /etc/clusterd")?;
    ctl(copy, &format!("local move {name}=10.77.0.52"))?;
    expect_service(&hosts, "10.77.0.100", 2)?;

    for (host, address) in hosts
        .iter_mut()
        .zip(["10.77.1.1", "10.77.1.2", "10.77.1.3"])
    {
        host.power_off()?;
        host.set_address(address)?;
    }
    hosts.iter().try_for_each(Machine::power_on)?;
    wait_until("status names the cause", WAIT_TIMEOUT, || {
        let status = Status::read(&hosts[0]).map_err(|error| format!("{error:#}"))?;
        let remedies = status.remedies("address-changed");
        let is_named = remedies.iter().any(|it| it.contains("local move"));
        is_named.then_some(()).ok_or_else(|| status.to_string())
    })?;
    let command = "local move db1=10.77.1.1 db2=10.77.1.2 vote=10.77.1.3";
    let printed = ctl(&hosts[0], &format!("{command} --dry-run 2>&1"))?;
    ensure!(
        printed.contains("pg_hba.conf admits 10.77.0.0/24"),
        "{printed}"
    );
    for host in &hosts {
        ctl(host, command)?;
    }
    let repeated = ctl(&hosts[0], &format!("{command} -o tsv"))?;
    ensure!(repeated.contains("db1\tfalse\tmoved"), "{repeated}");
    ctl(
        &hosts[0],
        "settings set 'hba.50=host all all 10.77.1.0/24 scram-sha-256'",
    )?;
    ctl(&hosts[0], "endpoint enable --vip 10.77.1.100")?;
    expect_service(&hosts, "10.77.1.100", 3)?;
    hosts[1]
        .sh("setpriv --reuid nobody --regid nogroup --clear-groups env -u HOME clusterctl list")?;

    hosts[0].set_address("10.77.1.2")?;
    hosts[1].set_address("10.77.1.1")?;
    // A real network announces the change.
    hosts[2].sh("ip neighbour flush all")?;
    for host in &hosts[..2] {
        ctl(host, "local move db1=10.77.1.2 db2=10.77.1.1")?;
    }
    expect_service(&hosts, "10.77.1.100", 4)?;
    machines.finish()
}

/// Commits row `count` through the VIP, and reads every row from each server with `verify-full`.
fn expect_service(hosts: &[Machine; 3], vip: &str, count: usize) -> Result<()> {
    ctl(&hosts[2], "wait --healthy --timeout 90s")?;
    let password = hosts[0].sh("cat /etc/clusterd/app-password")?;
    let login = format!(
        "dbname=app user=app password={} sslmode=verify-full sslrootcert=/etc/clusterd/ca.crt connect_timeout=3",
        password.trim()
    );
    let insert = format!("INSERT INTO moves SELECT {count} EXCEPT TABLE moves;");
    let servers = hosts[..2].iter().map(|host| (host.address(), 5432, ""));
    for (host, port, before) in [(vip, 6432, &*insert)].into_iter().chain(servers) {
        let connection = format!("host={host} port={port} {login}");
        let query = format!("{before} SELECT count(*) FROM moves;");
        wait_until(
            &format!("{host} has {count} rows"),
            WAIT_TIMEOUT,
            || match psql(&hosts[2], &connection, &query) {
                Ok(rows) if rows == count.to_string() => Ok(()),
                other => Err(format!("{other:?}")),
            },
        )?;
    }
    Ok(())
}
