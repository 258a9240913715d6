//! Takeover of an existing PostgreSQL server: an ordinary start never kills it, a dry run changes
//! nothing, refusals name the fix, the takeover needs one restart, and it can be rolled back.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer;
use cluster_tests::clients::writer::{clock, require_no_overlap};
use cluster_tests::cluster::host::{Host, log_file};
use cluster_tests::cluster::member::signal;
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, ClusterBuilder, Member, WAIT_TIMEOUT, orphans, programs, wait_until};
use nix::sys::signal::Signal;

/// Enough for a clone on a busy machine.
pub(crate) const LONG: Duration = Duration::from_secs(120);

/// A `pg_hba.conf` rule that only the old server has.
const OWN_RULE: &str = "host all app_reader 192.0.2.0/24 scram-sha-256";

/// A server in the data directory of a member, started by hand.
pub(crate) struct UnmanagedServer {
    pub(crate) log: PathBuf,
    pub(crate) pid: i32,
}

impl UnmanagedServer {
    /// Runs `initdb` with these arguments, appends the configuration, and starts the server.
    pub(crate) fn start(
        member: &Member,
        initdb: &[&str],
        configuration: &str,
    ) -> Result<UnmanagedServer> {
        let data = member.data_dir();
        let mut make = tool(member, "initdb");
        make.arg("-D")
            .arg(&data)
            .args(["-U", "postgres", "-A", "trust"]);
        make.args(initdb);
        Host::run(make)?;
        let append = |name: &str, text: &str| -> Result<()> {
            let path = data.join(name);
            let all = fs::read_to_string(&path)? + text;
            fs::write(&path, all).context("write a configuration file")
        };
        let socket = member.volume().display().to_string();
        append(
            "postgresql.conf",
            &format!(
                "listen_addresses = '*'\nunix_socket_directories = '{socket}'\n\
                 dynamic_shared_memory_type = mmap\nwork_mem = 7MB\nmax_connections = 63\n\
                 autovacuum = off\ncheckpoint_timeout = 1h\n{configuration}\n"
            ),
        )?;
        append(
            "pg_hba.conf",
            &format!("host all,replication all all trust\n{OWN_RULE}\n"),
        )?;
        UnmanagedServer::start_again(member)
    }

    /// Starts the existing data directory by hand.
    pub(crate) fn start_again(member: &Member) -> Result<UnmanagedServer> {
        let (data, log) = (member.data_dir(), member.volume().join("old.log"));
        let mut start = tool(member, "pg_ctl");
        start.arg("-D").arg(&data).arg("-l").arg(&log);
        start.args(["-w", "-o", "-c track_counts=off", "start"]);
        Host::run(start)?;
        UnmanagedServer::found(member)
    }

    /// Describes the server that is running.
    pub(crate) fn found(member: &Member) -> Result<UnmanagedServer> {
        let log = member.volume().join("old.log");
        let pid = member.postmaster_pid()?;
        Ok(UnmanagedServer { log, pid })
    }

    pub(crate) fn starts(&self) -> Result<usize> {
        let text = fs::read_to_string(&self.log)?;
        Ok(text.matches("starting PostgreSQL").count())
    }
}

pub(crate) fn tool(member: &Member, name: &str) -> std::process::Command {
    member.host.command_as_postgres(&member.bin.join(name))
}

/// Creates typical user objects: tables, a role and a slot.
pub(crate) fn fill(cluster: &Cluster) -> Result<()> {
    for sql in [
        "CREATE TABLE kept AS SELECT g AS number FROM generate_series(1, 1000) g",
        "CREATE ROLE app_reader LOGIN PASSWORD 'of-the-app'",
        "GRANT SELECT ON kept TO app_reader",
        "CREATE UNLOGGED TABLE scratch AS SELECT 1 AS x",
        "SELECT pg_create_physical_replication_slot('of_somebody', true)",
    ] {
        cluster.sql(0, sql)?;
    }
    Ok(())
}

