//! Existing standbys are taken over with their data, after their primary. They are refused if they
//! belong to another database or cannot be shown to follow it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use cluster_tests::clients::writer;
use cluster_tests::clients::writer::{clock, require_no_overlap};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, ClusterBuilder, Member, WAIT_TIMEOUT, orphans, wait_until};

use super::takeover::{
    LONG, UnmanagedServer, fill, fingerprint_of, has_everything, is_untouched, reported_outage,
    tool, unmanage, unmanage_command, wait_for_everything,
};
use crate::status::readiness::wait_check;

/// A marker file that a clone of the primary would lack.
const MARK: &str = "only-here";

/// Clones one member's old primary to another member, with extra arguments, and starts it as a
/// standby.
fn standby_of(
    cluster: &Cluster,
    from: usize,
    index: usize,
    more: &[String],
) -> Result<UnmanagedServer> {
    let member = &cluster.members[index];
    let mut copy = tool(member, "pg_basebackup");
    copy.args(["-h", &cluster.members[from].host.address, "-U", "postgres"]);
    copy.arg("-D").arg(member.data_dir());
    copy.args(["-c", "fast", "-X", "stream", "-R", "-C", "-S", "old_slot"]);
    copy.args(more);
    Host::run(copy)?;
    // Otherwise its socket would be in the old primary's directory.
    let config = member.data_dir().join("postgresql.conf");
    let socket = member.volume().display().to_string();
    let text = fs::read_to_string(&config)? + &format!("unix_socket_directories = '{socket}'\n");
    fs::write(&config, text)?;
    fs::write(member.data_dir().join(MARK), "kept")?;
    let old = UnmanagedServer::start_again(member)?;
    streams(cluster, index)?;
    Ok(old)
}

fn ctl(member: &Member, words: &[&str]) -> Result<()> {
    let mut command = tool(member, "pg_ctl");
    command.arg("-D").arg(member.data_dir()).args(words);
    Host::run(command).map(drop)
}

