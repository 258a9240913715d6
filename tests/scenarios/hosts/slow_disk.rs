//! A disk that completes every write, but slowly, as during a bulk load.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::native::{self, Program};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, holds_for};

/// Each commit takes at least 2.3 s, so together they last longer than `probe_limit`.
const COMMITS: usize = 7;

#[test]
fn primary_keeps_its_role_while_its_writes_complete() -> Result<()> {
    let mut cluster = ClusterBuilder::new("slow-disk").make()?;
    let library = cluster.folder.join("slow_sync.so");
    native::compile(Program::SlowSync, &library)?;
    let flag = |member: usize| library.with_file_name(format!("slow-{member}"));
    let setting = |path: &Path| format!("bin_dir = \"{}\"", path.display());
    for index in 0..cluster.members.len() {
        let environment = [
            format!("LD_PRELOAD={}", library.display()),
            format!("SLOW_SYNC={}", flag(index).display()),
        ];
        let bin = cluster.members[index].bin.clone();
        let slow_bin = cluster.folder.join(format!("slow-bin-{index}"));
        native::wrap_server(&bin, &slow_bin, &environment)?;
        cluster.edit_config(index, &setting(&bin), &setting(&slow_bin))?;
        cluster.members[index].wrapper = [&["env".to_owned()], &environment[..]].concat();
    }
    cluster.start_all()?;
    let primary = cluster.wait_healthy(WAIT_TIMEOUT)?;

    cluster.sql(primary, "CREATE TABLE loaded (at timestamptz)")?;

    fs::write(flag(primary), "")?;
    for _ in 0..COMMITS {
        cluster.sql(primary, "INSERT INTO loaded VALUES (now())")?;
    }
    fs::remove_file(flag(primary))?;

    let was_slow = "SELECT max(at) - min(at) > '12 s' FROM loaded";
    ensure!(cluster.sql(primary, was_slow)? == ["t"], "no delay");
    ensure!(
        cluster.wait_healthy(WAIT_TIMEOUT)? == primary,
        "failed over"
    );
    let history = cluster.ctl(&["history", "-o", "json"])?;
    ensure!(!history.contains("does not work"), "{history}");
    cluster.finish()
}

/// A frozen cgroup stands in for a disk that delays only these processes: the write probes succeed.
#[test]
fn stalled_wal_receivers_or_senders_cause_no_failover() -> Result<()> {
    let mut cluster = ClusterBuilder::new("stalled-wal").make()?;
    cluster.start_all()?;
    let primary = cluster.wait_healthy(WAIT_TIMEOUT)?;
    for kind in ["walreceiver", "walsender"] {
        let mut switches = Vec::new();
        for member in &cluster.members {
            let group = member.host.cgroup.join(kind);
            fs::create_dir(&group)?;
            for (pid, title) in member.postgres_processes() {
                if title.contains(kind) {
                    fs::write(group.join("cgroup.procs"), pid.to_string())?;
                    switches.push(group.join("cgroup.freeze"));
                }
            }
        }
        ensure!(switches.len() == 2, "{kind}: {switches:?}");
        switches.iter().try_for_each(|file| fs::write(file, "1"))?;
        let load = format!(
            "SET synchronous_commit = local; CREATE TABLE {kind} AS SELECT generate_series(1, 200000)"
        );
        cluster.sql(primary, &load)?;
        holds_for(
            "the primary keeps its role",
            Duration::from_secs(3),
            || match cluster.sql(primary, "SELECT pg_is_in_recovery()") {
                Ok(rows) if rows == ["f"] => Ok(()),
                other => Err(format!("{other:?}")),
            },
        )?;
        switches.iter().try_for_each(|file| fs::write(file, "0"))?;
        cluster.sql(primary, &format!("DROP TABLE {kind}"))?;
        ensure!(cluster.wait_healthy(WAIT_TIMEOUT)? == primary, "{kind}");
    }
    cluster.finish()
}