/// All file names, and the contents of the top-level files, which hold configuration, signals and
/// state. Tables are excluded because a running server writes hint bits and statistics.
pub(crate) fn fingerprint_of(folder: &Path) -> Result<String> {
    let mut find = std::process::Command::new("sh");
    find.args([
        "-c",
        "cd \"$0\" && find . -path ./pg_wal -prune -o -print | sort; \
         find . -maxdepth 1 -type f -print0 | sort -z | xargs -0r sha256sum",
    ]);
    find.arg(folder);
    Host::run(find)
}

/// Checks that the old server still runs and its directory is unchanged.
pub(crate) fn is_untouched(member: &Member, old: &UnmanagedServer, before: &str) -> Result<()> {
    ensure!(
        member.postmaster_pid()? == old.pid,
        "the server was restarted"
    );
    ensure!(member.guard_pid().is_err(), "a guard was started");
    let after = fingerprint_of(&member.data_dir())?;
    ensure!(after == before, "it changed: {before} {after}");
    Ok(())
}

#[test]
fn unmanaged_server_is_untouched_by_normal_start_or_dry_run() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-dry").make()?;
    let old = UnmanagedServer::start(&cluster.members[0], &["--data-checksums"], "")?;
    fill(&cluster)?;
    cluster.sql(0, "CHECKPOINT")?;
    let member = &cluster.members[0];
    // One dry run first, because a new session may write catalog caches.
    member.run_daemon(&["--take-over", "--dry-run"])?;
    let before = fingerprint_of(&member.data_dir())?;
    let (is_possible, output) = member.run_daemon(&["--take-over", "--dry-run"])?;
    for word in [
        "work_mem = '7168'",
        "max_connections = '63'",
        OWN_RULE,
        "of_somebody (physical, idle)",
        "app_reader",
        "listen_addresses (was '*')",
        "Estimated downtime",
        "s without writes; the actual downtime is logged afterwards",
        "two CHECKPOINTs just before the shutdown",
        "Rollback steps",
        "`clusterctl unmanage` on the host that is the current primary",
        "This server can be taken over",
    ] {
        ensure!(output.contains(word), "nothing about {word:?}: {output}");
    }
    ensure!(is_possible, "refused: {output}");
    let data_dir = member.data_dir().display().to_string();
    let (is_done, file) = member.run_daemon(&["--generate-config", &data_dir])?;
    let bin_dir = member.bin.display().to_string();
    for line in [
        format!("bin_dir = {bin_dir:?}"),
        format!("data_dir = {data_dir:?}"),
        "os_user = \"postgres\"".to_owned(),
        "port = 5432".to_owned(),
    ] {
        ensure!(
            is_done && file.lines().any(|it| it == line),
            "{line}: {file}"
        );
    }
    cluster.members[0].start()?;
    let code = cluster.members[0].wait_for_exit(WAIT_TIMEOUT)?;
    let log = fs::read_to_string(cluster.members[0].log())?;
    ensure!(code != 0, "the daemon started next to an unmanaged server");
    ensure!(
        log.contains("--take-over --dry-run"),
        "the log names no remedy: {log}"
    );
    is_untouched(&cluster.members[0], &old, &before)?;
    ensure!(cluster.sql(0, "SELECT count(*)::text FROM kept")? == ["1000"]);
    cluster.expect_error("does not belong to this cluster");
    cluster.finish()
}