fn streams(cluster: &Cluster, index: usize) -> Result<()> {
    wait_until("the old standby streams", WAIT_TIMEOUT, || {
        let found = cluster.sql(index, "SELECT status FROM pg_stat_wal_receiver");
        match found.as_deref() {
            Ok([status]) if status == "streaming" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

/// The old primary on the first member, its standby on the second, and nothing on the third.
fn old_pair(cluster: &Cluster) -> Result<(UnmanagedServer, UnmanagedServer)> {
    let primary = UnmanagedServer::start(&cluster.members[0], &["--data-checksums"], "")?;
    fill(cluster)?;
    let standby = standby_of(cluster, 0, 1, &[])?;
    Ok((primary, standby))
}

fn wait_logged(member: &Member, word: &str) -> Result<()> {
    let log = member.log();
    wait_until(word, WAIT_TIMEOUT, || {
        let output = fs::read_to_string(&log).unwrap_or_default();
        if output.contains(word) {
            Ok(())
        } else {
            Err(output)
        }
    })
}

#[test]
fn an_old_standby_is_taken_over_with_its_data_after_its_primary() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-standby").make()?;
    let (_primary, standby) = old_pair(&cluster)?;
    let member = &cluster.members[1];
    let (is_possible, output) = member.run_daemon(&["--take-over", "--dry-run"])?;
    for word in [
        "standby: streaming from ",
        "primary_conninfo (was not shown)",
        "primary_slot_name (was 'old_slot')",
        "the standby follows the cluster's primary",
        "This standby can be taken over",
    ] {
        ensure!(output.contains(word), "nothing about {word:?}: {output}");
    }
    ensure!(is_possible, "refused: {output}");
    let (_, output) = cluster.members[0].run_daemon(&["--take-over", "--dry-run"])?;
    for word in [
        "if it is on a member's host, take it over too",
        "slot `old_slot` is kept",
    ] {
        ensure!(output.contains(word), "nothing about {word:?}: {output}");
    }
    let data = member.data_dir();
    let before = data.metadata()?.ino();

    cluster.sql(0, writer::TABLE)?;
    let began = clock();
    let writers = cluster.writers(&cluster.writer_options(2));
    cluster.members[2].start()?;
    cluster.members[1].start_with(&["--take-over", "--yes"])?;
    wait_logged(&cluster.members[1], "waiting for m1")?;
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
    let (gap, outage) = (
        reported_outage(&cluster.members[0])?,
        history.outage(began, until),
    );
    let gaps = history.gaps(began, until, gap.mul_f64(0.6));
    eprintln!("reported outage {gap:?}, observed {outage:?}, gaps of that size {gaps:?}");
    ensure!(gaps.len() == 1, "not one gap: {gaps:?}");

    // The same directory, never cloned: started once by hand and once by clusterd.
    ensure!(data.metadata()?.ino() == before, "another directory");
    ensure!(
        fs::read_to_string(data.join(MARK))? == "kept",
        "another copy"
    );
    let ours = cluster.members[1].state_dir();
    let new = fs::read_to_string(ours.join("postgres/postgresql.log"))?;
    let new_starts = new.matches("starting PostgreSQL").count();
    ensure!(
        (standby.starts()?, new_starts) == (1, 1),
        "started {new_starts} times"
    );
    for member in 0..3 {
        wait_for_everything(&cluster, member)?;
        wait_until("every row", WAIT_TIMEOUT, || {
            match cluster.missing(member, &history) {
                Ok(rows) if rows.is_empty() => Ok(()),
                other => Err(format!("{member}: {other:?}")),
            }
        })?;
    }
    // It is an ordinary member now.
    cluster.ctl(&["switchover", "--to", "m2", "--yes"])?;
    ensure!(cluster.wait_replicating(LONG)? == 1, "the primary changed");
    ensure!(cluster.missing(1, &history)?.is_empty(), "rows are lost");
    has_everything(&cluster, 1)?;
    cluster.finish()
}

/// All members share one file system, so the standby's tablespace is elsewhere. A clone would need
/// the same path, so none is made here.
#[test]
fn an_old_pair_with_a_tablespace_is_taken_over_beside_a_witness() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-space")
        .members(2, 1)
        .make()?;
    UnmanagedServer::start(&cluster.members[0], &["--data-checksums"], "")?;
    fill(&cluster)?;
    let spaces = [0, 1].map(|index: usize| cluster.members[index].volume().join("space"));
    for (index, space) in spaces.iter().enumerate() {
        let host = &cluster.members[index].host;
        let mut make = host.command_as_postgres(Path::new("mkdir"));
        make.arg(space);
        Host::run(make)?;
    }
    let [of_primary, of_standby] = spaces.map(|space| space.display().to_string());
    cluster.sql(
        0,
        &format!("CREATE TABLESPACE fast LOCATION '{of_primary}'"),
    )?;
    cluster.sql(0, "CREATE TABLE far TABLESPACE fast AS SELECT 1 AS x")?;
    let mapping = ["-T".to_owned(), format!("{of_primary}={of_standby}")];
    standby_of(&cluster, 0, 1, &mapping)?;
    let (_, output) = cluster.members[1].run_daemon(&["--take-over", "--dry-run"])?;
    ensure!(
        output.contains(&format!("fast at {of_standby}")),
        "{output}"
    );
    cluster.members[2].start()?;
    cluster.members[1].start_with(&["--take-over", "--yes"])?;
    cluster.members[0].start_with(&["--take-over", "--yes"])?;
    ensure!(cluster.wait_replicating(LONG)? == 0, "the primary changed");
    cluster.sql(0, "INSERT INTO far VALUES (2)")?;
    cluster.ctl(&["switchover", "--to", "m2", "--yes"])?;
    ensure!(cluster.wait_replicating(LONG)? == 1, "the primary changed");
    for member in [0, 1] {
        wait_for_everything(&cluster, member)?;
        ensure!(cluster.sql(member, "SELECT count(*)::text FROM far")? == ["2"]);
    }
    cluster.finish()
}

/// An old pair beside a witness, as `init --adopt` and `join --adopt` leave it.
fn take_over_pair(cluster: &mut Cluster) -> Result<()> {
    cluster.members[2].start()?;
    cluster.members[1].start_with(&["--take-over", "--yes"])?;
    cluster.members[0].start_with(&["--take-over", "--yes"])?;
    cluster.wait_replicating(LONG)?;
    cluster.sql(0, "SELECT pg_drop_replication_slot('old_slot')")?;
    Ok(())
}

/// The limits that override the standby's `postgresql.conf`.
fn overridden_limits(cluster: &Cluster) -> Result<Vec<String>> {
    let sql = "SELECT name || '=' || setting FROM pg_file_settings \
               WHERE sourcefile LIKE '%.auto.conf' AND name LIKE 'max%'";
    cluster.sql(1, sql)
}

#[test]
fn unmanage_restores_the_old_standby() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-standby-back")
        .members(2, 1)
        .make()?;
    old_pair(&cluster)?;
    let wanted = cluster.sql(1, "SHOW primary_conninfo")?;
    take_over_pair(&mut cluster)?;
    unmanage(&cluster.members[0], &[])?;

    ctl(&cluster.members[0], &["stop"])?;
    let alone = unmanage(&cluster.members[1], &["--standby", "--timeout", "15s"]);
    let alone = format!("{alone:?}");
    ensure!(alone.contains("does not replicate"), "{alone}");
    let _primary = UnmanagedServer::start_again(&cluster.members[0])?;
    unmanage(&cluster.members[1], &["--standby"])?;
    let slot = "SELECT slot_name::text FROM pg_replication_slots WHERE active";
    ensure!(cluster.sql(0, slot)? == ["old_slot"]);
    ensure!(cluster.sql(1, "SHOW primary_conninfo")? == wanted);

    ensure!(cluster.sql(1, "SHOW cluster_name")? == [""]);
    let limits = overridden_limits(&cluster)?;
    ensure!(limits.is_empty(), "{limits:?}");
    cluster.finish_with(&["primary"])
}

#[test]
fn unmanage_keeps_only_the_limits_that_recovery_needs() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-standby-limits")
        .members(2, 1)
        .make()?;
    old_pair(&cluster)?;
    take_over_pair(&mut cluster)?;
    cluster.ctl(&["settings", "set", "parameters.max_connections=150"])?;
    for (index, name) in [(1, "m2"), (0, "m1")] {
        cluster.ctl(&["restart", name, "--yes"])?;
        cluster.wait_replicating(LONG)?;
        ensure!(cluster.sql(index, "SHOW max_connections")? == ["150"]);
    }
    ensure!(cluster.wait_replicating(LONG)? == 0, "the primary changed");
    unmanage(&cluster.members[0], &[])?;
    unmanage(&cluster.members[1], &["--standby"])?;
    let limits = overridden_limits(&cluster)?;
    ensure!(limits == ["max_connections=150"], "{limits:?}");
    cluster.finish_with(&["primary"])
}

