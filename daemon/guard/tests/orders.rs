//! Tests which requests the guard refuses, which clients it serves, and what its children inherit.
#![allow(missing_docs)]

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support::*;
use clusterd_guard::clock;
use clusterd_guard::connection::{Error, GuardConnection};
use clusterd_guard::priority::RAISED_NICE;
use clusterd_guard::protocol::{
    Answer, Exit, Granted, GuardLine, LINE_LIMIT, Outcome, RefusalCode, Request, ToolStop,
};

fn refused(result: Result<impl std::fmt::Debug, Error>) -> RefusalCode {
    match result {
        Err(Error::Refused(refusal)) => refusal.code,
        other => panic!("not refused: {other:?}"),
    }
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn start_requires_standby_own_directory_and_empty_process_set() {
    for cgroup in ["auto", "none"] {
        let scratch = Scratch::new();
        let data = scratch.data("data");
        let other = scratch.data("other");
        let guard = TestGuard::start(&scratch, &data, cgroup);
        let mut connection = guard.connect();
        let request = start_request(&data, &scratch.0);
        let mut start = |request| refused(connection.call(Request::StartPostmaster(request)));
        assert_eq!(start(request.clone()), RefusalCode::NoStandbySignal);
        put_standby_signal(&data);
        put_standby_signal(&other);
        let mut wrong = request.clone();
        wrong.data_dir_ino += 1;
        assert_eq!(start(wrong), RefusalCode::WrongDataDirectory);
        let mut wrong = request.clone();
        wrong.data_dir_dev += 1;
        assert_eq!(start(wrong), RefusalCode::WrongDataDirectory);
        assert_eq!(
            start(start_request(&other, &scratch.0)),
            RefusalCode::WrongDataDirectory
        );
        assert_eq!(
            processes_in(&data),
            Vec::<i32>::new(),
            "nothing was started"
        );
        let started = start_standby(&mut connection, &data, &scratch);
        let again = refused(connection.call(Request::StartPostmaster(request.clone())));
        assert_eq!(again, RefusalCode::SetNotEmpty);
        stop_postgres(&mut connection, started.set_id);
        start_standby(&mut connection, &data, &scratch);
    }
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn exec_failure_is_reported_as_exit_and_output_line() {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let guard = TestGuard::start(&scratch, &data, "auto");
    let mut connection = guard.connect();
    put_standby_signal(&data);
    let mut request = start_request(&data, &scratch.0);
    request.program = "/no/such/postgres".into();
    connection
        .call(Request::StartPostmaster(request))
        .expect("forked");
    let status = wait_until("the process exits", || {
        let status = connection.status().map_err(|error| format!("{error:?}"))?;
        if status.empty {
            Ok(status)
        } else {
            Err(format!("{status:?}"))
        }
    });
    assert_eq!(status.last_exit.expect("an exit").exit, Exit::Code(127));
    let text = fs::read_to_string(scratch.path("postgres.log")).expect("the output");
    assert!(
        text.contains("could not execute the program: No such file"),
        "{text}"
    );
}

/// Starts a PostgreSQL server in `data` without the guard.
fn start_foreign(data: &Path, socket_dir: &Path, name: &str) -> i32 {
    let log = socket_dir.join(format!("{name}.log"));
    run(Command::new("setpriv")
        .args([
            "--reuid=postgres",
            "--regid=postgres",
            "--init-groups",
            "--",
        ])
        .arg(bin("pg_ctl"))
        .args(["start", "-w", "-D"])
        .arg(data)
        .arg("-l")
        .arg(log)
        .arg("-o")
        .arg(format!(
            "-c listen_addresses= -c unix_socket_directories={}",
            socket_dir.display()
        ))
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null()));
    let text = fs::read_to_string(data.join("postmaster.pid")).expect("postmaster.pid");
    text.lines()
        .next()
        .and_then(|line| line.parse().ok())
        .expect("a pid")
}

fn foreign_processes_of_our_directory_are_seen_and_only_they_are_touched(cgroup: &'static str) {
    let scratch = Scratch::new();
    let elsewhere = Scratch::new();
    let data = scratch.data("data");
    let other_data = elsewhere.data("data");
    let other = start_foreign(&other_data, &elsewhere.0, "other");
    let guard = TestGuard::start(&scratch, &data, cgroup);
    let mut connection = guard.connect();
    assert!(
        connection.status().expect("status").empty,
        "a server of another directory must be ignored"
    );
    let foreign = start_foreign(&data, &scratch.0, "foreign");
    let status = connection.status().expect("status");
    assert!(
        status.foreign.contains(&foreign) && !status.foreign.contains(&other),
        "{status:?}"
    );
    assert!(!status.empty && status.processes == 0, "{status:?}");
    put_standby_signal(&data);
    let request = start_request(&data, &scratch.0);
    let refusal = refused(connection.call(Request::StartPostmaster(request)));
    assert_eq!(refusal, RefusalCode::SetNotEmpty);
    match connection.call(Request::KillForeign) {
        Ok(Answer::Killed(report)) => assert!(report.verified && report.killed >= 3, "{report:?}"),
        other => panic!("{other:?}"),
    }
    assert!(!is_alive(foreign));
    assert!(connection.status().expect("status").empty);
    // The guard's own server is not foreign: `KillForeign` affects neither it nor its deadline.
    let started = start_standby(&mut connection, &data, &scratch);
    let armed = connection
        .arm(arm(started.set_id, 1, Duration::from_secs(8)))
        .expect("armed");
    match connection.call(Request::KillForeign) {
        Ok(Answer::Killed(report)) => assert_eq!(report.killed, 0),
        other => panic!("{other:?}"),
    }
    assert!(is_alive(started.postmaster.pid));
    let status = connection.status().expect("status");
    assert!(
        status.foreign.is_empty() && !status.empty && status.processes >= 3,
        "{status:?}"
    );
    // Send no requests meanwhile, so that only the guard's own timer can wake it.
    wait_until("PostgreSQL is gone", || match processes_in(&data) {
        list if list.is_empty() => Ok(()),
        list => Err(format!("{list:?}")),
    });
    let report = wait_until("the deadline still fires", || {
        let status = connection.status().map_err(|error| format!("{error:?}"))?;
        status
            .last_kill
            .clone()
            .filter(|_| status.empty)
            .ok_or_else(|| format!("{status:?}"))
    });
    assert!(
        report.reason == "deadline" && report.begin_ns >= armed.kill_at_ns,
        "{report:?}"
    );
    assert!(
        is_alive(other),
        "a PostgreSQL of another directory survives everything"
    );
    assert!(try_sql(&elsewhere.0, "select 1").is_ok());
    send(other, "QUIT");
    wait_until("the other server exits", || {
        if is_alive(other) {
            Err("alive".to_owned())
        } else {
            Ok(())
        }
    });
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn foreign_processes_are_seen_and_only_they_are_touched_with_a_cgroup() {
    foreign_processes_of_our_directory_are_seen_and_only_they_are_touched("auto");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn foreign_processes_are_seen_and_only_they_are_touched_without_a_cgroup() {
    foreign_processes_of_our_directory_are_seen_and_only_they_are_touched("none");
}

fn descriptors(pid: i32) -> BTreeMap<i32, String> {
    descriptors_if_alive(pid).expect("the process lives")
}

/// Returns `None` if the process has exited.
fn descriptors_if_alive(pid: i32) -> Option<BTreeMap<i32, String>> {
    let list = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    let named = list.flatten().filter_map(|entry| {
        let number = entry.file_name().to_str()?.parse().ok()?;
        let target = fs::read_link(entry.path()).ok()?;
        Some((number, target.display().to_string()))
    });
    Some(named.collect())
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn children_inherit_nothing_but_null_and_the_output_file() {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    // A file for a descriptor that the guard's parent leaks on purpose.
    let leaked = scratch.path("leaked");
    fs::write(&leaked, "").expect("a file");
    let guard = TestGuard::start(&scratch, &data, "auto");
    let mut connection = guard.connect();
    let output = scratch.path("tool.log");
    let request = tool(Path::new("/bin/sleep"), &["60"], &output);
    let (id, pid) = match connection.call(Request::RunTool(request)) {
        Ok(Answer::ToolStarted { id, pid }) => (id, pid),
        other => panic!("{other:?}"),
    };
    wait_until("the tool has called exec", || {
        match fs::read_link(format!("/proc/{pid}/exe")).map_err(|error| error.to_string())? {
            path if path.ends_with("sleep") || path.ends_with("coreutils") => Ok(()),
            path => Err(path.display().to_string()),
        }
    });
    let expected = BTreeMap::from([
        (0, "/dev/null".to_owned()),
        (1, output.display().to_string()),
        (2, output.display().to_string()),
    ]);
    assert_eq!(descriptors(pid), expected);
    let metadata = fs::metadata(&output).expect("the output");
    assert_eq!(
        metadata.uid(),
        account().uid.as_raw(),
        "the output belongs to the user"
    );
    let text = fs::read_to_string(format!("/proc/{pid}/status")).expect("status");
    for name in ["SigBlk:\t", "SigIgn:\t"] {
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .expect("the line");
        let signals = u64::from_str_radix(line, 16).expect("a mask");
        // Signals from 32 up are reserved by the C library.
        assert_eq!(signals & 0x7fff_ffff, 0, "{name}{line}");
    }
    assert_eq!(
        fs::read_to_string(format!("/proc/{pid}/oom_score_adj"))
            .expect("it")
            .trim(),
        "0"
    );
    connection
        .call(Request::StopTool {
            id,
            how: ToolStop::Kill,
        })
        .expect("killed");
    let started = start_standby(&mut connection, &data, &scratch);
    let guards = descriptors(guard.pid());
    assert!(
        guards.values().any(|target| target.starts_with("socket:")),
        "{guards:?}"
    );
    assert!(!descriptors(started.postmaster.pid).is_empty());
    // Some children of the postmaster are short-lived.
    for (pid, held) in processes_in(&data)
        .into_iter()
        .filter_map(|pid| Some((pid, descriptors_if_alive(pid)?)))
    {
        for (number, name) in held {
            assert!(
                !guards
                    .values()
                    .any(|target| *target == name && name.starts_with("socket:"))
            );
            assert!(!name.contains("guard."), "{pid} holds {name}");
            assert!(!name.contains("cgroup"), "{pid} holds {name}");
            assert!(
                !name.starts_with("pipe:") || number > 2,
                "{pid} writes into {name}"
            );
        }
    }
    let scheduling = fs::read_to_string(format!("/proc/{}/stat", started.postmaster.pid));
    let scheduling = scheduling.expect("stat");
    let fields: Vec<&str> = scheduling
        .rsplit_once(')')
        .expect("a stat line")
        .1
        .split_whitespace()
        .collect();
    assert_eq!(fields[38], "0", "policy SCHED_OTHER: {scheduling}");
}

/// Terminates the guard if the test fails.
struct EndOnPanic(i32);

impl Drop for EndOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            send(self.0, "TERM");
        }
    }
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn guard_closes_inherited_file_descriptors() {
    let scratch = Scratch::new();
    let data = scratch.path("data");
    let leaked = scratch.path("leaked");
    let log = fs::File::create(scratch.path("guard.log")).expect("a log");
    let mut child = Command::new("/bin/sh")
        .arg("-c")
        .arg(format!("exec 7>{} ; exec \"$@\"", leaked.display()))
        .arg("sh")
        .arg(env!("CARGO_BIN_EXE_clusterd-guard"))
        .args(["--user", "postgres", "--data-dir"])
        .arg(&data)
        .arg("--socket")
        .arg(scratch.path("guard.sock"))
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .expect("sh");
    let pid = i32::try_from(child.id()).expect("a pid");
    let _end = EndOnPanic(pid);
    wait_until("the guard listens", || {
        let socket = scratch.path("guard.sock");
        GuardConnection::connect(&socket, LIMIT)
            .map(drop)
            .map_err(|error| format!("{error:?}"))
    });
    assert!(leaked.exists());
    assert!(
        !descriptors(pid)
            .values()
            .any(|target| target.contains("leaked"))
    );
    for signal in ["HUP", "INT"] {
        send(pid, signal);
    }
    let hello = GuardConnection::connect(&scratch.path("guard.sock"), LIMIT)
        .and_then(|mut connection| connection.hello())
        .expect("SIGHUP and SIGINT change nothing");
    assert_eq!(hello.pid, pid);
    assert_eq!(hello.real_time_priority, Granted::Yes);
    assert_eq!(hello.memory_lock, Granted::Yes);
    assert!(hello.kill_latency_us.is_some());
    assert_eq!(hello.boot_id, clock::boot_id().expect("a boot id"));
    send(pid, "TERM");
    assert_eq!(child.wait().expect("our child").code(), Some(0));
    assert!(!scratch.path("guard.sock").exists());
    if let Some(path) = hello.cgroup_path {
        assert!(!path.exists(), "the cgroup must be removed");
    }
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn sigterm_stops_postgres_before_the_guard_ends() {
    for cgroup in ["auto", "none"] {
        let scratch = Scratch::new();
        let data = scratch.data("data");
        let mut guard = TestGuard::start_with(&scratch, &data, cgroup, &["--stop-timeout", "1"]);
        let mut connection = guard.connect();
        start_primary(&mut connection, &data, &scratch, 1, LIMIT);
        let (mut client, backend) = start_orphan_maker(&scratch.0);
        send(backend, "STOP");
        let request = tool(Path::new("/bin/sleep"), &["60"], &scratch.path("tool.log"));
        let pid = match connection.call(Request::RunTool(request)) {
            Ok(Answer::ToolStarted { pid, .. }) => pid,
            other => panic!("{other:?}"),
        };
        send(guard.pid(), "TERM");
        let status = guard.process.wait().expect("our child");
        assert_eq!(
            (status.code(), status.signal()),
            (Some(0), None),
            "{}",
            guard.log_text()
        );
        assert_eq!(processes_in(&data), Vec::<i32>::new());
        assert!(!is_alive(pid) && !is_alive(backend));
        let log = guard.log_text();
        assert!(log.contains("requested an immediate shutdown"), "{log}");
        client.wait().expect("psql ends");
    }
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn tools_run_as_the_user_and_are_reported() {
    for cgroup in ["auto", "none"] {
        let scratch = Scratch::new();
        let data = scratch.path("data");
        let guard = TestGuard::start(&scratch, &data, cgroup);
        let mut connection = guard.connect();
        let text = data.display().to_string();
        let request = tool(
            &bin("initdb"),
            &["-N", "-D", &text],
            &scratch.path("initdb.log"),
        );
        let run = |connection: &mut GuardConnection, request| match connection
            .call(Request::RunTool(request))
        {
            Ok(Answer::ToolStarted { id, pid }) => (id, pid),
            other => panic!("{other:?}"),
        };
        let end_of = |connection: &mut GuardConnection, id| {
            wait_until("the tool ends", || {
                let status = connection.status().map_err(|error| format!("{error:?}"))?;
                let tool = status.tools.iter().find(|tool| tool.id == id).cloned();
                tool.as_ref()
                    .and_then(|state| state.ended)
                    .ok_or_else(|| format!("{tool:?}"))
            })
        };
        let (id, _) = run(&mut connection, request);
        let refusal = refused(connection.call(Request::AcknowledgeTool { id }));
        assert_eq!(refusal, RefusalCode::ToolRuns);
        assert_eq!(end_of(&mut connection, id).exit, Exit::Code(0));
        assert_eq!(
            fs::metadata(&data).expect("made").uid(),
            account().uid.as_raw()
        );
        connection
            .call(Request::AcknowledgeTool { id })
            .expect("acknowledged");
        assert!(connection.status().expect("status").tools.is_empty());
        // Killing a tool also kills its children.
        let script = "sleep 61 & echo $! > \"$0\"; wait";
        let file = scratch.path(&format!("child-{cgroup}"));
        let name = file.display().to_string();
        let output = scratch.path("tool.log");
        let (id, pid) = run(
            &mut connection,
            tool(Path::new("/bin/sh"), &["-c", script, &name], &output),
        );
        let child: i32 = wait_until("the tool has a child", || {
            let text = fs::read_to_string(&file).map_err(|error| error.to_string())?;
            text.trim().parse().map_err(|_| text)
        });
        assert!(is_alive(child));
        connection
            .call(Request::StopTool {
                id,
                how: ToolStop::Kill,
            })
            .expect("killed");
        assert_eq!(end_of(&mut connection, id).exit, Exit::Signal(9));
        wait_until("its child is gone", || {
            if is_alive(child) {
                Err(format!("{pid} left {child}"))
            } else {
                Ok(())
            }
        });
        let (id, _) = run(
            &mut connection,
            tool(Path::new("/bin/sleep"), &["62"], &output),
        );
        connection
            .call(Request::StopTool {
                id,
                how: ToolStop::Terminate,
            })
            .expect("told");
        assert_eq!(end_of(&mut connection, id).exit, Exit::Signal(15));
        let unknown = refused(connection.call(Request::StopTool {
            id: 1,
            how: ToolStop::Kill,
        }));
        assert_eq!(unknown, RefusalCode::NoSuchTool);
    }
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn postgres_can_start_as_soon_as_a_tool_with_children_has_ended() {
    for cgroup in ["auto", "none"] {
        let scratch = Scratch::new();
        let data = scratch.data("data");
        put_standby_signal(&data);
        let guard = TestGuard::start(&scratch, &data, cgroup);
        let mut connection = guard.connect();
        // The child takes a while to die, because it has much memory to release.
        let script = "dd if=/dev/zero bs=1G count=1 | (head -c 1; kill $$; sleep 61)";
        let output = scratch.path("tool.log");
        let request = tool(Path::new("/bin/sh"), &["-c", script], &output);
        connection.call(Request::RunTool(request)).expect("started");
        wait_until("the tool ends", || {
            let status = connection.status().map_err(|error| format!("{error:?}"))?;
            status.tools[0].ended.ok_or_else(|| "running".to_owned())
        });
        start_standby(&mut connection, &data, &scratch);
    }
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn malformed_request_gets_a_reply_and_connection_stays_open() {
    let scratch = Scratch::new();
    let guard = TestGuard::start(&scratch, &scratch.path("data"), "none");
    let mut stream = UnixStream::connect(&guard.socket).expect("the guard listens");
    stream.set_read_timeout(Some(LIMIT)).expect("a limit");
    let mut answers = BufReader::new(stream.try_clone().expect("a clone"));
    let mut ask = |text: &[u8]| {
        stream.write_all(text).expect("written");
        let mut line = String::new();
        answers.read_line(&mut line).expect("an answer");
        match serde_json::from_str(&line).expect("a line of the guard") {
            GuardLine::Answer {
                id,
                outcome: Outcome::Refused(refusal),
            } => (id, refusal.code),
            GuardLine::Answer { id, .. } => (id, RefusalCode::Killing),
            other @ GuardLine::Event(_) => panic!("{other:?}"),
        }
    };
    assert_eq!(ask(b"no request\n"), (None, RefusalCode::Malformed));
    let unknown = b"{\"id\":1,\"request\":\"status\",\"extra\":1}\n";
    // The refusal carries the request id, so that a newer daemon does not wait forever.
    assert_eq!(ask(unknown), (Some(1), RefusalCode::Malformed));
    let mut long = vec![b'x'; 3 * LINE_LIMIT];
    long.push(b'\n');
    assert_eq!(ask(&long), (None, RefusalCode::Malformed));
    let version = b"{\"id\":5,\"request\":{\"hello\":{\"version\":99}}}\n";
    assert_eq!(ask(version), (Some(5), RefusalCode::WrongVersion));
    // `ask` returns `Killing` as a placeholder for success.
    assert_eq!(
        ask(b"{\"id\":6,\"request\":\"status\"}\n"),
        (Some(6), RefusalCode::Killing)
    );
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn only_root_and_the_user_may_use_the_socket() {
    let scratch = Scratch::new();
    let guard = TestGuard::start(&scratch, &scratch.path("data"), "none");
    let metadata = fs::metadata(&guard.socket).expect("the socket");
    assert_eq!(metadata.mode() & 0o777, 0o600);
    assert_eq!(metadata.uid(), account().uid.as_raw());
    // Even without restrictive file permissions, the guard checks the peer's credentials.
    run(Command::new("chmod").arg("666").arg(&guard.socket));
    let asked_as = |user: &str| {
        let output = Command::new("setpriv")
            .args([&format!("--reuid={user}"), "--clear-groups", "--"])
            .arg(std::env::current_exe().expect("this test"))
            .args([
                "--ignored",
                "--exact",
                "orders::asking_process",
                "--nocapture",
            ])
            .env("GUARD_TEST_SOCKET", &guard.socket)
            .current_dir("/")
            .output()
            .expect("setpriv");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let (allowed, other) = (asked_as("postgres"), asked_as("nobody"));
    assert!(allowed.contains("request answered"), "{allowed}");
    assert!(
        other.contains("request refused") && !other.contains("request answered"),
        "{other}"
    );
}

/// Not a test: the child process of `only_root_and_the_user_may_use_the_socket`.
#[test]
#[ignore = "run by another test as a process of its own"]
fn asking_process() {
    let Ok(socket) = std::env::var("GUARD_TEST_SOCKET") else {
        return;
    };
    let mut connection = GuardConnection::connect(Path::new(&socket), LIMIT).expect("connected");
    match connection.status() {
        Ok(_) => println!("request answered"),
        Err(Error::Io(_)) => println!("request refused"),
        Err(error) => println!("{error:?}"),
    }
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn there_is_one_guard_for_a_socket_and_one_for_a_directory() {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let guard = TestGuard::start(&scratch, &data, "auto");
    let mut connection = guard.connect();
    let started = start_standby(&mut connection, &data, &scratch);
    let second = |socket: &Path| {
        let output = Command::new(env!("CARGO_BIN_EXE_clusterd-guard"))
            .args(["--user", "postgres", "--data-dir"])
            .arg(&data)
            .arg("--socket")
            .arg(socket)
            .output()
            .expect("the guard runs");
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let text = second(&guard.socket);
    assert!(text.contains("another guard is listening on"), "{text}");
    let text = second(&scratch.path("second.sock"));
    assert!(
        text.contains("another guard holds the data directory"),
        "{text}"
    );
    assert!(
        is_alive(started.postmaster.pid),
        "the second guard killed nothing"
    );
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn bad_arguments_are_reported_at_once() {
    let output = Command::new(env!("CARGO_BIN_EXE_clusterd-guard"))
        .args([
            "--socket",
            "relative",
            "--user",
            "root",
            "--realtime-priority",
            "200",
        ])
        .output()
        .expect("the guard runs");
    assert_eq!(output.status.code(), Some(2));
    let text = String::from_utf8_lossy(&output.stderr);
    for name in ["--socket", "--data-dir", "--user", "--realtime-priority"] {
        assert!(text.contains(name), "{name}: {text}");
    }
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn the_watchdog_is_fed_by_the_lease_and_closed_when_the_set_is_empty() {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let device = scratch.path("watchdog");
    fs::write(&device, "").expect("a fake device");
    let path = device.display().to_string();
    let guard = TestGuard::start_with(&scratch, &data, "auto", &["--watchdog", &path]);
    let mut connection = guard.connect();
    assert_eq!(connection.hello().expect("hello").watchdog, Granted::Yes);
    let started = start_standby(&mut connection, &data, &scratch);
    let fed = || fs::read(&device).expect("the fake device");
    assert_eq!(fed(), b"", "a standby has no lease");
    connection
        .arm(arm(started.set_id, 1, Duration::from_secs(20)))
        .expect("armed");
    assert_eq!(fed(), b"\0");
    connection
        .arm(arm(started.set_id, 1, Duration::from_secs(10)))
        .expect("answered");
    assert_eq!(
        fed(),
        b"\0",
        "an unchanged deadline must not feed the watchdog"
    );
    connection
        .arm(arm(started.set_id, 1, Duration::from_secs(21)))
        .expect("armed");
    assert_eq!(fed(), b"\0\0");
    connection.kill("the test").expect("killed");
    assert_eq!(fed(), b"\0\0V");
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn the_user_can_kill_the_control_group_when_the_guard_is_gone() {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let mut guard = TestGuard::start(&scratch, &data, "auto");
    let mut connection = guard.connect();
    let path = connection
        .hello()
        .expect("hello")
        .cgroup_path
        .expect("a cgroup");
    let started = start_standby(&mut connection, &data, &scratch);
    send(started.postmaster.pid, "STOP");
    guard.kill();
    assert!(is_alive(started.postmaster.pid));
    run(Command::new("setpriv")
        .args(["--reuid=postgres", "--clear-groups", "--", "/bin/sh", "-c"])
        .arg(format!("echo 1 > {}/cgroup.kill", path.display())));
    wait_until("all processes are gone", || match processes_in(&data) {
        list if list.is_empty() => Ok(()),
        list => Err(format!("{list:?}")),
    });
    drop(guard);
    // Start a new guard, which removes the cgroup when it exits.
    assert!(
        TestGuard::start(&scratch, &data, "auto")
            .connect()
            .status()
            .expect("status")
            .empty
    );
}

/// Returns the nice value of a process, -20 to 19.
fn niceness(pid: i32) -> i32 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process exists");
    let (_, fields) = stat.rsplit_once(')').expect("a name");
    let nice = fields.split_whitespace().nth(16).expect("a 19th field");
    nice.parse().expect("a number")
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn a_standby_refuses_tcp_connections_until_it_is_reloaded_or_promoted() {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let guard = TestGuard::start(&scratch, &data, "auto");
    let mut connection = guard.connect();
    // An address of its own, because other tests use the same port.
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let address = std::net::Ipv4Addr::new(127, high | 0x80, middle, low);
    put_standby_signal(&data);
    let mut request = start_request(&data, &scratch.0);
    let listen = ["-c".to_owned(), format!("listen_addresses={address}")];
    request.args.extend(listen);
    let Ok(Answer::Started { set_id, .. }) = connection.call(Request::StartPostmaster(request))
    else {
        panic!("PostgreSQL was not started");
    };
    wait_until("PostgreSQL accepts connections", || {
        try_sql(&scratch.0, "select 1")
    });
    let error = || {
        let connected = std::net::TcpStream::connect((address, 5432));
        connected.err().map(|error| error.kind())
    };
    assert_eq!(error(), None);

    for undo in [
        Request::AcceptConnections { set_id },
        Request::Reload { set_id },
        Request::Promote { set_id, epoch: 1 },
    ] {
        for _ in 0..2 {
            let refuse = Request::RefuseConnections { set_id };
            connection.call(refuse).expect("connections are refused");
        }
        assert_eq!(error(), Some(std::io::ErrorKind::ConnectionRefused));
        try_sql(&scratch.0, "select 1").expect("the Unix-domain socket works");
        if matches!(undo, Request::Promote { .. }) {
            connection.arm(arm(set_id, 1, LIMIT)).expect("armed");
        }
        connection.call(undo).expect("accepted");
        assert_eq!(error(), None);
    }

    let on_primary = connection.call(Request::RefuseConnections { set_id });
    assert_eq!(refused(on_primary), RefusalCode::WrongEpoch);
    assert_eq!(error(), None);
}

#[test]
#[ignore = "needs root: use cargo xtask test"]
fn only_the_server_gets_higher_priority_and_backends_do_not_inherit_it() {
    let scratch = Scratch::new();
    let data = scratch.data("data");
    let guard = TestGuard::start(&scratch, &data, "auto");
    let mut connection = guard.connect();
    let started = start_standby(&mut connection, &data, &scratch);
    let (set_id, postmaster) = (started.set_id, started.postmaster.pid);
    let mut hasten = |pid| connection.call(Request::Hasten { set_id, pid });
    let test_pid = i32::try_from(std::process::id()).expect("a pid");
    assert_eq!(refused(hasten(test_pid)), RefusalCode::NotOurs);

    assert_priority(postmaster, 0);
    std::assert_matches!(hasten(postmaster), Ok(Answer::Acknowledged));
    assert_priority(postmaster, RAISED_NICE);

    let found_by = "select pid from pg_stat_activity where query = 'select pg_sleep(60)'";
    let (mut session, backend) = start_session(&scratch.0, "select pg_sleep(60)", found_by);
    assert_priority(backend, 0);
    std::assert_matches!(hasten(backend), Ok(Answer::Acknowledged));
    assert_priority(backend, RAISED_NICE);
    let _ = session.kill();
    let _ = session.wait();
}

/// Checks the nice value of a process, and that of its autogroup if the kernel has autogroups.
fn assert_priority(pid: i32, expected: i32) {
    assert_eq!(niceness(pid), expected);
    if let Ok(group) = fs::read_to_string(format!("/proc/{pid}/autogroup")) {
        assert!(group.ends_with(&format!("nice {expected}\n")), "{group}");
    }
}