#[test]
fn takeover_reports_all_blockers_with_their_fixes() -> Result<()> {
    let cluster = ClusterBuilder::new("take-over-refused").make()?;
    let old = UnmanagedServer::start(
        &cluster.members[0],
        &[],
        "wal_level = minimal\nmax_wal_senders = 0",
    )?;
    cluster.sql(0, "ALTER SYSTEM SET recovery_target_xid = '99999'")?;
    let member = &cluster.members[0];
    let (is_possible, output) = member.run_daemon(&["--take-over", "--dry-run"])?;
    ensure!(!is_possible, "the dry run succeeded: {output}");
    for word in [
        "wal_level = minimal prevents starting in recovery",
        "ALTER SYSTEM SET wal_level = 'replica'",
        "neither data checksums nor wal_log_hints",
        "ALTER SYSTEM SET wal_log_hints = on",
        "recovery_target_xid = '99999'",
        "ALTER SYSTEM RESET recovery_target_xid",
    ] {
        ensure!(output.contains(word), "nothing about {word:?}: {output}");
    }
    let (is_done, output) = member.run_daemon(&["--take-over", "--yes"])?;
    ensure!(
        !is_done && output.contains("cannot take over the server"),
        "{output}"
    );
    ensure!(
        member.postmaster_pid()? == old.pid,
        "the server was restarted"
    );
    ensure!(member.guard_pid().is_err(), "a guard was started");
    cluster.finish()
}

/// Starts the old server on the first member, the daemons of the others, and takes it over.
fn take_over(cluster: &mut Cluster) -> Result<UnmanagedServer> {
    let old = UnmanagedServer::start(&cluster.members[0], &["--data-checksums"], "")?;
    fill(cluster)?;
    for other in &mut cluster.members[1..] {
        other.start()?;
    }
    cluster.members[0].start_with(&["--take-over", "--yes"])?;
    Ok(old)
}

/// The outage that the daemon measured, from its log.
pub(crate) fn reported_outage(member: &Member) -> Result<Duration> {
    let text = fs::read_to_string(member.log())?;
    let line = text
        .lines()
        .find(|line| line.contains("takeover completed with one restart"))
        .context("the outage is not logged")?;
    eprintln!("{line}");
    let (_, rest) = line.split_once("gap_ms=").context("gap_ms")?;
    let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
    Ok(Duration::from_millis(digits.parse()?))
}

#[test]
fn a_running_server_is_taken_over_with_one_measured_restart() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over").make()?;
    let old = UnmanagedServer::start(&cluster.members[0], &["--data-checksums"], "")?;
    fill(&cluster)?;
    cluster.sql(0, writer::TABLE)?;
    let began = clock();
    let writers = cluster.writers(&cluster.writer_options(2));
    for other in &mut cluster.members[1..] {
        other.start()?;
    }
    wait_until("the writers are writing", WAIT_TIMEOUT, || {
        match writers.count() {
            rows if rows >= 100 => Ok(()),
            rows => Err(format!("{rows} rows")),
        }
    })?;
    cluster.members[0].start_with(&["--take-over", "--yes"])?;
    let primary = cluster.wait_replicating(LONG)?;
    ensure!(primary == 0, "{primary} is primary");
    let until = clock();
    wait_until("the writers resume", WAIT_TIMEOUT, || {
        let newest = writers.newest_after(until);
        newest.map(drop).ok_or_else(|| "no row since".to_owned())
    })?;
    let history = writers.stop();
    require_no_overlap(&history)?;
    ensure!(cluster.missing(0, &history)?.is_empty(), "rows are lost");
    let (gap, outage) = (
        reported_outage(&cluster.members[0])?,
        history.outage(began, until),
    );
    eprintln!("reported outage {gap:?}, outage seen by writers {outage:?}");
    ensure!(
        outage + Duration::from_millis(300) > gap,
        "the reported outage exceeds the observed one"
    );
    ensure!(
        outage < gap + Duration::from_secs(3),
        "reported {gap:?}, observed {outage:?}"
    );
    // One restart: the old and the new server each opened once, on the same timeline.
    let new = cluster.members[0]
        .state_dir()
        .join("postgres/postgresql.log");
    let new_starts = fs::read_to_string(new)?.matches("ready to accept").count();
    ensure!(
        (old.starts()?, new_starts) == (1, 1),
        "started {new_starts} times"
    );
    let timeline = "SELECT timeline_id::text FROM pg_control_checkpoint()";
    cluster.sql(0, "CHECKPOINT")?;
    ensure!(cluster.sql(0, timeline)? == ["1"], "another timeline");
    let unlogged = cluster.sql(0, "SELECT x::text FROM scratch")?;
    ensure!(unlogged == ["1"], "the unlogged table has {unlogged:?}");
    for member in 0..3 {
        wait_for_everything(&cluster, member)?;
    }
    ensure!(
        cluster.sql(
            0,
            "SELECT slot_name FROM pg_replication_slots WHERE slot_name = 'of_somebody'"
        )? == ["of_somebody"],
        "the slot is gone"
    );
    cluster.members[0].kill_host()?;
    let next = cluster.wait_other_primary(0, WAIT_TIMEOUT)?;
    wait_for_everything(&cluster, next)?;
    cluster.sql(next, "INSERT INTO kept VALUES (1001)")?;
    cluster.finish()
}

