//! A disk that completes every write, but slowly, as during a bulk load.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use cluster_tests::native::{self, Program};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT};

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
