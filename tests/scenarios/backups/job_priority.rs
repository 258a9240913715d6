//! Backups and test restores do not inherit the daemon's CPU priority or its OOM protection.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// The priority of a process that is neither favored nor protected.
pub(crate) const ORDINARY: (i32, i32) = (0, 0);

/// The nice value and the OOM score.
pub(crate) fn priority_of(pid: i32) -> Option<(i32, i32)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let nice = stat.rsplit_once(") ")?.1.split(' ').nth(16)?;
    let score = fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).ok()?;
    Some((nice.parse().ok()?, score.trim().parse().ok()?))
}

/// Runs `clusterctl`, and returns the priorities of the processes of `program` that have `argument`
/// in their command line meanwhile.
fn priorities_during(
    cluster: &Cluster,
    command: &[&str],
    program: &str,
    argument: &str,
) -> Result<BTreeSet<(i32, i32)>> {
    let host = &cluster.members[0].host;
    let is_wanted = |(pid, name): &(i32, String)| {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        name == program && line.contains(argument)
    };
    thread::scope(|scope| {
        let running = scope.spawn(|| cluster.ctl(command));
        let mut seen = BTreeSet::new();
        while !running.is_finished() {
            let processes = host.processes().into_iter().filter(is_wanted);
            seen.extend(processes.filter_map(|(pid, _)| priority_of(pid)));
            thread::sleep(SAMPLE_INTERVAL);
        }
        running.join().expect("no panic")?;
        Ok(seen)
    })
}

#[test]
fn pgbackrest_and_a_test_restore_do_not_outrank_postgresql() -> Result<()> {
    let builder = ClusterBuilder::new("job-priority").members(1, 0);
    let cluster = builder.pgbackrest().start()?;
    cluster.wait_primary(WAIT_TIMEOUT)?;
    let daemon = cluster.members[0].daemon_pid()?;
    // As in `clusterd.service`. Without CAP_SYS_RESOURCE this fails, and only the nice value differs.
    let _ = fs::write(format!("/proc/{daemon}/oom_score_adj"), "-900");
    ensure!(priority_of(daemon).is_some_and(|(nice, _)| nice < 0));

    let backup = priorities_during(
        &cluster,
        &["backup", "create"],
        "pgbackrest",
        "--start-fast",
    )?;
    let verify = ["backup", "verify", "--level", "start"];
    let restore = priorities_during(&cluster, &verify, "postgres", "/verify-")?;
    let ordinary = BTreeSet::from([ORDINARY]);
    ensure!(
        backup == ordinary && restore == ordinary,
        "the backup ran with {backup:?}, and the test restore with {restore:?}"
    );
    cluster.finish()
}
