//! Tests fencing against real PostgreSQL: no process survives the deadline, whichever component
//! died. Each case runs with and without a cgroup.
#![allow(missing_docs)]

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support::*;
use clusterd_guard::clock;
use clusterd_guard::connection::{Error, GuardConnection};
use clusterd_guard::processes::has_ended;
use clusterd_guard::protocol::{Event, Exit, Granted, RefusalCode, Request, StopMode};

/// Upper bound on the kill latency: generous, but far below the 15 s for which an orphaned backend
/// keeps committing.
const KILL_BOUND: Duration = Duration::from_millis(1500);

fn refused(result: Result<impl std::fmt::Debug, Error>) -> RefusalCode {
    match result {
        Err(Error::Refused(refusal)) => refusal.code,
        other => panic!("not refused: {other:?}"),
    }
}

fn a_crashed_postmaster_leaves_no_computing_orphan(cgroup: &'static str) {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let guard = TestGuard::start(&scratch, &data, cgroup);
    let mut connection = guard.connect();
    let started = start_primary(&mut connection, &data, &scratch, 4, Duration::from_secs(20));
    let (mut client, backend) = start_orphan_maker(&scratch.0);
    let armed = connection
        .arm(arm(started.set_id, 4, Duration::from_secs(25)))
        .expect("armed");
    // Unless killed, the backend would keep committing until its procedure ends.
    connection.call(Request::Subscribe).expect("subscribed");
    send(started.postmaster.pid, "KILL");
    let exited = connection.next_event(LIMIT).expect("an event");
    std::assert_matches!(exited, Event::PostmasterExited(postmaster) if postmaster.exit == Exit::Signal(9));
    wait_until("the set is empty", || match connection.next_event(LIMIT) {
        Ok(Event::SetEmpty { set_id }) if set_id == started.set_id => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert!(
        clock::boottime_ns() < armed.kill_at_ns,
        "the guard must not wait for the deadline"
    );
    assert!(!is_alive(backend), "the computing backend is gone");
    assert_eq!(processes_in(&data), Vec::<i32>::new());
    let status = connection.status().expect("status");
    assert!(status.empty && status.processes == 0, "{status:?}");
    assert_eq!(status.burnt_epoch, Some(4), "a crash ends the epoch");
    client.wait().expect("psql ends");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn postmaster_crash_leaves_no_busy_orphan_with_cgroup() {
    a_crashed_postmaster_leaves_no_computing_orphan("auto");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn postmaster_crash_leaves_no_busy_orphan_without_cgroup() {
    a_crashed_postmaster_leaves_no_computing_orphan("none");
}

fn at_the_deadline_everything_is_killed_and_the_epoch_is_burnt(cgroup: &'static str) {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let guard = TestGuard::start(&scratch, &data, cgroup);
    let mut connection = guard.connect();
    let started = start_primary(&mut connection, &data, &scratch, 7, Duration::from_secs(20));
    let (mut client, _) = start_orphan_maker(&scratch.0);
    let hello = connection.hello().expect("hello");
    if cgroup == "auto" {
        assert_eq!(hello.cgroup, Granted::Yes, "this machine has cgroup v2");
    }
    assert_eq!(
        refused(connection.arm(arm(started.set_id, 8, LIMIT))),
        RefusalCode::WrongEpoch
    );
    // The deadline only moves forward. The guard replies with the one in force.
    let early = arm(started.set_id, 7, Duration::from_millis(200));
    let in_force = connection.arm(early).expect("answered");
    assert!(
        in_force.kill_at_ns > early.kill_at_ns + 5_000_000_000,
        "{in_force:?}"
    );
    let report = wait_until("the deadline", || {
        let status = connection.status().map_err(|error| format!("{error:?}"))?;
        status
            .last_kill
            .clone()
            .filter(|_| status.empty)
            .ok_or_else(|| format!("{status:?}"))
    });
    assert_eq!(report.reason, "deadline");
    assert!(report.verified && report.killed >= 3, "{report:?}");
    assert!(
        report.begin_ns >= in_force.kill_at_ns,
        "killed before the deadline: {report:?}"
    );
    let late = Duration::from_nanos(report.end_ns - in_force.kill_at_ns);
    assert!(late < KILL_BOUND, "verified {late:?} after the deadline");
    println!(
        "MEASURED cgroup={cgroup} probe={:?}us deadline to begin={}us begin to verified={}us of {}",
        hello.kill_latency_us,
        (report.begin_ns - in_force.kill_at_ns) / 1000,
        (report.end_ns - report.begin_ns) / 1000,
        report.killed
    );
    assert_eq!(processes_in(&data), Vec::<i32>::new());
    client.wait().expect("psql ends");
    // The epoch is unusable for every later process set, but a newer epoch is accepted.
    let again = start_standby(&mut connection, &data, &scratch);
    assert!(again.set_id > started.set_id);
    for epoch in [6, 7] {
        let refusal = refused(connection.arm(arm(again.set_id, epoch, LIMIT)));
        assert_eq!(refusal, RefusalCode::EpochBurnt);
    }
    let old = refused(connection.arm(arm(started.set_id, 8, LIMIT)));
    assert_eq!(old, RefusalCode::NoSuchSet);
    connection
        .arm(arm(again.set_id, 8, LIMIT))
        .expect("a newer epoch");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn deadline_kills_all_and_fences_epoch_with_cgroup() {
    at_the_deadline_everything_is_killed_and_the_epoch_is_burnt("auto");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn deadline_kills_all_and_fences_epoch_without_cgroup() {
    at_the_deadline_everything_is_killed_and_the_epoch_is_burnt("none");
}

/// Not a test: the child process of `a_dead_or_frozen_client_changes_nothing`.
#[test]
#[ignore = "run by another test as a process of its own"]
fn client_process() {
    let Ok(directory) = std::env::var("GUARD_TEST_CLIENT") else {
        return;
    };
    let scratch = std::mem::ManuallyDrop::new(Scratch(directory.into()));
    let socket = scratch.path("guard.sock");
    let mut connection = GuardConnection::connect(&socket, LIMIT).expect("the guard listens");
    let data = scratch.path("data");
    let started = start_primary(&mut connection, &data, &scratch, 1, Duration::from_secs(20));
    let armed = connection
        .arm(arm(started.set_id, 1, Duration::from_secs(21)))
        .expect("armed");
    fs::write(scratch.path("armed.new"), armed.kill_at_ns.to_string())
        .expect("the deadline is written");
    fs::rename(scratch.path("armed.new"), scratch.path("armed")).expect("the file is renamed");
    loop {
        std::thread::park();
    }
}

fn a_dead_or_frozen_client_changes_nothing(cgroup: &'static str, signal: &str) {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let guard = TestGuard::start(&scratch, &data, cgroup);
    let mut client = Command::new(std::env::current_exe().expect("this test"))
        .args(["--ignored", "--exact", "fencing::client_process"])
        .env("GUARD_TEST_CLIENT", &scratch.0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .expect("the client starts");
    let kill_at_ns: u64 = wait_until("the client has armed", || {
        let text = fs::read_to_string(scratch.path("armed")).map_err(|error| error.to_string())?;
        text.parse().map_err(|_| text)
    });
    send(i32::try_from(client.id()).expect("a pid fits"), signal);
    // PostgreSQL keeps serving until the deadline, and no process survives it.
    try_sql(&scratch.0, "create table still_here()").expect("a write before the deadline");
    assert!(clock::boottime_ns() < kill_at_ns);
    // Send no requests meanwhile, so that only the guard's own timer can wake it.
    wait_until("PostgreSQL is gone", || match processes_in(&data) {
        list if list.is_empty() => Ok(()),
        list => Err(format!("{list:?}")),
    });
    let mut connection = guard.connect();
    let report = wait_until("the deadline", || {
        let status = connection.status().map_err(|error| format!("{error:?}"))?;
        status
            .last_kill
            .clone()
            .filter(|_| status.empty)
            .ok_or_else(|| format!("{status:?}"))
    });
    assert!(
        report.begin_ns >= kill_at_ns && report.reason == "deadline",
        "{report:?}"
    );
    assert!(
        report.end_ns - kill_at_ns < clock::nanoseconds(KILL_BOUND),
        "{report:?}"
    );
    assert_eq!(processes_in(&data), Vec::<i32>::new());
    client.kill().expect("our child");
    client.wait().expect("our child");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn a_killed_client_changes_nothing() {
    a_dead_or_frozen_client_changes_nothing("auto", "KILL");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn a_frozen_client_changes_nothing() {
    a_dead_or_frozen_client_changes_nothing("none", "STOP");
}

fn a_dead_guard_takes_postgres_with_it(cgroup: &'static str) {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let mut guard = TestGuard::start(&scratch, &data, cgroup);
    let mut connection = guard.connect();
    start_primary(&mut connection, &data, &scratch, 1, LIMIT);
    assert!(!processes_in(&data).is_empty());
    guard.kill();
    let begin = clock::boottime();
    wait_until("PostgreSQL is gone", || match processes_in(&data) {
        list if list.is_empty() => Ok(()),
        list => Err(format!("{list:?}")),
    });
    println!(
        "MEASURED cgroup={cgroup} guard killed to PostgreSQL gone: {:?}",
        clock::boottime() - begin
    );
    drop(guard);
    let guard = TestGuard::start(&scratch, &data, cgroup);
    assert!(guard.connect().status().expect("status").empty);
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn postgres_dies_with_guard_with_cgroup() {
    a_dead_guard_takes_postgres_with_it("auto");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn postgres_dies_with_guard_without_cgroup() {
    a_dead_guard_takes_postgres_with_it("none");
}

fn a_new_guard_kills_left_overs_before_it_says_empty(cgroup: &'static str) {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let mut guard = TestGuard::start(&scratch, &data, cgroup);
    let mut connection = guard.connect();
    let started = start_primary(&mut connection, &data, &scratch, 1, LIMIT);
    let (mut client, backend) = start_orphan_maker(&scratch.0);
    // A stopped postmaster and a stopped backend do not react to the parent-death signal.
    send(started.postmaster.pid, "STOP");
    send(backend, "STOP");
    guard.kill();
    assert!(is_alive(started.postmaster.pid) && is_alive(backend));
    drop(guard);
    let guard = TestGuard::start(&scratch, &data, cgroup);
    assert!(
        !is_alive(started.postmaster.pid) && !is_alive(backend),
        "{}",
        guard.log_text()
    );
    let status = guard.connect().status().expect("status");
    assert!(status.empty, "{status:?}");
    client.wait().expect("psql ends");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn new_guard_kills_orphans_before_reporting_empty_with_cgroup() {
    a_new_guard_kills_left_overs_before_it_says_empty("auto");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn new_guard_kills_orphans_before_reporting_empty_without_cgroup() {
    a_new_guard_kills_left_overs_before_it_says_empty("none");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn requested_kill_is_verified_and_idempotent() {
    for cgroup in ["auto", "none"] {
        let scratch = Scratch::new();
        let data = scratch.data("data");
        let guard = TestGuard::start(&scratch, &data, cgroup);
        let mut connection = guard.connect();
        start_primary(&mut connection, &data, &scratch, 3, LIMIT);
        let report = connection.kill("the test").expect("killed");
        assert!(report.verified && report.killed >= 3, "{report:?}");
        // The guard replies once no process can run any more. The kernel may still be freeing their
        // memory.
        assert!(processes_in(&data).into_iter().all(has_ended));
        wait_until("the set is empty", || {
            let status = connection.status().map_err(|error| format!("{error:?}"))?;
            status.empty.then_some(()).ok_or(format!("{status:?}"))
        });
        assert_eq!(processes_in(&data), Vec::<i32>::new());
        println!(
            "MEASURED cgroup={cgroup} order to verified={}us of {}",
            (report.end_ns - report.begin_ns) / 1000,
            report.killed
        );
        let again = connection.kill("the test").expect("killed again");
        assert!(again.verified && again.killed == 0, "{again:?}");
        let status = connection.status().expect("status");
        assert!(status.empty && status.burnt_epoch == Some(3), "{status:?}");
    }
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn a_clean_stop_leaves_the_epoch_usable_and_an_immediate_one_does_not() {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let guard = TestGuard::start(&scratch, &data, "auto");
    let mut connection = guard.connect();
    let first = start_primary(&mut connection, &data, &scratch, 2, LIMIT);
    stop_postgres(&mut connection, first.set_id);
    assert_eq!(connection.status().expect("status").burnt_epoch, None);
    let second = start_primary(&mut connection, &data, &scratch, 2, LIMIT);
    let stop = Request::Stop {
        set_id: second.set_id,
        mode: StopMode::Immediate,
    };
    connection.call(stop).expect("stop");
    wait_until("the set is empty", || {
        let status = connection.status().map_err(|error| format!("{error:?}"))?;
        if status.empty {
            Ok(())
        } else {
            Err(format!("{status:?}"))
        }
    });
    assert_eq!(connection.status().expect("status").burnt_epoch, Some(2));
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn promotion_needs_an_armed_deadline() {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let guard = TestGuard::start(&scratch, &data, "auto");
    let mut connection = guard.connect();
    let started = start_standby(&mut connection, &data, &scratch);
    let promote = |epoch| Request::Promote {
        set_id: started.set_id,
        epoch,
    };
    assert_eq!(refused(connection.call(promote(1))), RefusalCode::NotArmed);
    connection
        .arm(arm(started.set_id, 1, LIMIT))
        .expect("armed");
    assert_eq!(refused(connection.call(promote(2))), RefusalCode::NotArmed);
    let pid = started.postmaster.pid;
    let answer = connection.call(promote(1)).expect("promoted");
    assert_eq!(answer, clusterd_guard::protocol::Answer::Signalled { pid });
}

/// The files that a process has open.
fn open_files(pid: i32) -> Vec<String> {
    let entries = fs::read_dir(format!("/proc/{pid}/fd")).expect("the process exists");
    let targets = entries
        .flatten()
        .flat_map(|entry| fs::read_link(entry.path()));
    targets.map(|path| path.display().to_string()).collect()
}

fn fencing_works_on_linux_4_18(cgroup: &'static str) {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let start = || TestGuard::start_as(old_kernel::guard(&scratch), &scratch, &data, cgroup, &[]);
    let mut guard = start();
    let mut connection = guard.connect();
    let hello = connection.hello().expect("hello");
    assert_eq!(hello.cgroup == Granted::Yes, cgroup == "auto", "{hello:?}");
    let files = open_files(guard.pid());
    let is_unwanted = |file: &String| file == old_kernel::LEAKED || file.ends_with("cgroup.kill");
    assert!(!files.iter().any(is_unwanted), "{files:?}");

    start_primary(&mut connection, &data, &scratch, 1, Duration::from_secs(20));
    let (mut client, backend) = start_orphan_maker(&scratch.0);
    let report = wait_until("the deadline", || {
        let status = connection.status().map_err(|error| format!("{error:?}"))?;
        let report = status.last_kill.clone();
        let report = report.filter(|report| status.empty && report.reason == "deadline");
        report.ok_or_else(|| format!("{status:?}"))
    });
    assert!(report.verified && report.killed >= 3, "{report:?}");
    assert!(!is_alive(backend));
    assert_eq!(processes_in(&data), Vec::<i32>::new());
    client.wait().expect("psql ends");

    // A new guard kills processes that did not react to the death of the previous one.
    let started = start_standby(&mut connection, &data, &scratch);
    send(started.postmaster.pid, "STOP");
    guard.kill();
    drop(guard);
    let _guard = start();
    assert_eq!(processes_in(&data), Vec::<i32>::new());
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn fencing_works_on_linux_4_18_with_cgroup() {
    fencing_works_on_linux_4_18("auto");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn fencing_works_on_linux_4_18_without_cgroup() {
    fencing_works_on_linux_4_18("none");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn sigterm_shuts_postgres_down_cleanly() {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let mut guard = TestGuard::start(&scratch, &data, "auto");
    start_primary(&mut guard.connect(), &data, &scratch, 1, LIMIT);
    let (mut client, _) = start_orphan_maker(&scratch.0);
    send(guard.pid(), "TERM");
    assert!(guard.process.wait().expect("our child").success());
    let control = run(Command::new(bin("pg_controldata"))
        .env("LC_ALL", "C")
        .arg(&data));
    assert!(control.contains(" shut down\n"), "{control}");
    client.wait().expect("psql ends");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn deadline_is_enforced_during_a_shutdown() {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let mut guard = TestGuard::start_with(&scratch, &data, "auto", &["--stop-timeout", "3600"]);
    let mut connection = guard.connect();
    let started = start_primary(&mut connection, &data, &scratch, 1, Duration::from_secs(15));
    send(started.postmaster.pid, "STOP");
    send(guard.pid(), "TERM");
    wait_until("the guard is shutting down", || {
        let status = connection.status().map_err(|error| format!("{error:?}"))?;
        let is_shutting_down = status.is_shutting_down.then_some(());
        is_shutting_down.ok_or_else(|| format!("{status:?}"))
    });
    let renewed = arm(started.set_id, 1, Duration::from_secs(16));
    assert_eq!(connection.arm(renewed).expect("renewed"), renewed);
    let status = wait_until("the guard exits", || match guard.process.try_wait() {
        Ok(Some(status)) => Ok(status),
        other => Err(format!("{other:?}")),
    });
    let log = guard.log_text();
    assert!(status.success() && log.contains("(deadline)"), "{log}");
    assert_eq!(processes_in(&data), Vec::<i32>::new());
}