#[test]
fn unmanage_gives_up_on_a_standby_whose_wal_was_removed() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-standby-late")
        .members(2, 1)
        .make()?;
    old_pair(&cluster)?;
    take_over_pair(&mut cluster)?;
    unmanage(&cluster.members[0], &[])?;
    cluster.sql(0, "SELECT pg_drop_replication_slot('of_somebody')")?;
    for _ in 0..3 {
        cluster.sql(0, "INSERT INTO kept SELECT max(x) + 1 FROM kept k (x)")?;
        cluster.sql(0, "SELECT pg_switch_wal()::text")?;
        cluster.sql(0, "CHECKPOINT")?;
    }
    let late = unmanage(&cluster.members[1], &["--standby", "--timeout", "1day"]);
    let late = format!("{late:?}");
    for advice in ["pg_basebackup -R -S old_slot", "slot old_slot"] {
        ensure!(late.contains(advice), "{late}");
    }

    let standby = &cluster.members[1];
    let config = standby.data_dir().join("postgresql.conf");
    let own_config = fs::read_to_string(&config)?;
    let replace_data = |options: &[&str]| {
        fs::remove_dir_all(standby.data_dir())?;
        let mut copy = tool(standby, "pg_basebackup");
        copy.args(["-h", &cluster.members[0].host.address, "-U", "postgres"]);
        copy.args(["-c", "fast", "-D"]).arg(standby.data_dir());
        copy.args(options);
        Host::run(copy)?;
        anyhow::Ok(fs::write(&config, &own_config)?)
    };
    ctl(standby, &["stop"])?;
    replace_data(&[])?;
    let writable = format!(
        "{:?}",
        unmanage(standby, &["--standby", "--timeout", "15s"])
    );
    ensure!(writable.contains("standby.signal"), "{writable}");
    ensure!(standby.postmaster_pid().is_err(), "a second primary runs");

    replace_data(&["-R"])?;
    let output = orphans::output(&mut unmanage_command(standby, &["--standby"])?)?;
    let warns = String::from_utf8_lossy(&output.stderr).contains("drop the slot old_slot");
    ensure!(output.status.success() && warns, "{output:?}");
    ensure!(cluster.sql(1, "SELECT count(*)::text FROM kept")? == ["1003"]);
    cluster.finish_with(&["primary"])
}

