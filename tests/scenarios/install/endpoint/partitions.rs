//! Clients of every address keep working while the hosts are partitioned.

use anyhow::{Context as _, Result, ensure};
use cluster_tests::debian::Machine;
use cluster_tests::faults::network::Cut;
use cluster_tests::status::Status;

use super::{NAMES, PRIMARY_VIP, READ_VIP, Site, VIP, eventually};

const RAFT_PORT: u16 = 8009;

/// Two hosts: the holders of `vips`, and the Raft leader if there is room. A leader without a quorum
/// still answers the other host's reports.
fn minority<'a>(site: &'a Site, vips: &[&str]) -> Result<Vec<&'a Machine>> {
    let status = Status::read(&site.members[0])?;
    let leader = status.raft_leader()?;
    let holders = vips.iter().map(|vip| Ok(site.holder(vip)?.name()));
    let holders = holders.collect::<Result<Vec<_>>>()?;
    let mut hosts = Vec::from_iter(&site.members);
    hosts.sort_by_key(|it| (!holders.contains(&it.name()), it.name() != leader));
    hosts.truncate(2);
    Ok(hosts)
}

#[test]
fn every_address_moves_to_the_majority_and_no_row_is_lost() -> Result<()> {
    let site = Site::with_addresses(&["db1", "db2", "db3", "db4", "db5"])?;
    let paths = [site.through_vip()?, site.at_primary_address()?];
    let reads = site.dsn("--role replica")?;
    let all_work = || {
        eventually("one holder of each address", || {
            [VIP, PRIMARY_VIP, READ_VIP]
                .iter()
                .try_for_each(|vip| site.holder(vip).map(drop))
        })?;
        paths.iter().try_for_each(|path| path.wait_for_commits())?;
        eventually("a read", || site.psql(&reads, "SELECT 1").map(drop))
    };
    // The clients reach both sides. With only Raft's port blocked, VRRP does too.
    for (vips, port) in [
        (&[VIP][..], None),
        (&[VIP, PRIMARY_VIP], None),
        (&[VIP, READ_VIP], None),
        (&[PRIMARY_VIP, VIP], Some(RAFT_PORT)),
    ] {
        let minority = minority(&site, vips)?;
        let is_cut_off = |host: &Machine| minority.iter().any(|it| it.name() == host.name());
        let majority = site
            .members
            .iter()
            .filter(|it| !is_cut_off(it))
            .map(|it| it.address().to_owned())
            .collect();
        let cut = match port {
            Some(port) => Cut::PeersPort(majority, port),
            None => Cut::Peers(majority),
        };
        let mark = paths[0].mark();
        site.members
            .iter()
            .filter(|it| is_cut_off(it))
            .try_for_each(|host| host.cut(&cut))?;
        for vip in vips {
            eventually(vip, || {
                (!is_cut_off(site.holder(vip)?))
                    .then_some(())
                    .context("the minority has it")
            })?;
        }
        for host in &minority {
            eventually("the minority stops its poolers", || {
                host.sh("! systemctl is-active clusterd-pooler").map(drop)
            })?;
        }
        all_work().with_context(|| format!("{vips:?} are cut off"))?;
        for path in &paths {
            println!("{vips:?} {port:?}: {:?}", path.since(&mark)?);
        }
        site.members
            .iter()
            .filter(|it| is_cut_off(it))
            .try_for_each(|host| host.heal())?;
        site.wait_until_healthy()?;
        all_work().context("after the partition")?;
    }
    paths.iter().try_for_each(|path| path.finish())?;
    site.machines.finish()
}

/// The former holder cannot report this client to its successor, and the client sends no keepalives.
#[test]
fn a_client_that_connects_to_a_cut_off_holder_is_reset_when_the_address_moves() -> Result<()> {
    let site = Site::with_addresses(&NAMES)?;
    let old = site.holder(PRIMARY_VIP)?;
    let others = site.members.iter().filter(|it| it.name() != old.name());
    let others = others.map(|it| it.address().to_owned()).collect();
    let (dsn, password) = (site.dsn("")?, &site.password);
    old.cut(&Cut::PeersPort(others, RAFT_PORT))?;
    site.application.sh(&format!(
        "PGPASSWORD={password} psql -X '{dsn} keepalives=0 connect_timeout=0' -c 'SELECT pg_sleep(600)' \
         >/tmp/ended 2>&1 </dev/null &"
    ))?;
    eventually("the client is disconnected", || {
        let output = site.application.sh("cat /tmp/ended")?;
        ensure!(output.contains("connection"), "it has printed: {output}");
        Ok(())
    })?;
    old.heal()?;
    site.wait_until_healthy()?;
    site.machines.finish()
}
