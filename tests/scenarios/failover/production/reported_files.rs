//! Damaged or unexpected files, from the issue trackers of other HA tools.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use anyhow::{Result, ensure};
use cluster_tests::cluster::host::{Host, log_file};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

use super::{diverge, require_replication, wait_status, wait_value};

/// patroni/patroni#3115 (empty lock file) and #2307 (mode of the data directory).
#[test]
fn stale_lock_files_and_a_wrong_directory_mode_do_not_prevent_a_start() -> Result<()> {
    let mut cluster = ClusterBuilder::new("stale-locks").start()?;
    // Stands for any process of the same user that gets the postmaster's PID after a reboot.
    let mut other = cluster
        .clients
        .command_as_postgres(Path::new("sleep"))
        .arg("infinity")
        .spawn()?;
    let reused = format!(
        "{}\n{}\n",
        other.id(),
        cluster.members[2].data_dir().display()
    );
    let damage = [("", 0o700), ("\0\0\0\0", 0o2770), (&reused, 0o755)];
    for (member, (lock, mode)) in cluster.members.iter_mut().zip(damage) {
        member.kill_host()?;
        fs::write(member.data_dir().join("postmaster.pid"), lock)?;
        fs::write(member.state_dir().join("socket/.s.PGSQL.5432.lock"), lock)?;
        fs::set_permissions(member.data_dir(), fs::Permissions::from_mode(mode))?;
    }
    cluster.start_all()?;
    require_replication(&cluster, "restarted")?;
    ensure!(
        other.try_wait()?.is_none(),
        "an unrelated process was killed"
    );
    other.kill()?;
    other.wait()?;
    cluster.finish()
}

/// EnterpriseDB/repmgr#793 (recovery target), cloudnative-pg/cloudnative-pg#11252 (slot name) and
/// sorintlab/stolon#468 (symbolic link).
#[test]
fn leftovers_in_auto_conf_do_not_break_a_clone_or_a_rejoin() -> Result<()> {
    let mut cluster = ClusterBuilder::new("auto-conf").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let auto_conf = cluster.members[primary]
        .data_dir()
        .join("postgresql.auto.conf");
    writeln!(
        log_file(&auto_conf)?,
        "recovery_target = 'immediate'\nrecovery_target_action = 'promote'\nprimary_slot_name = 'gone'"
    )?;
    cluster.ctl(&["reinit", &cluster.members[(primary + 1) % 3].name, "--yes"])?;
    require_replication(&cluster, "cloned")?;

    cluster.wait_stable_quorum(1, 1, WAIT_TIMEOUT)?;
    fs::remove_file(&auto_conf)?;
    symlink("/dev/null", &auto_conf)?;
    diverge(&mut cluster, primary)?;
    require_replication(&cluster, "rejoined")?;
    cluster.finish()
}

/// patroni/patroni#542.
#[test]
fn primary_that_loses_its_data_files_is_replaced() -> Result<()> {
    let cluster = ClusterBuilder::new("emptied-primary").start()?;
    let old = require_replication(&cluster, "kept")?;
    let member = &cluster.members[old];
    let removed = member.volume().join("removed");
    fs::create_dir(&removed)?;
    // The lock file stays, so that PostgreSQL does not shut down by itself after a minute.
    for name in ["PG_VERSION", "global", "base"] {
        fs::rename(member.data_dir().join(name), removed.join(name))?;
    }
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    wait_value(&cluster, new, "TABLE kept", "1")?;
    wait_status(&cluster, "PG_VERSION")?;
    cluster.finish_with(&["postgres", "rejoin"])
}

/// Open sessions keep committing, and PostgreSQL refuses logins as it would for a dropped database
/// or a denied privilege. A query that keeps the server busy does not excuse that.
#[test]
fn primary_without_access_to_its_databases_is_replaced() -> Result<()> {
    let cluster = ClusterBuilder::new("without-base").start()?;
    let first = require_replication(&cluster, "kept")?;
    let base = |member: usize| cluster.members[member].data_dir().join("base");
    let second = std::thread::scope(|scope| {
        scope.spawn(|| cluster.sql(first, "DO $$ BEGIN LOOP END LOOP; END $$"));
        let busy = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'DO % LOOP END %'";
        wait_value(&cluster, first, busy, "1")?;
        fs::set_permissions(base(first), fs::Permissions::from_mode(0o000))?;
        cluster.wait_other_primary(first, WAIT_TIMEOUT)
    })?;
    fs::set_permissions(base(first), fs::Permissions::from_mode(0o700))?;
    ensure!(require_replication(&cluster, "rejoined")? == second);

    // As if a volume had been unmounted there.
    let removed = cluster.members[second].volume().join("removed");
    fs::create_dir(&removed)?;
    for entry in fs::read_dir(base(second))? {
        let entry = entry?;
        fs::rename(entry.path(), removed.join(entry.file_name()))?;
    }
    let third = cluster.wait_other_primary(second, WAIT_TIMEOUT)?;
    wait_value(&cluster, third, "TABLE kept", "1")?;
    // As a standby, the former primary would refuse every login, and could be promoted again.
    wait_status(&cluster, "could not find a database")?;
    cluster.ctl(&["reinit", &cluster.members[second].name, "--yes"])?;
    require_replication(&cluster, "cloned")?;
    cluster.finish()
}

/// patroni/patroni#2131.
#[test]
fn standby_with_truncated_wal_does_not_wait_unnoticed() -> Result<()> {
    let mut cluster = ClusterBuilder::new("truncated-wal").start()?;
    let standby = (require_replication(&cluster, "kept")? + 1) % 3;
    let member = &mut cluster.members[standby];
    member.kill_host()?;
    let mut truncate = member.host.command(Path::new("find"));
    truncate.arg(member.data_dir().join("pg_wal"));
    truncate.args([
        "-type", "f", "-size", "+1M", "-exec", "truncate", "-s0", "{}", "+",
    ]);
    Host::run(truncate)?;
    member.start()?;
    recover(&cluster, standby)?;
    cluster.finish()
}

/// The member must either rejoin by itself or ask for `reinit`, which must then work.
fn recover(cluster: &Cluster, member: usize) -> Result<()> {
    let needs_reinit = wait_until("a rejoin or a remedy", 2 * WAIT_TIMEOUT, || {
        if cluster
            .get(member, "/replica")
            .is_ok_and(|answer| answer.status == 200)
        {
            return Ok(false);
        }
        let status = cluster.status().unwrap_or_default();
        status.contains("reinit").then_some(true).ok_or(status)
    })?;
    if needs_reinit {
        cluster.ctl(&["reinit", &cluster.members[member].name, "--yes"])?;
    }
    require_replication(cluster, "recovered").map(drop)
}
