//! Rolling upgrades under write load lose no acknowledged row.

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

use crate::drill::Drill;
use crate::firewall::{close_port, require_no_effect, wait_leader};
use crate::release::Release;

/// Restarts a member's daemon on the current binary, and checks the cluster with both versions of `clusterctl`.
fn upgrade(release: &Release, cluster: &mut Cluster, member: usize, drill: &Drill) -> Result<()> {
    cluster.members[member].upgrade()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let wait = ["wait", "--healthy", "--timeout", "90s"];
    cluster.ctl(&wait)?;
    release.ctl(cluster, &wait)?;
    drill.wait_writing(clock())?;
    release.require_running(&cluster.members[member], &["guard"])
}

fn wait_work_mem(cluster: &Cluster, expected: &str) -> Result<()> {
    (0..3).try_for_each(|member| {
        wait_until("the new work_mem", WAIT_TIMEOUT, || {
            match cluster.sql(member, "SHOW work_mem") {
                Ok(value) if value == [expected] => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    })
}

from_previous_release!(rolling_upgrade_under_load_loses_nothing_and_causes_no_failover);
fn rolling_upgrade_under_load_loses_nothing_and_causes_no_failover(
    release: &Release,
) -> Result<()> {
    let wanted = ClusterBuilder::new("upgrade").mode("sync");
    let mut cluster = wanted.programs(release.folder()).start()?;
    let drill = Drill::begin(&cluster)?;
    let [primary, first, second] = [0, 1, 2].map(|offset| (drill.primary + offset) % 3);
    for member in &cluster.members {
        release.require_running(member, &["daemon", "guard"])?;
    }

    upgrade(release, &mut cluster, first, &drill)?;
    cluster.ctl(&["settings", "set", "parameters.work_mem=5MB"])?;
    wait_work_mem(&cluster, "5MB")?;
    upgrade(release, &mut cluster, second, &drill)?;
    release.ctl(&cluster, &["settings", "set", "parameters.work_mem=6MB"])?;
    wait_work_mem(&cluster, "6MB")?;

    let name = cluster.members[first].name.clone();
    release.ctl(&cluster, &["switchover", "--to", &name, "--yes"])?;
    ensure!(
        cluster.wait_replicating(WAIT_TIMEOUT)? == first,
        "{name} is not the primary"
    );
    upgrade(release, &mut cluster, primary, &drill)?;

    // The guard is replaced only when it restarts.
    cluster.members[primary].kill_host()?;
    cluster.members[primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    release.require_running(&cluster.members[primary], &[])?;

    let (history, _) = drill.end_complete(&cluster)?;
    ensure!(history.timelines().len() == 2, "{:?}", history.timelines());
    cluster.finish()
}

from_previous_release!(new_cluster_includes_founders_that_are_not_upgraded);
fn new_cluster_includes_founders_that_are_not_upgraded(release: &Release) -> Result<()> {
    let mut cluster = ClusterBuilder::new("upgrade-form")
        .programs(release.folder())
        .make()?;
    // The first member writes the first log entry, once the others have started.
    cluster.members[0].start()?;
    cluster.members[0].upgrade()?;
    cluster.members[1].start()?;
    cluster.members[2].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    release.require_running(&cluster.members[1], &["daemon", "guard"])?;
    cluster.finish()
}

from_previous_release!(mixed_cluster_fails_over_in_both_directions_without_loss);
fn mixed_cluster_fails_over_in_both_directions_without_loss(release: &Release) -> Result<()> {
    let wanted = ClusterBuilder::new("upgrade-mixed")
        .members(2, 1)
        .mode("sync");
    let mut cluster = wanted.programs(release.folder()).start()?;
    let drill = Drill::begin(&cluster)?;
    let (old, new) = (drill.primary, 1 - drill.primary);
    upgrade(release, &mut cluster, new, &drill)?;
    for lost in [old, new] {
        ensure!(
            cluster.wait_stable_quorum(1, 1, WAIT_TIMEOUT)? == lost,
            "unexpected failover"
        );
        cluster.members[lost].kill_host()?;
        cluster.wait_other_primary(lost, WAIT_TIMEOUT)?;
        drill.wait_writing(clock())?;
        cluster.members[lost].start()?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
    }
    release.require_running(&cluster.members[old], &["daemon", "guard"])?;
    release.require_running(&cluster.members[new], &[])?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

from_previous_release!(unreachable_leader_yields_to_members_that_are_not_upgraded);
fn unreachable_leader_yields_to_members_that_are_not_upgraded(release: &Release) -> Result<()> {
    const WITNESS: usize = 2;
    let wanted = ClusterBuilder::new("upgrade-yield").members(2, 1);
    let mut cluster = wanted.programs(release.folder()).start()?;
    cluster.members[WITNESS].upgrade()?;
    let primary = cluster.wait_stable_quorum(1, 1, WAIT_TIMEOUT)?;
    let leader = wait_leader(&cluster, primary, primary)?;
    if leader != WITNESS {
        // Leadership moves from a primary to the witness.
        let name = &cluster.members[leader].name;
        cluster.ctl(&["switchover", "--to", name, "--yes"])?;
    }
    let drill = Drill::begin(&cluster)?;
    ensure!(wait_leader(&cluster, drill.primary, drill.primary)? == WITNESS);
    require_no_effect(&cluster, &drill, WITNESS, || {
        close_port(&cluster, WITNESS, "drop")
    })?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}
