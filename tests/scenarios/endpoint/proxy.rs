//! Real clients: HAProxy and keepalived with the shipped configurations, and libpq with several
//! hosts.

use std::path::Path;

use anyhow::{Result, ensure};
use cluster_tests::cluster::config::PASSWORD;
use cluster_tests::cluster::host::Host;
use cluster_tests::services::haproxy::{Proxy, READ_PORT, WRITE_PORT};
use cluster_tests::services::keepalived::{ADDRESS, Keepalived};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

/// Runs a query with a connection string, as an application would.
fn psql(cluster: &Cluster, conninfo: &str, sql: &str) -> Result<String> {
    let mut psql = cluster.clients.command(Path::new("psql"));
    let conninfo =
        format!("user=postgres password={PASSWORD} dbname=postgres connect_timeout=2 {conninfo}");
    psql.args([&conninfo, "-AtXc", sql]);
    Ok(Host::run(psql)?.trim().to_owned())
}

fn haproxy_sends_writes_to_the_primary_and_reads_to_standbys(cluster: &mut Cluster) -> Result<()> {
    let proxy = Proxy::start(cluster)?;
    let server = "SELECT host(inet_server_addr())";
    let (write, read) = (
        format!("host=127.0.0.1 port={WRITE_PORT}"),
        format!("host=127.0.0.1 port={READ_PORT}"),
    );
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let goes_to_primary = |primary: usize, cluster: &Cluster| {
        let address = cluster.members[primary].host.address.clone();
        wait_until(
            "the write port leads to the primary",
            WAIT_TIMEOUT,
            || match psql(cluster, &write, server) {
                Ok(found) if found == address => Ok(()),
                seen => Err(format!("{seen:?}")),
            },
        )
    };
    goes_to_primary(primary, cluster)?;
    wait_until("the read port leads to standbys", WAIT_TIMEOUT, || {
        let seen = psql(cluster, &read, "SELECT pg_is_in_recovery()");
        if seen.as_ref().is_ok_and(|text| text == "t") {
            Ok(())
        } else {
            Err(format!("{seen:?}"))
        }
    })?;
    cluster.members[primary].kill_host()?;
    // HAProxy holds a connection that arrives before there is a new primary.
    let held = psql(cluster, &format!("{write} connect_timeout=25"), server)?;
    let new = cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    assert_eq!(held, cluster.members[new].host.address);
    drop(proxy);
    Ok(())
}
step!(haproxy_sends_writes_to_the_primary_and_reads_to_standbys);

/// Health checks that Patroni users configure, one per port: the HAProxy request, and whether it
/// should select the primary.
const CHECKS_OF_PATRONI: [(u16, &str, bool); 6] = [
    // No path and no version: `OPTIONS / HTTP/1.0`.
    (WRITE_PORT, "", true),
    (5002, "HEAD /primary", true),
    (5003, "GET /leader", true),
    (READ_PORT, "HEAD /replica", false),
    (5004, "GET /replica?lag=16MB", false),
    (5005, "OPTIONS /quorum", false),
];

#[test]
fn haproxy_works_with_patroni_health_checks() -> Result<()> {
    let cluster = ClusterBuilder::new("haproxy-patroni").start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let mut text = "defaults\n    mode tcp\n    timeout connect 4s\n    timeout client 30m\n    timeout server 30m\n\
                    timeout check 5s\n"
        .to_owned();
    for (port, check, _) in CHECKS_OF_PATRONI {
        text.push_str(&format!(
            "\nlisten port{port}\n    bind *:{port}\n    option httpchk {check}\n    http-check expect status 200\n    \
             default-server inter 500ms fall 3 rise 2 on-marked-down shutdown-sessions\n    server m1 10.0.0.1:5432 \
             maxconn 100 check port 8008\n"
        ));
    }
    let proxy = Proxy::start_with(&cluster, &text)?;
    let all_lead_right = || -> Result<()> {
        for (port, check, to_primary) in CHECKS_OF_PATRONI {
            let conninfo = format!("host=127.0.0.1 port={port}");
            let wanted = if to_primary { "f" } else { "t" };
            wait_until(
                &format!("`{check}` selects the right members"),
                WAIT_TIMEOUT,
                || match psql(&cluster, &conninfo, "SELECT pg_is_in_recovery()") {
                    Ok(found) if found == wanted => Ok(()),
                    seen => Err(format!("{seen:?}")),
                },
            )?;
        }
        Ok(())
    };
    all_lead_right()?;
    let old = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.ctl(&["switchover", "--yes"])?;
    cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    all_lead_right()?;
    drop(proxy);
    cluster.finish()
}

#[test]
fn libpq_with_several_hosts_finds_the_primary() -> Result<()> {
    let mut cluster = ClusterBuilder::new("libpq").start()?;
    let hosts: Vec<&str> = cluster
        .members
        .iter()
        .map(|m| m.host.address.as_str())
        .collect();
    let conninfo = format!(
        "host={} port=5432 target_session_attrs=read-write",
        hosts.join(",")
    );
    let old = cluster.wait_primary(WAIT_TIMEOUT)?;
    let server = "SELECT host(inet_server_addr())";
    ensure!(psql(&cluster, &conninfo, server)? == cluster.members[old].host.address);
    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    wait_until("libpq finds the new primary", WAIT_TIMEOUT, || {
        match psql(&cluster, &conninfo, server) {
            Ok(found) if found == cluster.members[new].host.address => Ok(()),
            seen => Err(format!("{seen:?}")),
        }
    })?;
    cluster.finish()
}

#[test]
fn virtual_ip_follows_primary_after_switchover_and_partition() -> Result<()> {
    let mut cluster = ClusterBuilder::new("moving-address").make()?;
    for (index, member) in cluster.members.iter().enumerate() {
        let own = format!("listen = [\"{}\"]", member.host.address);
        cluster.edit_config(index, &own, "listen = [\"*\"]")?;
    }
    cluster.start_all()?;
    let addresses = Keepalived::start(&cluster)?;
    let conninfo = format!("host={ADDRESS} port=5432 target_session_attrs=read-write");
    let leads_to = |member: usize| {
        let name = &cluster.members[member].name;
        wait_until("the address is the primary's", WAIT_TIMEOUT, || match psql(
            &cluster,
            &conninfo,
            "SHOW cluster_name",
        ) {
            Ok(found) if found == *name => Ok(()),
            seen => Err(format!("{seen:?}, not {name}")),
        })
    };
    let first = cluster.wait_replicating(WAIT_TIMEOUT)?;
    leads_to(first)?;
    cluster.ctl(&["switchover", "--yes"])?;
    let second = cluster.wait_other_primary(first, WAIT_TIMEOUT)?;
    leads_to(second)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.isolate(second)?;
    let third = cluster.wait_other_primary(second, WAIT_TIMEOUT)?;
    leads_to(third)?;
    cluster.members[second].heal()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    leads_to(third)?;
    drop(addresses);
    cluster.finish()
}