/// Retries, because the server may open its gate slightly after the file on disk does.
pub(crate) fn wait_for_everything(cluster: &Cluster, member: usize) -> Result<()> {
    wait_until("all of the old server is there", WAIT_TIMEOUT, || {
        has_everything(cluster, member).map_err(|error| format!("{error:#}"))
    })
}

/// Checks the rows, parameters, role and access rule of the old server.
pub(crate) fn has_everything(cluster: &Cluster, member: usize) -> Result<()> {
    let rule = "SELECT count(*)::text FROM pg_hba_file_rules WHERE user_name = '{app_reader}'";
    for (sql, wanted) in [
        ("SELECT count(*)::text FROM kept", "1000"),
        ("SHOW work_mem", "7MB"),
        ("SHOW max_connections", "63"),
        (
            "SELECT rolname FROM pg_roles WHERE rolname = 'app_reader'",
            "app_reader",
        ),
        (rule, "1"),
    ] {
        let found = cluster.sql(member, sql)?;
        ensure!(found == [wanted], "{sql} on member {member}: {found:?}");
    }
    Ok(())
}

/// Runs `clusterctl unmanage` on a member's host.
pub(crate) fn unmanage(member: &Member, flags: &[&str]) -> Result<String> {
    Host::run(unmanage_command(member, flags)?)
}

pub(crate) fn unmanage_command(member: &Member, flags: &[&str]) -> Result<std::process::Command> {
    let mut command = member
        .host
        .command(&cluster_tests::programs::binary_path("clusterctl")?);
    command
        .args(["unmanage", "--yes", "--config"])
        .arg(member.config_file())
        .args(flags);
    Ok(command)
}

#[test]
fn unmanage_restores_old_server_with_new_writes() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-back").make()?;
    take_over(&mut cluster)?;
    cluster.wait_replicating(LONG)?;
    cluster.sql(0, "INSERT INTO kept VALUES (1001)")?;
    unmanage(&cluster.members[0], &[])?;
    for (sql, wanted) in [
        ("SELECT pg_is_in_recovery()::text", "false"),
        ("SELECT count(*)::text FROM kept", "1001"),
        ("SHOW work_mem", "7MB"),
        ("SHOW track_counts", "off"),
        ("SHOW wal_log_hints", "off"),
        ("SHOW cluster_name", ""),
        (
            "SELECT string_agg(slot_name, ',') FROM pg_replication_slots",
            "of_somebody",
        ),
    ] {
        let found = cluster.sql(0, sql)?;
        ensure!(found == [wanted], "{sql}: {found:?}");
    }
    cluster.finish_with(&["primary"])
}

