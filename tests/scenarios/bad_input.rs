//! Invalid input is rejected with a clear message and leaves the directories unchanged.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::logs::tail;
use cluster_tests::cluster::member::fingerprint;
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

/// Text to replace in the config file, its replacement, and what the error must mention.
const CONFIGS: &[(&str, &str, &str)] = &[
    ("preset = \"lan\"", "preset = ", "clusterd.toml"),
    (
        "preset = \"lan\"",
        "preset = \"lan\"\nsurprise = 1",
        "surprise",
    ),
    ("preset = \"lan\"", "preset = \"quick\"", "preset"),
    (
        "name = \"m1\"\nkind",
        "name = \"stranger\"\nkind",
        "stranger",
    ),
    ("cluster_secret = ", "# ", "security.cluster_secret"),
    (
        "data_dir = \"",
        "data_dir = \"relative",
        "postgres.data_dir",
    ),
];

#[test]
fn bad_configurations_are_refused_and_change_nothing() -> Result<()> {
    let mut cluster = ClusterBuilder::new("bad-config").make()?;
    let good = std::fs::read_to_string(cluster.members[0].config_file())?;
    let before = fingerprints(&cluster)?;
    for (from, to, expected) in CONFIGS {
        ensure!(good.contains(from), "the configuration has no {from:?}");
        write_private(
            &cluster.members[0].config_file(),
            &good.replacen(from, to, 1),
        )?;
        cluster.members[0].start()?;
        let code = cluster.members[0].wait_for_exit(WAIT_TIMEOUT)?;
        let log = tail(&cluster.members[0].log(), 30);
        ensure!(code == 2 || code == 1, "{to}: ended with {code}");
        ensure!(
            log.contains(expected),
            "{to}: nothing about {expected}: {log}"
        );
        std::fs::remove_file(cluster.members[0].log())?;
        ensure!(
            fingerprints(&cluster)? == before,
            "{to}: a directory changed"
        );
    }
    cluster.finish()
}

fn fingerprints(cluster: &Cluster) -> Result<(String, String)> {
    let member = &cluster.members[0];
    Ok((
        fingerprint(&member.state_dir())?,
        fingerprint(&member.volume())?,
    ))
}

#[test]
fn member_with_another_secret_is_kept_out() -> Result<()> {
    let mut cluster = ClusterBuilder::new("bad-secret").make()?;
    let file = cluster.members[2].config_file();
    let text = std::fs::read_to_string(&file)?;
    let secret = cluster_tests::cluster::config::SECRET;
    write_private(
        &file,
        &text.replace(secret, "another-secret-of-the-tests-0123456789"),
    )?;
    cluster.start_all()?;
    cluster_tests::holds_for("no cluster forms", Duration::from_secs(4), || match cluster
        .primaries()[..]
    {
        [] => Ok(()),
        ref some => Err(format!("{some:?}")),
    })?;
    wait_until("a message about the secret", WAIT_TIMEOUT, || {
        let logs: Vec<String> = cluster
            .members
            .iter()
            .map(|member| tail(&member.log(), 50))
            .collect();
        let is_logged = logs.iter().any(|log| log.contains("secret"));
        if is_logged {
            Ok(())
        } else {
            Err(logs.concat())
        }
    })?;
    cluster.expect_error("secret");
    cluster.finish_with(&["quorum"])
}

#[test]
fn port_in_use_is_reported_and_changes_nothing() -> Result<()> {
    let mut cluster = ClusterBuilder::new("port-in-use").make()?;
    let before = fingerprints(&cluster)?;
    let member = &cluster.members[0];
    let address = format!("{}:8008", member.host.address);
    let script = format!(
        "import socket,time; s=socket.create_server(({:?},8008)); time.sleep(60)",
        member.host.address
    );
    let mut squatter = member
        .host
        .command(std::path::Path::new("python3"))
        .args(["-c", &script])
        .spawn()?;
    wait_until("the port is taken", WAIT_TIMEOUT, || {
        let address = address.clone();
        let asked = async move { tokio::net::TcpStream::connect(address).await.map(drop) };
        cluster.run(asked).map_err(|error| error.to_string())
    })?;
    cluster.members[0].start()?;
    let code = cluster.members[0].wait_for_exit(WAIT_TIMEOUT)?;
    let log = tail(&cluster.members[0].log(), 20);
    squatter.kill()?;
    squatter.wait()?;
    ensure!(code != 0, "the daemon exited successfully");
    ensure!(log.contains("8008"), "nothing about the port: {log}");
    ensure!(fingerprints(&cluster)? == before, "a directory changed");
    cluster.expect_error("8008");
    cluster.finish()
}