#[test]
fn a_standby_that_lacks_a_client_rule_of_the_primary_is_reported() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-standby-rules")
        .members(2, 1)
        .make()?;
    old_pair(&cluster)?;
    let client = "host all late 192.0.2.7/32 scram-sha-256";
    for (index, line) in [
        (0, client),
        (0, "host replication all 192.0.2.8/32 scram-sha-256"),
        (1, "host all reports 192.0.2.9/32 scram-sha-256"),
    ] {
        let path = cluster.members[index].data_dir().join("pg_hba.conf");
        fs::write(&path, format!("{}{line}\n", fs::read_to_string(&path)?))?;
    }
    take_over_pair(&mut cluster)?;
    let lacks = "lacks 1 of the imported access rules of m1";
    wait_check(&cluster, "m2", "host-differences", "warning", lacks)?;

    let path = cluster.members[1].data_dir().join("clusterd-imported.json");
    let list = r#""hba": ["#;
    let added = format!(r#"{list} "{}","#, client.replace(' ', "  "));
    fs::write(&path, fs::read_to_string(&path)?.replace(list, &added))?;
    cluster.ctl(&["reload", "m2"])?;
    wait_check(&cluster, "m2", "host-differences", "passed", "")?;
    let rules = "SELECT user_name[1] FROM pg_hba_file_rules WHERE address = '192.0.2.7'";
    ensure!(cluster.sql(1, rules)? == ["late"]);
    cluster.finish()
}

#[test]
fn a_standby_of_another_database_is_refused_and_nothing_is_touched() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-stranger").make()?;
    let primary = UnmanagedServer::start(&cluster.members[0], &["--data-checksums"], "")?;
    fill(&cluster)?;
    UnmanagedServer::start(&cluster.members[2], &["--data-checksums"], "")?;
    let standby = standby_of(&cluster, 2, 1, &[])?;
    // The member on the unrelated server's host gets its own empty directory.
    let file = cluster.members[2].config_file();
    let theirs = cluster.members[2].data_dir().display().to_string();
    let text = fs::read_to_string(&file)?
        .replace(&theirs, &format!("{theirs}-of-the-member"))
        .replace("port = 5432", "port = 5433");
    write_private(&file, &text)?;
    for index in [0, 1] {
        let (is_possible, output) =
            cluster.members[index].run_daemon(&["--take-over", "--dry-run"])?;
        ensure!(is_possible, "each server alone should pass: {output}");
    }
    let before = [0, 1].map(|index: usize| fingerprint_of(&cluster.members[index].data_dir()));
    let [Ok(of_primary), Ok(of_standby)] = before else {
        bail!("{before:?}");
    };
    cluster.members[2].start()?;
    cluster.members[1].start_with(&["--take-over", "--yes"])?;
    cluster.members[0].start_with(&["--take-over", "--yes"])?;
    for index in [0, 1] {
        wait_logged(
            &cluster.members[index],
            "is not a standby of the database on m1",
        )?;
    }
    for index in [0, 1] {
        cluster.members[index].terminate_daemon()?;
    }
    is_untouched(&cluster.members[0], &primary, &of_primary)?;
    is_untouched(&cluster.members[1], &standby, &of_standby)?;
    cluster.finish()
}

