//! A disk that completes every write, but slowly, as during a bulk load.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::native::{self, Program};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, holds_for};

/// Each commit takes at least 2.3 s, so together they last longer than `probe_limit`.
const COMMITS: usize = 7;

/// The file that slows down a member while it exists.
fn flag(cluster: &Cluster, member: usize) -> PathBuf {
    cluster.folder.join(format!("slow-{member}"))
}

fn start(name: &str) -> Result<Cluster> {
    let mut cluster = ClusterBuilder::new(name).make()?;
    let library = cluster.folder.join("slow_sync.so");
    native::compile(Program::SlowSync, &library)?;

    let setting = |path: &Path| format!("bin_dir = \"{}\"", path.display());
    for index in 0..cluster.members.len() {
        let environment = [
            format!("LD_PRELOAD={}", library.display()),
            format!("SLOW_SYNC={}", flag(&cluster, index).display()),
        ];
        let bin = cluster.members[index].bin.clone();
        let slow_bin = cluster.folder.join(format!("slow-bin-{index}"));
        native::wrap_server(&bin, &slow_bin, &environment)?;
        cluster.edit_config(index, &setting(&bin), &setting(&slow_bin))?;
        cluster.members[index].wrapper = [&["env".to_owned()], &environment[..]].concat();
    }
    cluster.start_all()?;
    Ok(cluster)
}

#[test]
fn primary_keeps_its_role_while_its_writes_complete() -> Result<()> {
    let cluster = start("slow-disk")?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;

    cluster.sql(primary, "CREATE TABLE loaded (at timestamptz)")?;

    fs::write(flag(&cluster, primary), "")?;
    for _ in 0..COMMITS {
        cluster.sql(primary, "INSERT INTO loaded VALUES (now())")?;
    }
    fs::remove_file(flag(&cluster, primary))?;

    let was_slow = "SELECT max(at) - min(at) > '12 s' FROM loaded";
    ensure!(cluster.sql(primary, was_slow)? == ["t"], "no delay");
    ensure!(
        cluster.wait_replicating(WAIT_TIMEOUT)? == primary,
        "failed over"
    );
    let history = cluster.ctl(&["history", "-o", "json"])?;
    ensure!(!history.contains("does not work"), "{history}");
    cluster.finish()
}

/// A busy disk can delay just these processes, while the write probes succeed.
#[test]
fn stalled_wal_receivers_or_senders_cause_no_failover() -> Result<()> {
    let cluster = start("stalled-wal")?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    for kind in ["walreceiver", "walsender"] {
        let mut switches = Vec::new();
        for (index, member) in cluster.members.iter().enumerate() {
            for (pid, title) in member.postgres_processes() {
                if title.contains(kind) {
                    switches.push(flag(&cluster, index).with_extension(pid.to_string()));
                }
            }
        }
        ensure!(switches.len() == 2, "{kind}: {switches:?}");
        switches.iter().try_for_each(|file| fs::write(file, ""))?;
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
        switches.iter().try_for_each(fs::remove_file)?;
        cluster.sql(primary, &format!("DROP TABLE {kind}"))?;
        ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == primary, "{kind}");
    }
    cluster.finish()
}
