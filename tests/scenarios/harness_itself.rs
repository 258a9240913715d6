//! The harness injects the faults that it claims to, and cleans up after itself.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::{TABLE, clock};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::signal;
use cluster_tests::journey::{self, Step};
use cluster_tests::reaper::cgroup_root;
use cluster_tests::{ClusterBuilder, Cut, WAIT_TIMEOUT, wait_until};
use nix::sys::signal::Signal;

fn reaches(from: &Host, to: &Host) -> bool {
    let script = format!("timeout 0.5 bash -c 'exec 3<>/dev/tcp/{}/7'", to.address);
    let mut command = from.command(Path::new("sh"));
    command.args(["-c", &script]);
    // A refused connection counts as reachable; a timeout (exit code 124) does not.
    let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.code() != Some(124))
}

#[test]
fn partitioned_hosts_are_unreachable_until_healed() -> Result<()> {
    let cluster = ClusterBuilder::new("cuts").make()?;
    let [first, second, third] = &cluster.members[..] else {
        panic!("three members")
    };
    assert!(reaches(&first.host, &second.host));
    cluster.isolate(0)?;
    assert!(!reaches(&first.host, &second.host));
    assert!(!reaches(&third.host, &first.host));
    assert!(
        reaches(&cluster.clients, &first.host),
        "clients still reach an isolated member"
    );
    first.heal()?;
    assert!(reaches(&first.host, &second.host));
    first.cut(&Cut::Port(7))?;
    assert!(!reaches(&first.host, &second.host));
    first.heal()?;
    first.cut(&Cut::All)?;
    assert!(!reaches(&cluster.clients, &first.host));
    cluster.finish()
}

#[test]
fn a_new_host_does_not_cut_the_others_off_from_the_clients() -> Result<()> {
    let cluster = ClusterBuilder::new("plug").make()?;
    let host = &cluster.members[0].host;
    assert!(reaches(host, &cluster.clients));
    let mut plug = cluster.clients.command(Path::new("ip"));
    // The port of a new host has a random address, which may be the lowest.
    plug.args("link add new address 02:00:00:00:00:01 master bridge0 type veth".split(' '));
    Host::run(plug)?;
    assert!(reaches(host, &cluster.clients));
    cluster.finish()
}

#[test]
fn killed_host_has_no_processes_and_frozen_host_stalls() -> Result<()> {
    let cluster = ClusterBuilder::new("hosts").make()?;
    let host = &cluster.members[0].host;
    let file = cluster.folder.join("ticks");
    let script = format!("while :; do echo x >>{}; sleep 0.02; done", file.display());
    let mut child = host
        .command(Path::new("sh"))
        .args(["-c", &script])
        .spawn()?;
    let ticks = || std::fs::metadata(&file).map_or(0, |entry| entry.len());
    wait_until("ticks", Duration::from_secs(5), || {
        if ticks() > 2 {
            Ok(())
        } else {
            Err("none".into())
        }
    })?;
    host.freeze()?;
    let before = ticks();
    std::thread::sleep(Duration::from_millis(200));
    assert_eq!(before, ticks(), "a frozen host does nothing");
    host.thaw()?;
    wait_until("ticks again", Duration::from_secs(5), || {
        if ticks() > before {
            Ok(())
        } else {
            Err("none".into())
        }
    })?;
    host.kill_all()?;
    child.wait()?;
    assert!(host.processes().is_empty());
    cluster.finish()
}

#[test]
fn nothing_is_left_behind() -> Result<()> {
    let cluster = ClusterBuilder::new("gone").make()?;
    let (folder, space) = (cluster.folder.clone(), cluster.clients.namespace.clone());
    let group = cluster.members[0].host.cgroup.clone();
    let mut child = cluster.members[0]
        .host
        .command(Path::new("sleep"))
        .arg("600")
        .spawn()?;
    wait_until("the process is on its host", Duration::from_secs(5), || {
        if cluster.members[0].host.processes().is_empty() {
            Err("no".into())
        } else {
            Ok(())
        }
    })?;
    cluster.finish()?;
    child.wait()?;
    assert!(!folder.exists() && !group.exists());
    assert!(
        !Path::new("/run/netns")
            .join(space.unwrap_or_default())
            .exists()
    );
    assert!(cgroup_root()?.exists());
    Ok(())
}

