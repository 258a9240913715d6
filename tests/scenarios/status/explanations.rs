//! Diagnostics: events without gaps or duplicates, `explain`, and support bundles without secrets.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::config::{PASSWORD, SECRET, TOKEN};
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, holds_for, wait_until};
use serde_json::Value;

use crate::drill::LEASE;
use crate::firewall::wait_leader;

/// `clusterctl events --follow`, read line by line.
struct Follower {
    child: Child,
    events: Arc<Mutex<Vec<Value>>>,
}

impl Follower {
    /// Uses the members as endpoints in this order.
    fn start(cluster: &Cluster, order: &[usize]) -> Result<Self> {
        let mut command = cluster.ctl_command(&["events", "--follow", "-n", "0", "-o", "json"])?;
        let endpoints: Vec<String> = order.iter().map(|it| cluster.members[*it].grpc()).collect();
        command.env("CLUSTERCTL_ENDPOINTS", endpoints.join(","));
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::null()).spawn()?;
        let output = child.stdout.take().context("its output is a pipe")?;
        let events = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&events);
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                let event = serde_json::from_str(&line).unwrap_or(Value::String(line));
                seen.lock().expect("not poisoned").push(event);
            }
        });
        Ok(Self { child, events })
    }

    fn events(&self) -> Vec<Value> {
        self.events.lock().expect("not poisoned").clone()
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        // It ends with the cluster anyway.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn indexes(events: &[Value]) -> Vec<u64> {
    events
        .iter()
        .map(|it| it["index"].as_u64().unwrap_or(0))
        .collect()
}

/// The events up to the pause, if there was one. The sync quorum may change after it.
fn up_to_pause(mut events: Vec<Value>) -> Option<Vec<Value>> {
    let end = events.iter().position(|it| it["what"] == "paused")?;
    events.truncate(end + 1);
    Some(events)
}

#[test]
fn event_stream_survives_member_loss_without_gap_or_duplicate() -> Result<()> {
    let mut cluster = ClusterBuilder::new("events").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let others: Vec<usize> = (0..3).filter(|it| *it != primary).collect();
    // One follows the primary until it fails, the other a member that stays up.
    let moved = Follower::start(&cluster, &[primary, others[0], others[1]])?;
    let stayed = Follower::start(&cluster, &[others[0]])?;
    wait_until("both have begun", WAIT_TIMEOUT, || {
        match (moved.events().len(), stayed.events().len()) {
            (one, other) if one > 0 && other > 0 => Ok(()),
            seen => Err(format!("{seen:?}")),
        }
    })?;
    cluster.members[primary].kill_host()?;
    cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    cluster.members[primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["pause", "--yes", "--reason", "the end"])?;
    wait_until("both have seen the end", WAIT_TIMEOUT, || {
        match [&moved, &stayed].map(|it| up_to_pause(it.events())) {
            [Some(_), Some(_)] => Ok(()),
            [one, other] => Err(format!("{one:?}, {other:?}")),
        }
    })?;
    let history = cluster.ctl(&["history", "-o", "json"])?;
    let history = up_to_pause(serde_json::from_str(&history)?).context("it was paused")?;
    let wanted = indexes(&history);
    ensure!(
        wanted.windows(2).all(|it| it[0] < it[1]),
        "expected one event per entry: {wanted:?}"
    );
    for follower in [&moved, &stayed] {
        let seen = indexes(&up_to_pause(follower.events()).context("seen above")?);
        ensure!(seen == wanted, "{seen:?} instead of {wanted:?}");
    }
    let events = up_to_pause(moved.events()).context("seen above")?;
    let last = events.last().context("there are some")?;
    ensure!(
        last["who"]
            .as_str()
            .is_some_and(|it| it.ends_with(": the end")),
        "{last}"
    );
    cluster.ctl(&["resume"])?;
    cluster.finish()
}

#[test]
fn a_member_explains_why_it_is_not_promotable_and_not_in_sync() -> Result<()> {
    let mut cluster = ClusterBuilder::new("explain").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let index = (primary + 1) % 3;
    let standby = cluster.members[index].name.clone();
    let primary_name = cluster.members[primary].name.clone();
    let wait_explained = |cluster: &Cluster, member: &str, wanted: &[&str]| {
        wait_until(&format!("{member}: {wanted:?}"), WAIT_TIMEOUT, || {
            let output = cluster
                .ctl(&["explain", member])
                .map_err(|it| format!("{it:#}"))?;
            if wanted.iter().all(|it| output.contains(it)) {
                Ok(())
            } else {
                Err(output)
            }
        })
    };
    wait_explained(&cluster, &primary_name, &["is the primary (is-primary)"])?;
    wait_explained(
        &cluster,
        &standby,
        &["failover candidate", "(candidate)", "(confirms)"],
    )?;
    let unknown = cluster.ctl(&["explain", "m9"]);
    let message = unknown
        .err()
        .map(|it| format!("{it:#}"))
        .unwrap_or_default();
    ensure!(
        message.contains("member m9 does not exist (members: m1, m2, m3)"),
        "{message}"
    );
    let set = [
        "settings",
        "set",
        "--member",
        &standby,
        "nosync=true",
        "--yes",
    ];
    cluster.ctl(&set)?;
    wait_explained(
        &cluster,
        &standby,
        &["is not a synchronous standby: ", "nosync"],
    )?;
    cluster.members[index].kill_host()?;
    wait_explained(
        &cluster,
        &standby,
        &["(not-heard)", "is not a failover candidate: is unreachable"],
    )?;
    cluster.members[index].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}