#[test]
fn unmanage_refuses_on_the_adopted_host_after_a_failover() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-stale").make()?;
    take_over(&mut cluster)?;
    cluster.wait_replicating(LONG)?;
    cluster.members[0].kill_host()?;
    let primary = cluster.wait_other_primary(0, LONG)?;
    cluster.sql(primary, "INSERT INTO kept VALUES (1001)")?;
    for index in [1, 2] {
        cluster.members[index].kill_host()?;
    }
    let error = unmanage(&cluster.members[0], &[]).expect_err("no daemon");
    ensure!(
        format!("{error:#}").contains("does not answer"),
        "{error:#}"
    );
    // Its own state still names it as the primary.
    cluster.members[0].start()?;
    wait_until("a refusal", WAIT_TIMEOUT, || {
        match unmanage(&cluster.members[0], &[]) {
            Err(error) if format!("{error:#}").contains("has no primary") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    ensure!(
        cluster.members[0].config_file().exists(),
        "the member was retired"
    );
    cluster.finish_with(&["postgres"])
}

#[test]
fn takeover_waiting_for_the_group_can_be_aborted_cleanly() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-waits").make()?;
    let old = UnmanagedServer::start(&cluster.members[0], &["--data-checksums"], "")?;
    fill(&cluster)?;
    cluster.sql(0, "CHECKPOINT")?;
    cluster.members[0].run_daemon(&["--take-over", "--dry-run"])?;
    let before = fingerprint_of(&cluster.members[0].data_dir())?;
    cluster.members[0].start_with(&["--take-over", "--yes"])?;
    let log = cluster.members[0].log();
    wait_until("it waits for the others", WAIT_TIMEOUT, || {
        let output = fs::read_to_string(&log).unwrap_or_default();
        if output.contains("waiting for m2") {
            Ok(())
        } else {
            Err(output)
        }
    })?;
    ensure!(cluster.sql(0, "SELECT count(*)::text FROM kept")? == ["1000"]);
    cluster.members[0].terminate_daemon()?;
    is_untouched(&cluster.members[0], &old, &before)?;
    cluster.finish()
}

#[test]
fn guard_service_waits_for_unmanaged_server_then_takes_over() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-unit").members(1, 0).make()?;
    let member = &cluster.members[0];
    let old = UnmanagedServer::start(member, &["--data-checksums"], "")?;
    let file = member.config_file();
    let text = fs::read_to_string(&file)? + "\n[guard]\nstarted_by = \"service\"\n";
    write_private(&file, &text)?;
    fill(&cluster)?;
    let log = member.folder.join("guard.log");
    let mut guard = member
        .host
        .command(&programs::binary_path("clusterd-guard")?);
    guard
        .arg("--socket")
        .arg(member.state_dir().join("guard.sock"));
    guard.arg("--data-dir").arg(member.data_dir());
    guard
        .arg("--member-record")
        .arg(member.state_dir().join("member.json"));
    guard.args(["--user", "postgres"]);
    let mut guard = orphans::spawn(guard.stderr(log_file(&log)?)).context("a guard")?;
    wait_until("the guard waits", WAIT_TIMEOUT, || {
        let output = fs::read_to_string(&log).unwrap_or_default();
        if output.contains("the guard will not kill it") {
            Ok(())
        } else {
            Err(output)
        }
    })?;
    ensure!(member.postmaster_pid()? == old.pid, "it was touched");
    cluster.members[0].start_with(&["--take-over", "--yes"])?;
    cluster.wait_primary(WAIT_TIMEOUT)?;
    wait_for_everything(&cluster, 0)?;
    ensure!(
        i64::from(cluster.members[0].guard_pid()?) == i64::from(guard.id()),
        "another guard serves"
    );
    cluster.members[0].terminate_daemon()?;
    signal(i32::try_from(guard.id())?, Signal::SIGTERM)?;
    guard.wait()?;
    cluster.finish()
}

#[test]
fn newer_majors_are_taken_over_too() -> Result<()> {
    for major in [16, 17, 18] {
        let wanted = ClusterBuilder::new(&format!("take-over-{major}")).members(1, 0);
        let mut cluster = wanted.major(major).make()?;
        take_over(&mut cluster)?;
        cluster.wait_primary(WAIT_TIMEOUT)?;
        wait_for_everything(&cluster, 0).with_context(|| format!("on {major}"))?;
        wait_until("the outage is logged", WAIT_TIMEOUT, || {
            reported_outage(&cluster.members[0]).map_err(|error| format!("{error:#}"))
        })?;
        cluster.finish()?;
    }
    Ok(())
}