/// Checks the writers' measurements against an unmanaged server.
#[test]
fn writers_measure_the_outage_of_a_plain_server_and_lose_nothing() -> Result<()> {
    let cluster = ClusterBuilder::new("plain").members(1, 0).make()?;
    let member = &cluster.members[0];
    let run = |program: &str, arguments: &str| {
        let mut command = member.host.command_as_postgres(Path::new("sh"));
        let program = member.bin.join(program);
        command.args(["-c", &format!("exec {} {arguments}", program.display())]);
        Host::run(command)
    };
    let (data, folder) = (member.data_dir(), member.volume());
    let (data, folder) = (data.display(), folder.display());
    run(
        "initdb",
        &format!("-D {data} -A trust -U postgres -N --locale=C.UTF-8 >/dev/null"),
    )?;
    std::fs::write(
        member.data_dir().join("pg_hba.conf"),
        "host all all 0.0.0.0/0 trust\n",
    )?;
    let options = format!("-c listen_addresses=* -c unix_socket_directories={folder}");
    let log = member.state_dir().join("server.log");
    let start = format!(
        "-D {data} -w -o \"{options}\" -l {} start >/dev/null",
        log.display()
    );
    run("pg_ctl", &start)?;
    cluster.sql(0, TABLE)?;
    let following = cluster.writers(&cluster.writer_options(2));
    let faithful = cluster.pinned_writers(0, 1);
    let busy = |what: &str, since| {
        wait_until(what, WAIT_TIMEOUT, || {
            following
                .newest_after(since)
                .map(drop)
                .ok_or_else(|| "no row".to_owned())
        })
    };
    busy("rows", clock())?;
    let from = clock();
    member.kill_postmaster()?;
    wait_until("no process of PostgreSQL", WAIT_TIMEOUT, || {
        if member.host.processes().is_empty() {
            Ok(())
        } else {
            Err("some".to_owned())
        }
    })?;
    std::thread::sleep(Duration::from_millis(700));
    run("pg_ctl", &start)?;
    busy("rows again", clock())?;
    let to = clock();
    let mut history = following.stop();
    let outage = history.outage(from, to);
    ensure!(
        outage > Duration::from_millis(700) && outage < to - from,
        "{outage:?}"
    );
    history.merge(faithful.stop());
    ensure!(
        cluster.missing(0, &history)?.is_empty(),
        "a plain server lost rows"
    );
    ensure!(history.timelines().len() == 1 && history.overlap().0.is_zero());
    // Deleted rows are detected as missing.
    cluster.sql(0, "DELETE FROM written WHERE number <= 3")?;
    ensure!(
        cluster.missing(0, &history)?.len() >= 3,
        "missing rows were not seen"
    );
    cluster.finish()
}

#[test]
fn a_journey_names_the_step_that_lost_a_row_and_continues() {
    let step = |name, run| Step {
        name,
        run,
        has_load: false,
    };
    let steps = [
        step("deletes", |cluster| {
            cluster.sql_in(0, "app", "DELETE FROM written").map(drop)
        }),
        step("harmless", |_| Ok(())),
        step("panics", |_| panic!("on purpose")),
    ];
    let result = journey::run(&ClusterBuilder::standard("checked").members(1, 0), &steps);
    let message = result.expect_err("two steps fail").to_string();
    assert_eq!(
        steps.map(|step| message.contains(step.name)),
        [true, false, true]
    );
}

#[test]
fn a_daemon_that_died_by_itself_fails_the_test() -> Result<()> {
    let cluster = ClusterBuilder::new("unnoticed").members(2, 1).start()?;
    signal(cluster.members[2].daemon_pid()?, Signal::SIGKILL)?;
    wait_until("the verdict", WAIT_TIMEOUT, || match cluster.status() {
        Ok(status) if status.contains("m3 is unreachable") => Ok(()),
        other => Err(format!("{other:?}")),
    })?;
    let error = cluster.finish().expect_err("it is degraded");
    assert!(error.to_string().contains("daemon(m3)"), "{error}");
    Ok(())
}