fn changes_without_the_token_are_refused(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    for token in [None, Some("wrong-token-0123456789")] {
        let mut command = cluster.ctl_command(&["switchover", "--yes"])?;
        match token {
            None => command.env_remove("CLUSTERCTL_TOKEN"),
            Some(token) => command.env("CLUSTERCTL_TOKEN", token),
        };
        let answer = command.output().context("run clusterctl")?;
        let expected = String::from_utf8_lossy(&answer.stderr).into_owned();
        ensure!(!answer.status.success(), "it was done: {expected}");
        ensure!(
            expected.contains("token"),
            "nothing about the token: {expected}"
        );
    }
    ensure!(
        cluster.wait_replicating(WAIT_TIMEOUT)? == primary,
        "the primary changed"
    );
    Ok(())
}
step!(changes_without_the_token_are_refused);

#[test]
fn requests_for_unknown_or_unreachable_members_change_nothing() -> Result<()> {
    let mut cluster = ClusterBuilder::new("no-such-member").start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let epoch =
        |cluster: &Cluster| cluster.sql(primary, "SELECT timeline_id FROM pg_control_checkpoint()");
    let before = epoch(&cluster)?;
    let refused = |cluster: &Cluster, words: &[&str], expected: &str| -> Result<()> {
        let answer = cluster.ctl_command(words)?.output()?;
        let stderr = String::from_utf8_lossy(&answer.stderr).into_owned();
        ensure!(!answer.status.success(), "{words:?} was done: {stderr}");
        ensure!(
            stderr.contains(expected),
            "{words:?}: nothing about {expected}: {stderr}"
        );
        Ok(())
    };
    for words in [
        &["switchover", "--to", "nobody", "--yes"][..],
        &["restart", "nobody", "--yes"],
        &["reinit", "nobody", "--yes"],
        &["members", "replace", "nobody", "--yes"],
    ] {
        refused(&cluster, words, "nobody")?;
    }
    // A member that exists but is down.
    let gone = (primary + 1) % 3;
    let name = cluster.members[gone].name.clone();
    cluster.members[gone].kill_host()?;
    let volume = cluster.members[gone].volume();
    let files = fingerprint(&volume)?;
    wait_until("the member is reported unreachable", WAIT_TIMEOUT, || {
        refused(&cluster, &["switchover", "--to", &name, "--yes"], &name)
            .map_err(|error| format!("{error:#}"))
    })?;
    ensure!(fingerprint(&volume)? == files, "its files changed");
    // A request accepted before the member counted as unreachable has fenced the writers; wait
    // until the primary serves again.
    let after = wait_until(
        "the primary serves as before",
        WAIT_TIMEOUT,
        || match epoch(&cluster) {
            Ok(now) if cluster.primaries() == [primary] => Ok(now),
            Ok(_) => Err(cluster.describe()),
            Err(error) => Err(format!("{error:#}")),
        },
    )?;
    ensure!(after == before, "there was a promotion");
    cluster.members[gone].start()?;
    ensure!(
        cluster.wait_replicating(WAIT_TIMEOUT)? == primary,
        "the primary changed"
    );
    cluster.finish()
}

