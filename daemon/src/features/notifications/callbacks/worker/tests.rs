//! Tests with real child processes: arguments, environment, timeouts and statistics.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use cluster_core::base::lease::BootTime;
use cluster_core::{Epoch, TimelineId};

use super::*;
use crate::features::notifications::callbacks::{Callbacks, ServerObservation, ServerState};

/// The timeout of every wait in these tests.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);
/// A limit that no test reaches by accident.
const LONG: Duration = Duration::from_secs(60);

/// A callback script in a temporary directory, and the shutdown signal.
struct Fixture {
    dir: tempfile::TempDir,
    stop: watch::Sender<bool>,
    callbacks: Callbacks,
}

fn fixed_clock() -> BootTime {
    BootTime(Duration::from_secs(7))
}

impl Fixture {
    /// Runs `script` through `/bin/sh` for `kind`, with its directory in `$HERE`. The file is not
    /// executed directly, because another test's fork may still hold it open for writing
    /// (`ETXTBSY`).
    fn new(kind: Kind, script: &str, time_limit: Duration) -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("told");
        let here = dir.path().display();
        fs::write(&path, format!("HERE={here}\n{script}\n")).expect("written");
        let command = ["/bin/sh", &path.display().to_string(), "first"];
        Fixture::with(dir, kind, &command, time_limit)
    }

    fn with(dir: tempfile::TempDir, kind: Kind, command: &[&str], time_limit: Duration) -> Fixture {
        let program = CallbackCommand {
            command: command
                .iter()
                .map(|&argument| argument.to_owned())
                .collect(),
            time_limit,
        };
        let stop = watch::Sender::new(false);
        let context = CallbackContext {
            cluster: "main".parse().expect("a name"),
            me: "m1".parse().expect("a name"),
            clock: fixed_clock,
        };
        let programs = BTreeMap::from([(kind, program)]);
        let callbacks = Callbacks::start(&context, programs, &stop.subscribe()).expect("threads");
        Fixture {
            dir,
            stop,
            callbacks,
        }
    }

    fn observe(&self, server: ServerState) {
        self.callbacks.observe(&ServerObservation {
            server,
            is_restarting: false,
            epoch: Epoch(4),
            timeline: Some(TimelineId(2)),
        });
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(name)).unwrap_or_default()
    }

    /// Waits until the statistics satisfy `holds`, and prints them on timeout.
    async fn wait(&self, what: &str, holds: impl Fn(&CallbackStats) -> bool) -> CallbackStats {
        let seen = || self.callbacks.stats().remove(0);
        let wait = async {
            while !holds(&seen()) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let waited = timeout(TEST_TIMEOUT, wait).await;
        assert!(waited.is_ok(), "{what}: {:?}", seen());
        seen()
    }

    /// Waits until the file contains a complete line, and returns it.
    async fn line(&self, name: &str) -> String {
        let wait = async {
            while !self.file(name).ends_with('\n') {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let waited = timeout(TEST_TIMEOUT, wait).await;
        assert!(waited.is_ok(), "{name} has no line");
        self.file(name).trim().to_owned()
    }
}

fn is_alive(pid: &str) -> bool {
    let stat = fs::read_to_string(Path::new("/proc").join(pid).join("stat")).unwrap_or_default();
    // The state follows the parenthesized name. A zombie counts as dead.
    let state = stat.rsplit_once(") ").map(|(_, rest)| rest.to_owned());
    state.is_some_and(|state| !state.starts_with('Z'))
}

async fn wait_for_exit(pid: &str) {
    let wait = async {
        while is_alive(pid) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(
        timeout(TEST_TIMEOUT, wait).await.is_ok(),
        "process {pid} is still running"
    );
}

const STANDBY: ServerState = ServerState::Standby { started_unix_ms: 1 };
const PRIMARY: ServerState = ServerState::Primary {
    started_unix_ms: 1,
    is_open: true,
};

#[tokio::test]
async fn hook_gets_patroni_arguments_and_no_daemon_environment() {
    let script =
        "echo \"$*\" > $HERE/arguments; env > $HERE/environment; echo said; echo wrong >&2";
    let fixture = Fixture::new(Kind::OnStart, script, LONG);
    fixture.observe(STANDBY);
    let stats = fixture
        .wait("the callback succeeds", |stats| stats.succeeded == 1)
        .await;
    assert_eq!(fixture.file("arguments"), "first on_start replica main\n");
    let environment = fixture.file("environment");
    for line in [
        "CLUSTERD_CLUSTER=main",
        "CLUSTERD_MEMBER=m1",
        "CLUSTERD_ACTION=on_start",
        "CLUSTERD_ROLE=replica",
        "CLUSTERD_EPOCH=4",
        "CLUSTERD_TIMELINE=2",
    ] {
        assert!(
            environment.lines().any(|actual| actual == line),
            "{environment}"
        );
    }
    assert!(!environment.contains("CARGO"), "{environment}");
    let last = stats.last.expect("the callback has run");
    assert!(last.succeeded && last.at == fixed_clock(), "{last:?}");
}

#[tokio::test]
async fn hung_hook_is_killed_with_children_and_latest_call_runs() {
    let script = "case $3 in primary) sleep 1000 & echo $! > $HERE/child; wait;; \
                  *) echo $3 >> $HERE/after;; esac";
    let limit = Duration::from_secs(1);
    let fixture = Fixture::new(Kind::OnRoleChange, script, limit);
    fixture.observe(STANDBY);
    fixture.observe(PRIMARY);
    let child = fixture.line("child").await;
    assert!(is_alive(&child));
    // Two more calls arrive while it hangs; only the latest runs.
    fixture.observe(ServerState::Down);
    fixture.observe(STANDBY);
    let stats = fixture
        .wait("the latest call runs", |stats| stats.succeeded == 1)
        .await;
    wait_for_exit(&child).await;
    assert_eq!(fixture.file("after"), "replica\n", "demoted was replaced");
    let counts = (stats.failed, stats.timed_out, stats.replaced);
    assert_eq!(counts, (0, 1, 1), "{stats:?}");
}

#[tokio::test]
async fn hook_failures_and_spawn_errors_are_recorded() {
    let fixture = Fixture::new(Kind::OnStart, "exit 3", LONG);
    fixture.observe(STANDBY);
    let stats = fixture
        .wait("the callback fails", |stats| stats.failed == 1)
        .await;
    let text = stats.last.expect("the callback has run").text;
    assert!(text.contains("exit status: 3"), "{text}");
    let dir = tempfile::tempdir().expect("a directory");
    let fixture = Fixture::with(dir, Kind::OnStart, &["/nowhere/told"], LONG);
    fixture.observe(STANDBY);
    let stats = fixture
        .wait("the callback fails to start", |stats| stats.failed == 1)
        .await;
    let text = stats.last.expect("the callback has run").text;
    assert!(text.contains("could not start"), "{text}");
}

#[tokio::test]
async fn hook_background_process_is_not_awaited_and_output_is_bounded() {
    let script = "(echo $$ >/dev/null; sleep 1000) & echo $! > $HERE/child; \
                  yes | head -c 1000000; exit 0";
    let fixture = Fixture::new(Kind::OnStart, script, LONG);
    fixture.observe(STANDBY);
    fixture
        .wait("the callback succeeds", |stats| stats.succeeded == 1)
        .await;
    let child = fixture.line("child").await;
    assert!(is_alive(&child), "the background process keeps running");
    let pid = child.parse().ok().and_then(Pid::from_raw).expect("a pid");
    rustix::process::kill_process(pid, Signal::KILL).expect("killed");
    let mut output = Vec::new();
    let buffer = Mutex::new(&mut output);
    let flood = vec![b'y'; 3 * OUTPUT_LIMIT];
    capture_output(Some(&flood[..]), &buffer).await;
    assert_eq!(output.len(), OUTPUT_LIMIT);
}

#[tokio::test]
async fn before_stop_is_awaited_until_timeout_and_killed_on_fence() {
    let script = "test -e $HERE/quick && exit 1; echo $$ > $HERE/pid; sleep 1000";
    let fixture = Fixture::new(Kind::BeforeStop, script, LONG);
    fixture.callbacks.before_stop().await;
    assert_eq!(
        fixture.callbacks.stats()[0].last,
        None,
        "the callback is skipped while no server is running"
    );
    fixture.observe(PRIMARY);
    fs::write(fixture.dir.path().join("quick"), "").expect("written");
    fixture.callbacks.before_stop().await;
    let stats = fixture.callbacks.stats().remove(0);
    assert_eq!((stats.failed, stats.is_running), (1, false), "{stats:?}");

    fs::remove_file(fixture.dir.path().join("quick")).expect("removed");
    let pid = tokio::select! {
        () = fixture.callbacks.before_stop() => panic!("the callback should still be running"),
        pid = fixture.line("pid") => pid,
    };
    wait_for_exit(&pid).await;
    let stats = fixture
        .wait("the result is recorded", |stats| stats.failed == 2)
        .await;
    assert!(
        stats
            .last
            .expect("the callback has run")
            .text
            .contains("killed")
    );
}

#[tokio::test]
async fn pre_promote_allows_promotion_only_on_success() {
    let script = "test -e $HERE/allowed";
    let fixture = Fixture::new(Kind::PrePromote, script, LONG);
    assert!(!fixture.callbacks.pre_promote().await, "no server was seen");
    fixture.observe(STANDBY);
    assert!(!fixture.callbacks.pre_promote().await);
    fs::write(fixture.dir.path().join("allowed"), "").expect("written");
    assert!(fixture.callbacks.pre_promote().await);
    let hangs = Fixture::new(Kind::PrePromote, "sleep 1000", Duration::from_secs(1));
    hangs.observe(STANDBY);
    assert!(!hangs.callbacks.pre_promote().await, "killed at its limit");
    assert!(
        Callbacks::default().pre_promote().await,
        "no callback is configured"
    );
}

#[tokio::test]
async fn before_stop_returns_at_timeout() {
    let fixture = Fixture::new(Kind::BeforeStop, "sleep 1000", Duration::from_secs(1));
    fixture.observe(PRIMARY);
    let begin = Instant::now();
    fixture.callbacks.before_stop().await;
    assert!(begin.elapsed() < TEST_TIMEOUT, "{:?}", begin.elapsed());
    let stats = fixture
        .wait("the result is recorded", |stats| stats.timed_out == 1)
        .await;
    assert_eq!((stats.succeeded, stats.failed), (0, 0));
}

#[tokio::test]
async fn daemon_shutdown_leaves_no_hook_running() {
    let fixture = Fixture::new(Kind::OnStart, "echo $$ > $HERE/pid; sleep 1000", LONG);
    fixture.observe(STANDBY);
    let pid = fixture.line("pid").await;
    fixture.stop.send_replace(true);
    fixture.callbacks.join().await;
    wait_for_exit(&pid).await;
}
