//! Callbacks: their arguments, order and time limits.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

use crate::drill::{Drill, LONGEST_OUTAGE};

/// Records its arguments in one file per member, then hangs with a child process if a marker file
/// exists.
const PROGRAM: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit 1
echo "$1 $2 $3 $CLUSTERD_EPOCH $CLUSTERD_TIMELINE $(id -un)" >> "told-$CLUSTERD_MEMBER"
if [ -e "hang-$1-$2" ]; then
    sleep 1000 &
    echo "$!" >> "pids"
    wait
fi
"#;

/// The directory with the callback script and its records.
struct Recorder(tempfile::TempDir);

impl Recorder {
    fn new() -> Result<Recorder> {
        let dir = tempfile::tempdir()?;
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777))?;
        let program = dir.path().join("program");
        fs::write(&program, PROGRAM)?;
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
        Ok(Recorder(dir))
    }

    fn config(&self) -> String {
        let program = self.0.path().join("program");
        let names = [
            "on_start",
            "on_stop",
            "on_restart",
            "on_role_change",
            "on_reload",
            "post_activate",
            "before_stop",
        ];
        let tables = names.map(|name| {
            format!(
                "\n[callbacks.{name}]\ncommand = [\"{}\"]\ntime_limit = \"2s\"\n",
                program.display()
            )
        });
        tables.concat()
    }

    fn read(&self, file: &str) -> Vec<String> {
        let text = fs::read_to_string(self.0.path().join(file)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// The action and role of every callback on this member.
    fn calls(&self, cluster: &Cluster, member: usize) -> Vec<String> {
        let lines = self.read(&format!("told-{}", cluster.members[member].name));
        let short = lines.iter().map(|line| {
            let words: Vec<&str> = line.split(' ').take(2).collect();
            words.join(" ")
        });
        short.collect()
    }

    /// Waits until the calls from index `from` include all of these.
    fn wait(&self, cluster: &Cluster, member: usize, from: usize, all: &[&str]) -> Result<()> {
        wait_until("the callbacks are called", WAIT_TIMEOUT, || {
            let calls = self.calls(cluster, member);
            let new = calls.get(from..).unwrap_or_default();
            if all.iter().all(|one| new.iter().any(|it| it == one)) {
                Ok(())
            } else {
                Err(format!("{new:?}, not {all:?}"))
            }
        })
    }

    fn hang(&self, callback: &str) -> Result<()> {
        Ok(fs::write(
            self.0.path().join(format!("hang-{callback}")),
            "",
        )?)
    }

    fn heal(&self, callback: &str) -> Result<()> {
        Ok(fs::remove_file(
            self.0.path().join(format!("hang-{callback}")),
        )?)
    }
}

/// `/proc/PID/stat` of a running process. A zombie counts as ended.
fn alive(pid: &str) -> Option<String> {
    let stat = fs::read_to_string(Path::new("/proc").join(pid).join("stat")).ok()?;
    let state = stat.rsplit_once(") ").map(|(_, rest)| rest.to_owned())?;
    (!state.starts_with('Z')).then_some(stat)
}

/// Queries one member, because callback results are known only locally.
fn ask_one(cluster: &Cluster, member: usize, words: &[String]) -> Result<String> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let mut command = cluster.ctl_command(&words)?;
    command.env("CLUSTERCTL_ENDPOINTS", cluster.members[member].grpc());
    let output = command.output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn metric(cluster: &Cluster, member: usize, callback: &str, outcome: &str) -> Result<f64> {
    let text = cluster.get(member, "/metrics")?.body;
    let wanted = [
        format!("callback=\"{callback}\""),
        format!("outcome=\"{outcome}\""),
    ];
    let line = text.lines().find(|line| {
        line.starts_with("clusterd_callback_total{") && wanted.iter().all(|it| line.contains(it))
    });
    let value = line.and_then(|line| line.rsplit(' ').next());
    Ok(value.map(str::parse).transpose()?.unwrap_or(-1.0))
}

/// Start, restart, reload, a switchover with a hanging callback on the old primary, one that
/// `before_stop` delays until its limit, and a failover. Every callback runs and none blocks the
/// cluster.
#[test]
fn callbacks_run_on_role_changes_and_a_hung_one_blocks_nothing() -> Result<()> {
    let recorder = Recorder::new()?;
    let mut cluster = ClusterBuilder::new("callbacks")
        .config(&recorder.config())
        .start()?;
    let drill = Drill::begin(&cluster)?;
    let first = drill.primary;
    let [second, third] = [(first + 1) % 3, (first + 2) % 3];
    let name = |member: usize| cluster.members[member].name.clone();
    let names = [name(0), name(1), name(2)];
    let begun = [
        "on_start replica",
        "on_role_change primary",
        "post_activate primary",
    ];
    recorder.wait(&cluster, first, 0, &begun)?;
    recorder.wait(&cluster, third, 0, &["on_start replica"])?;
    let lines = recorder.read(&format!("told-{}", names[first]));
    let line = lines.last().cloned().unwrap_or_default();
    ensure!(
        line.starts_with("post_activate primary callbacks 1 ") && line.ends_with(" postgres"),
        "{line}"
    );

    let from = recorder.calls(&cluster, third).len();
    cluster.ctl(&["restart", &names[third], "--yes"])?;
    cluster.ctl(&["reload", &names[third], "--yes"])?;
    let restarted = [
        "before_stop replica",
        "on_restart replica",
        "on_reload replica",
    ];
    recorder.wait(&cluster, third, from, &restarted)?;
    let calls = recorder.calls(&cluster, third);
    ensure!(
        !calls[from..].iter().any(|it| it.starts_with("on_st")),
        "a restart is neither stop nor start: {calls:?}"
    );
    cluster.wait_replicating(WAIT_TIMEOUT)?;

    // The old primary's `on_stop` callback hangs.
    recorder.hang("on_stop-primary")?;
    let from = [first, second].map(|member| recorder.calls(&cluster, member).len());
    cluster.ctl(&["switchover", "--to", &names[second], "--yes"])?;
    ensure!(drill.wait_takeover(&cluster)? == second);
    let became = ["on_role_change primary", "post_activate primary"];
    recorder.wait(&cluster, second, from[1], &became)?;
    let ceased = [
        "before_stop primary",
        "on_stop primary",
        "on_role_change replica",
    ];
    recorder.wait(&cluster, first, from[0], &ceased)?;
    wait_until("it is killed at its limit", WAIT_TIMEOUT, || {
        match metric(&cluster, first, "on_stop", "timed_out") {
            Ok(1.0) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    let pids = recorder.read("pids");
    ensure!(!pids.is_empty(), "it did not hang");
    wait_until("its children too", WAIT_TIMEOUT, || {
        match pids.iter().find_map(|pid| alive(pid)) {
            Some(stat) => Err(stat),
            None => Ok(()),
        }
    })?;
    for (verb, wanted) in [
        ("status --verbose", "callback-failed"),
        ("explain", "on_stop primary: callback killed"),
    ] {
        let mut words: Vec<String> = verb.split(' ').map(str::to_owned).collect();
        words.extend((verb == "explain").then(|| names[first].clone()));
        let shown = ask_one(&cluster, first, &words)?;
        ensure!(shown.contains(wanted), "{shown}");
    }
    recorder.heal("on_stop-primary")?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;

    // A blocking callback is awaited only until its time limit.
    recorder.hang("before_stop-primary")?;
    cluster.ctl(&["switchover", "--to", &names[first], "--yes"])?;
    ensure!(cluster.wait_other_primary(second, WAIT_TIMEOUT)? == first);
    ensure!(metric(&cluster, second, "before_stop", "timed_out")? == 1.0);
    recorder.heal("before_stop-primary")?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;

    // A failed host runs no callbacks. The new primary's callback hangs, and it serves anyway.
    recorder.hang("on_role_change-primary")?;
    let from = [0, 1, 2].map(|member| recorder.calls(&cluster, member).len());
    cluster.members[first].kill_host()?;
    let new = cluster.wait_other_primary(first, WAIT_TIMEOUT)?;
    recorder.wait(&cluster, new, from[new], &became)?;
    ensure!(recorder.calls(&cluster, first).len() == from[first]);
    cluster.members[first].start()?;
    recorder.wait(&cluster, first, from[first], &["on_start replica"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (history, outage) = drill.end(&cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    let missing = cluster.missing(new, &history)?;
    ensure!(missing.is_empty(), "rows are lost: {missing:?}");
    cluster.finish_with(&["callback-failed"])
}

/// Fails while a file named after the member exists.
const REFUSING: &str = "test ! -e \"$0/refuse-$CLUSTERD_MEMBER\"";

/// If `pre_promote` rejects the best standby, the other one is promoted. If it rejects both, there
/// is no primary until it accepts one.
#[test]
fn member_rejected_by_pre_promote_hook_is_skipped() -> Result<()> {
    let recorder = Recorder::new()?;
    let here = recorder.0.path();
    let config = format!(
        "\n[callbacks.pre_promote]\ncommand = [\"/bin/sh\", \"-c\", '{REFUSING}', \"{}\"]\n",
        here.display()
    );
    let mut cluster = ClusterBuilder::new("refuses").config(&config).start()?;
    let drill = Drill::begin(&cluster)?;
    let first = drill.primary;
    let names: Vec<String> = cluster.members.iter().map(|it| it.name.clone()).collect();
    let [left, right] = [(first + 1) % 3, (first + 2) % 3];
    let refuse = |member: usize| fs::write(here.join(format!("refuse-{}", names[member])), "");
    let allow = |member: usize| fs::remove_file(here.join(format!("refuse-{}", names[member])));
    refuse(left)?;
    cluster.members[first].kill_host()?;
    ensure!(drill.wait_takeover(&cluster)? == right);
    cluster.members[first].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;

    refuse(first)?;
    cluster.members[right].kill_host()?;
    wait_until("both have refused", WAIT_TIMEOUT, || {
        let history = cluster
            .ctl(&["history", "--verbose"])
            .map_err(|error| format!("{error:#}"))?;
        match history.matches("pre_promote refused it").count() {
            times if times >= 2 => Ok(()),
            _ => Err(history),
        }
    })?;
    ensure!(cluster.primaries().is_empty(), "{}", cluster.describe());
    allow(left)?;
    ensure!(cluster.wait_other_primary(right, WAIT_TIMEOUT)? == left);
    cluster.members[right].start()?;
    drill.end_complete(&cluster)?;
    cluster.finish_with(&["callback-failed"])
}

/// `before_stop` takes longer than `probe_limit`. No write probe runs meanwhile, which must not
/// count as a disk failure.
#[test]
fn slow_before_stop_hook_causes_no_failover() -> Result<()> {
    let config = "\n[callbacks.before_stop]\ncommand = [\"/bin/sh\", \"-c\", \"sleep 7\"]\ntime_limit = \"15s\"\n";
    let cluster = ClusterBuilder::new("long-stop").config(config).start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let target = cluster.members[(primary + 1) % 3].name.clone();
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let begin = clock();
    cluster.ctl(&["switchover", "--to", &target, "--yes"])?;
    let took = clock() - begin;
    ensure!(
        took > Duration::from_secs(7),
        "{took:?}: it was not prepared"
    );
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == (primary + 1) % 3);
    let history = cluster.ctl(&["history", "--verbose"])?;
    ensure!(!history.contains("does not work"), "{history}");
    cluster.finish()
}