/// A member returns with the Raft store of another cluster that has the same names, addresses and
/// secret, as when a host is restored from the wrong image.
#[test]
fn member_with_the_store_of_another_cluster_is_refused_by_both_sides() -> Result<()> {
    let kept = tempfile::tempdir()?;
    let store = kept.path().join("raft");
    let copy = |from: &Path, to: &Path| {
        let mut copy = std::process::Command::new("cp");
        copy.arg("-a").arg(from).arg(to);
        Host::run(copy).map(drop)
    };
    let mut other = ClusterBuilder::new("other-cluster").start()?;
    other.members[2].kill_host()?;
    copy(&other.members[2].state_dir().join("raft"), &store)?;
    other.finish()?;
    let mut cluster = ClusterBuilder::new("this-cluster").start()?;
    // m3 must be a standby, so that the others continue without it.
    while cluster.wait_replicating(WAIT_TIMEOUT)? == 2 {
        cluster.ctl(&["switchover", "--to", "m1", "--yes"])?;
        cluster.wait_other_primary(2, WAIT_TIMEOUT)?;
    }
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.members[2].kill_host()?;
    let raft = cluster.members[2].state_dir().join("raft");
    std::fs::remove_dir_all(&raft)?;
    copy(&store, &raft)?;
    let member = cluster.members[2].state_dir().join("member.json");
    let files = |cluster: &Cluster| -> Result<(String, String)> {
        let data = fingerprint(&cluster.members[2].data_dir())?;
        Ok((data, std::fs::read_to_string(&member)?))
    };
    let (before, history) = (files(&cluster)?, cluster.read(primary, "/history")?.body);
    cluster.members[2].start()?;
    wait_until("both sides log the rejection", WAIT_TIMEOUT, || {
        let silent: Vec<String> = [primary, 2]
            .into_iter()
            .map(|index| tail(&cluster.members[index].log(), 200))
            .filter(|log| !log.contains("raft-refused") || !log.contains("of cluster"))
            .collect();
        if silent.is_empty() {
            Ok(())
        } else {
            Err(silent.concat())
        }
    })?;
    cluster_tests::holds_for("the cluster is unaffected", Duration::from_secs(5), || {
        let is_same = cluster.primaries() == [primary]
            && cluster
                .read(primary, "/history")
                .is_ok_and(|answer| answer.body == history);
        if is_same {
            Ok(())
        } else {
            Err(cluster.describe())
        }
    })?;
    ensure!(
        files(&cluster)? == before,
        "the rejected member's files changed"
    );
    let ready = cluster.get(2, "/readiness")?.status;
    ensure!(ready != 200, "the rejected member reports ready: {ready}");
    cluster.finish_with(&["daemon"])
}

/// A data directory of another major version, both before the first start and replacing a member's
/// own.
#[test]
fn data_directory_of_another_major_is_refused_and_left_alone() -> Result<()> {
    let mut cluster = ClusterBuilder::new("other-major").major(15).make()?;
    let foreign = cluster_tests::programs::postgres_bin(Some(16))?;
    let initdb = |cluster: &Cluster| {
        let member = &cluster.members[1];
        let mut make = member.host.command_as_postgres(&foreign.join("initdb"));
        make.args(["-N", "-A", "trust", "-D"])
            .arg(member.data_dir());
        Host::run(make).map(drop)
    };
    let sentence = "the data has major version 16, but the binaries have version 15";
    initdb(&cluster)?;
    let before = fingerprint(&cluster.members[1].volume())?;
    cluster.expect_error("the data directory cannot be used");
    cluster.start_all()?;
    wait_until("a message about the version", WAIT_TIMEOUT, || {
        let log = tail(&cluster.members[1].log(), 50);
        if log.contains(sentence) {
            Ok(())
        } else {
            Err(log)
        }
    })?;
    cluster_tests::holds_for("no cluster forms", Duration::from_secs(3), || match cluster
        .primaries()[..]
    {
        [] => Ok(()),
        ref some => Err(format!("{some:?}")),
    })?;
    ensure!(
        fingerprint(&cluster.members[1].volume())? == before,
        "the directory changed"
    );
    // Without that directory the cluster forms; then it replaces the member's own.
    cluster.members[1].wipe_disk()?;
    cluster.members[1].start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    if primary == 1 {
        cluster.ctl(&["switchover", "--yes"])?;
        cluster.wait_other_primary(1, WAIT_TIMEOUT)?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
    }
    cluster.members[1].kill_host()?;
    std::fs::remove_dir_all(cluster.members[1].data_dir())?;
    initdb(&cluster)?;
    let before = fingerprint(&cluster.members[1].volume())?;
    cluster.members[1].start()?;
    wait_until("status reports the cause", WAIT_TIMEOUT, || {
        match cluster.ctl(&["status", "--verbose"]) {
            Ok(expected) if expected.contains(sentence) => Ok(()),
            seen => Err(format!("{seen:?}")),
        }
    })?;
    ensure!(
        fingerprint(&cluster.members[1].volume())? == before,
        "the directory changed"
    );
    cluster.wait_streaming(1, WAIT_TIMEOUT)?;
    cluster.finish_with(&["postgres", "rejoin"])
}
