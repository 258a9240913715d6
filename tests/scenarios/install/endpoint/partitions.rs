//! Clients of every address keep working while five hosts are partitioned.

use anyhow::{Context as _, Result};
use cluster_tests::debian::Machine;
use cluster_tests::faults::network::Cut;

use super::{PRIMARY_VIP, READ_VIP, Site, VIP, eventually};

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
        ([VIP, PRIMARY_VIP], None),
        ([VIP, READ_VIP], None),
        ([PRIMARY_VIP, VIP], Some(8009)),
    ] {
        let minority = [site.holder(vips[0])?, site.holder(vips[1])?];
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