#[test]
fn an_old_standby_that_has_followed_the_new_primary_by_itself_keeps_its_data() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-followed").make()?;
    let (_primary, standby) = old_pair(&cluster)?;
    let before = cluster.members[1].data_dir().metadata()?.ino();
    cluster.members[2].start()?;
    cluster.members[1].start_with(&["--take-over", "--yes"])?;
    cluster.members[0].start_with(&["--take-over", "--yes"])?;
    wait_logged(&cluster.members[1], "keeps running until its primary")?;
    cluster.members[1].stop_daemon()?;
    wait_until("it follows", LONG, || {
        let found = cluster.sql(1, "SELECT received_tli::text FROM pg_stat_wal_receiver");
        match found.as_deref() {
            Ok([timeline]) if timeline == "2" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    ensure!(
        cluster.members[1].postmaster_pid()? == standby.pid,
        "it was taken over before"
    );
    cluster.sql(0, "INSERT INTO kept VALUES (1001)")?;
    cluster.members[1].continue_daemon()?;
    ensure!(cluster.wait_replicating(LONG)? == 0, "the primary changed");
    let data = cluster.members[1].data_dir();
    ensure!(data.metadata()?.ino() == before, "another directory");
    ensure!(fs::read_to_string(data.join(MARK))? == "kept");
    ensure!(cluster.sql(1, "SELECT count(*)::text FROM kept")? == ["1001"]);
    cluster.finish()
}

/// The worst case while it waits: it gets the same timeline ID as the cluster's first primary.
#[test]
fn standby_promoted_manually_during_takeover_is_left_alone() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-promoted").make()?;
    let (_primary, standby) = old_pair(&cluster)?;
    cluster.members[2].start()?;
    cluster.members[1].start_with(&["--take-over", "--yes"])?;
    wait_logged(&cluster.members[1], "waiting for m1")?;
    ctl(&cluster.members[1], &["-w", "promote"])?;
    cluster.sql(1, "INSERT INTO kept VALUES (-1)")?;
    cluster.members[0].start_with(&["--take-over", "--yes"])?;
    let code = cluster.members[1].wait_for_exit(WAIT_TIMEOUT)?;
    ensure!(code != 0, "the daemon exited successfully");
    wait_logged(&cluster.members[1], "it has been promoted")?;
    cluster.expect_error("it has been promoted");
    ensure!(cluster.wait_streaming(1, LONG)? == 0, "the primary changed");
    let member = &cluster.members[1];
    ensure!(member.postmaster_pid()? == standby.pid, "it was restarted");
    ensure!(member.guard_pid().is_err(), "a guard was started");
    for (index, rows) in [(0, "1000"), (1, "1001")] {
        ensure!(cluster.sql(index, "SELECT count(*)::text FROM kept")? == [rows]);
    }
    cluster.finish()
}

#[test]
fn standby_once_run_outside_recovery_is_refused() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-strayed").make()?;
    old_pair(&cluster)?;
    let member = &cluster.members[1];
    let file = member.data_dir().join("standby.signal");
    ctl(member, &["-m", "fast", "stop"])?;
    // Briefly removing the file produces different WAL on the same timeline.
    fs::rename(&file, member.volume().join("signal"))?;
    ctl(member, &["-w", "-l", "/dev/null", "start"])?;
    cluster.sql(1, "INSERT INTO kept VALUES (-1)")?;
    cluster.sql(0, "INSERT INTO kept SELECT generate_series(1001, 2000)")?;
    ctl(member, &["-m", "fast", "stop"])?;
    fs::rename(member.volume().join("signal"), &file)?;
    let old = UnmanagedServer::start_again(member)?;
    // One dry run first, because a new session may write catalog caches.
    cluster.members[1].run_daemon(&["--take-over", "--dry-run"])?;
    let before = fingerprint_of(&cluster.members[1].data_dir())?;
    // It may stream briefly, until it reads a record that does not fit.
    wait_until("it is refused", WAIT_TIMEOUT, || {
        let member = &mut cluster.members[1];
        let ended = member
            .start_with(&["--take-over", "--yes"])
            .and_then(|()| member.wait_for_exit(Duration::from_secs(10)));
        let output = fs::read_to_string(member.log()).unwrap_or_default();
        match ended {
            Ok(code)
                if code != 0 && output.contains("the standby is not streaming, so its WAL") =>
            {
                Ok(())
            }
            Ok(_) => Err(output),
            Err(_) => Err(format!("{:?}", member.terminate_daemon())),
        }
    })?;
    let member = &cluster.members[1];
    is_untouched(member, &old, &before)?;
    cluster.expect_error("cannot take over the server");
    cluster.finish()
}