/// A member that leads for the second time has received no reports since its first term.
#[test]
fn a_returning_leader_does_not_overstate_how_long_a_member_is_down() -> Result<()> {
    let mut cluster = ClusterBuilder::new("returning-leader").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let first = wait_leader(&cluster, primary, primary)?;
    let second = 3 - primary - first;
    let status = |cluster: &Cluster| -> Result<Value> {
        let mut command = cluster.ctl_command(&["status", "-o", "json"])?;
        command.env("CLUSTERCTL_ENDPOINTS", cluster.members[primary].grpc());
        Ok(serde_json::from_str(&Host::run(command)?)?)
    };
    let wait_led_by = |cluster: &Cluster, member: usize| {
        let name = cluster.members[member].name.as_str();
        wait_until(&format!("{name} leads"), WAIT_TIMEOUT, || {
            match status(cluster) {
                Ok(status) if status["raft_leader"] == name => Ok(()),
                other => Err(format!("{:?}", other.map(|it| it["raft_leader"].clone()))),
            }
        })
    };
    cluster.members[first].host.freeze()?;
    wait_led_by(&cluster, second)?;
    cluster.members[first].host.thaw()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    // The reports of the first term become clearly older than the loss below.
    std::thread::sleep(2 * LEASE);

    let lost_at = Instant::now();
    cluster.members[second].kill_host()?;
    wait_led_by(&cluster, first)?;
    let lost = cluster.members[second].name.clone();
    holds_for("the downtime is right or unknown", 2 * LEASE, || {
        let status = status(&cluster).map_err(|it| format!("{it:#}"))?;
        let mut members = status["members"].as_array().into_iter().flatten();
        let member = members.find(|it| it["name"] == lost.as_str());
        let age = member.ok_or("the member is not listed")?["report_age_ms"].as_u64();
        let down_for = lost_at.elapsed();
        match age.map(Duration::from_millis) {
            Some(age) if age > down_for + LEASE => Err(format!("{age:?} instead of {down_for:?}")),
            Some(_) | None => Ok(()),
        }
    })?;
    cluster.members[second].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}

/// The file names and contents of a bundle, as one string.
fn unpacked(file: &Path, into: &Path) -> Result<String> {
    std::fs::create_dir(into)?;
    let mut tar = Command::new("tar");
    tar.arg("--zstd").arg("-xf").arg(file).arg("-C").arg(into);
    Host::run(tar)?;
    let mut list = Command::new("sh");
    list.args([
        "-c",
        "cd \"$0\" && find . -type f | sort && find . -type f -exec cat {} +",
    ]);
    Host::run({
        list.arg(into);
        list
    })
}

fn bundle_covers_reachable_members_and_contains_no_secrets(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let lost = (primary + 1) % 3;
    let lost_name = cluster.members[lost].name.clone();
    // A secret that an operator types by mistake ends up in the history and in every member's log.
    let (old_key, key) = ("signing-key-5e81c0a7", "x9-Qz");
    for value in [old_key, key] {
        cluster.ctl(&["settings", "set", &format!("parameters.app.jwt={value}")])?;
    }
    let slip = format!("the password is {PASSWORD}, the token {TOKEN}, the key {old_key}");
    cluster.ctl(&["pause", "--yes", "--reason", &slip])?;
    cluster.ctl(&["resume"])?;
    cluster.members[lost].kill_host()?;
    let file = cluster.folder.join("night.tar.zst");
    let path = file.display().to_string();
    cluster.ctl(&["bundle", &path])?;
    let text = unpacked(&file, &cluster.folder.join("unpacked"))?;
    for member in cluster.members.iter().filter(|it| it.name != lost_name) {
        let files = [
            "status.json",
            "history.json",
            "settings.json",
            "explain.txt",
            "config.toml",
            "clusterd.log",
            "pg_controldata.txt",
        ];
        for name in files {
            let path = format!("./night/members/{}/{name}\n", member.name);
            ensure!(text.contains(&path), "{path} is missing");
        }
    }
    ensure!(
        text.contains(&format!("{lost_name} did not respond")),
        "the lost member is not named"
    );
    ensure!(
        !text.contains(&format!("members/{lost_name}/")),
        "the lost member has files in the bundle"
    );
    for wanted in [
        "Database system identifier",
        "cluster_secret = \"***\"",
        "INFO",
    ] {
        ensure!(text.contains(wanted), "`{wanted}` is missing");
    }
    for secret in [
        TOKEN,
        PASSWORD,
        SECRET,
        old_key,
        key,
        "Mock authentication nonce",
    ] {
        ensure!(!text.contains(secret), "`{secret}` is in it");
    }
    let again = cluster.ctl(&["bundle", &path]);
    let message = again.err().map(|it| format!("{it:#}")).unwrap_or_default();
    ensure!(message.contains("already exists"), "{message}");
    cluster.members[lost].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    Ok(())
}
step!(bundle_covers_reachable_members_and_contains_no_secrets);
