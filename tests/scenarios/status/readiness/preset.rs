//! The lease is never made shorter than Raft's running timers allow.

use anyhow::{Result, ensure};
use cluster_tests::ClusterBuilder;

use super::{ctl, eventually, json, wait_check};

#[test]
fn a_faster_preset_needs_faster_raft_timers_on_every_member() -> Result<()> {
    let mut cluster = ClusterBuilder::new("preset")
        .members(1, 2)
        .preset("wan")
        .start()?;
    let set = ["settings", "set", "--yes", "preset=lan"];
    // A whole document that omits the preset resets it to `lan`.
    for (method, body) in [
        ("PATCH", r#"{"preset": "fast"}"#),
        ("PUT", r#"{"mode": "sync"}"#),
    ] {
        let answer = cluster.send(0, method, "/config", body)?;
        ensure!(
            answer.status >= 400 && answer.body.contains("raft_preset"),
            "{answer:?}"
        );
    }
    let epoch = json(&cluster, &["status"])?["epoch"].clone();
    for index in 0..3 {
        let name = &cluster.members[index].name;
        let refused = ctl(&cluster, &set)?;
        ensure!(
            refused.code == Some(3) && refused.stderr.contains(name),
            "{refused:?}"
        );
        cluster.edit_config(index, "preset =", "raft_preset = \"lan\"\npreset =")?;
        cluster.members[index].upgrade()?;
        cluster.ctl(&["wait", "--healthy"])?;
    }
    eventually("the preset is accepted", || cluster.ctl(&set))?;
    ensure!(
        json(&cluster, &["status"])?["epoch"] == epoch,
        "the primary was restarted"
    );

    // A member with an empty store knows only the slower preset in its file.
    let name = cluster.members[2].name.clone();
    cluster.members[2].wipe_disk()?;
    cluster.edit_config(2, "raft_preset = \"lan\"\n", "")?;
    cluster.members[2].start()?;
    eventually("it is replaced", || {
        cluster.ctl(&["members", "replace", &name, "--yes"])
    })?;
    wait_check(&cluster, &name, "raft-timers", "failed", "preset lan")?;
    cluster.members[2].upgrade()?;
    wait_check(&cluster, &name, "raft-timers", "passed", "")?;
    cluster.finish()
}
