//! A member or paired site of a release before 0.4.0 is refused.

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::{Cluster, ClusterBuilder, Sites, WAIT_TIMEOUT, wait_until};

use crate::drill::Drill;
use crate::release::Release;

fn wait_logged(cluster: &Cluster, member: usize, text: &str) -> Result<()> {
    wait_until(text, WAIT_TIMEOUT, || {
        let log = std::fs::read_to_string(cluster.members[member].log()).unwrap_or_default();
        log.contains(text)
            .then_some(())
            .ok_or("not logged".to_owned())
    })
}

#[test]
fn a_rolling_upgrade_from_0_3_0_is_refused_and_a_forgotten_member_stops() -> Result<()> {
    let release = Release::find("0_3_0")?;
    let wanted = ClusterBuilder::new("upgrade-old").mode("sync");
    let mut cluster = wanted.programs(release.folder()).start()?;
    let drill = Drill::begin(&cluster)?;
    let [primary, first, forgotten] = [0, 1, 2].map(|offset| (drill.primary + offset) % 3);

    cluster.members[first].upgrade()?;
    wait_logged(&cluster, first, "upgrade to 0.4.0 first")?;
    ensure!(cluster.members[first].wait_for_exit(WAIT_TIMEOUT)? != 0);
    drill.wait_writing(clock())?;
    ensure!(cluster.wait_primary(WAIT_TIMEOUT)? == primary, "a failover");

    for member in [primary, forgotten] {
        cluster.members[member].kill_host()?;
    }
    for member in [primary, first] {
        cluster.members[member].start_upgraded()?;
    }
    cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.members[forgotten].start()?;
    wait_logged(&cluster, forgotten, "run the same clusterd version")?;

    cluster.members[forgotten].kill_host()?;
    cluster.members[forgotten].start_upgraded()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.wait_writing(clock())?;
    drill.end_complete(&cluster)?;
    cluster.expect_error("upgrade to 0.4.0 first");
    cluster.expect_error("run the same clusterd version");
    cluster.finish()
}

#[test]
fn a_site_from_0_3_0_is_refused_a_switchover_but_its_promotion_fences_this_one() -> Result<()> {
    let release = Release::find("0_3_0")?;
    let site = |name| {
        ClusterBuilder::new(name)
            .members(1, 0)
            .programs(release.folder())
    };
    let mut sites = Sites::paired(site("old-site-a"), site("old-site-b"))?;
    sites.first.members[0].kill_host()?;
    sites.first.members[0].start_upgraded()?;
    let (active, passive) = (&sites.first, &sites.second);
    active.wait_primary(WAIT_TIMEOUT)?;
    wait_until("a problem", WAIT_TIMEOUT, || {
        match active.ctl(&["status"]) {
            Ok(text) if text.contains("DEGRADED") && text.contains("must be upgraded") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    let refusal = format!("{:?}", active.ctl(&["site", "switchover", "--yes"]));
    ensure!(refusal.contains("upgrade to 0.4.0 first"), "{refusal}");

    sites.cut_link()?;
    release.ctl(passive, &["promote-cluster", "--yes"])?;
    passive.sql(0, "CREATE TABLE promoted AS SELECT 1")?;
    sites.heal_link()?;
    wait_until(
        "the replaced site to follow",
        2 * WAIT_TIMEOUT,
        || match active.sql(0, "SELECT pg_is_in_recovery() FROM promoted") {
            Ok(rows) if rows == ["t"] => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    sites.remove()
}
