//! Members addressed by IPv6, and by names that have no reverse mapping.

use std::fs;

use anyhow::Result;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};

use super::{shell, wait_sql, wait_status};

const IPV6_STANDBYS: &str = "SELECT count(*)::text FROM pg_stat_replication \
                             WHERE family(client_addr) = 6 AND state = 'streaming'";

fn ipv6(member: usize) -> String {
    format!("fd00::{}", member + 1)
}

/// A dual-stack cluster whose members know each other as `host(index)`.
fn dual_stack(name: &str, host: fn(usize) -> String) -> Result<Cluster> {
    let cluster = ClusterBuilder::new(name).make()?;
    for (index, member) in cluster.members.iter().enumerate() {
        shell(
            member,
            &format!("ip address add {}/64 dev eth0 nodad", ipv6(index)),
        )?;
        cluster.edit_config(
            index,
            "listen = [",
            &format!("listen = [\"[{}]\", ", ipv6(index)),
        )?;
        cluster.edit_config(index, "grpc =", "#grpc =")?;
        for (other, peer) in cluster.members.iter().enumerate() {
            let old = format!("peer = \"{}:", peer.host.address);
            cluster.edit_config(index, &old, &format!("peer = \"{}:", host(other)))?;
        }
    }
    Ok(cluster)
}

#[test]
fn an_ipv6_cluster_fails_over_and_rejoins() -> Result<()> {
    let mut cluster = dual_stack("ipv6", |index| format!("[{}]", ipv6(index)))?;
    cluster.start_all()?;
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.members[old].start()?;
    wait_sql(&cluster, new, IPV6_STANDBYS, "2")?;
    cluster.finish()
}

#[test]
fn host_names_need_no_reverse_dns_and_may_fail_or_move() -> Result<()> {
    let mut cluster = dual_stack("names", |index| format!("db{index}.test"))?;
    let hosts = cluster.folder.join("hosts");
    let publish = |address: &dyn Fn(usize) -> String| {
        let line = |index| format!("{} other{index} db{index}.test\n", address(index));
        fs::write(&hosts, (0..3).map(line).collect::<String>())
    };
    publish(&|index| cluster.members[index].host.address.clone())?;
    fs::write(
        cluster.folder.join("nsswitch.conf"),
        "passwd: files\ngroup: files\nhosts: files\n",
    )?;
    let script =
        "for f in hosts nsswitch.conf; do mount --bind \"$0/$f\" /etc/$f; done; exec \"$@\"";
    let folder = cluster.folder.display().to_string();
    for index in 0..3 {
        cluster.edit_config(index, "#grpc =", "grpc = \"[::]:8009\" #")?;
        cluster.members[index].wrapper = ["unshare", "-m", "sh", "-ec", script, &folder]
            .map(str::to_owned)
            .into();
    }
    cluster.start_all()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let ipv4_rules = "SELECT count(*)::text FROM pg_hba_file_rules \
                      WHERE database = '{replication}' AND netmask = '255.255.255.255'";

    fs::write(&hosts, "")?;
    wait_status(&cluster, "could not resolve db", true)?;
    wait_sql(&cluster, primary, ipv4_rules, "2")?;

    publish(&ipv6)?;
    wait_sql(&cluster, primary, ipv4_rules, "0")?;
    cluster.sql(
        primary,
        "SELECT pg_terminate_backend(pid)::text FROM pg_stat_replication",
    )?;
    wait_sql(&cluster, primary, IPV6_STANDBYS, "2")?;
    wait_status(&cluster, "could not resolve db", false)?;
    cluster.finish()
}
