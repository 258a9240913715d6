//! Tests that a stop blocked by another process finishes within its time budget and leaves no
//! process behind.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_core::PostgresStatus;
use cluster_postgres::{ConfigInputs, Error, StopMode};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::Instant;

use crate::place::{LIMIT, Server, on_every_major};

/// An unblocked fast stop finishes within this time.
const FAST_STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// The total time allowed for a stop.
const BUDGET: Duration = Duration::from_secs(5);

/// Asserts that a fast stop hangs although the control file says `shut down`, and that a budgeted
/// stop finishes.
async fn is_held_up_and_ends_within_its_budget(server: &Server) -> Result<()> {
    let held_up = server
        .postgres
        .stop(StopMode::Fast, FAST_STOP_TIMEOUT)
        .await;
    ensure!(
        matches!(held_up, Err(Error::TimedOut { .. })),
        "test setup failed: the fast stop was not blocked: {held_up:?}"
    );
    let begin = Instant::now();
    let ended = server.postgres.stop_budgeted(BUDGET).await?;
    ensure!(ended == StopMode::Immediate, "{ended:?}");
    let took = begin.elapsed();
    ensure!(
        took < BUDGET + Duration::from_secs(2),
        "the stop took {took:?}"
    );
    // The shutdown checkpoint was written. Only a process that did not exit delayed the stop.
    let PostgresStatus::Stopped(stopped) = server.postgres.observe().await else {
        anyhow::bail!("the server is not stopped");
    };
    ensure!(stopped.clean, "{stopped:?}");
    Ok(())
}

/// A walsender waits until its standby has flushed everything, indefinitely if `wal_sender_timeout`
/// and `tcp_user_timeout` are 0.
#[test]
fn x13_a_frozen_standby_does_not_hold_up_a_stop_beyond_its_budget() {
    on_every_major(|bin| async move {
        let no_timeout = |options: &mut cluster_postgres::PostgresOptions| {
            let conninfo = &mut options.replication_tls.extra;
            let unlimited = "-c wal_sender_timeout=0 -c tcp_user_timeout=0";
            conninfo.insert("options".into(), unlimited.into());
        };
        let a = Server::new(&bin, "a").await?;
        let b = Server::with(&bin, "b", no_timeout).await?;
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        // A receiver reports `streaming` as soon as it has connected, but a walsender delays a
        // shutdown only after START_REPLICATION.
        a.run("CREATE TABLE streamed ()").await?;
        b.wait_replayed(a.flushed().await?).await?;
        let receiver = b
            .wait_status("a receiver", |status| match status {
                // A receiver that is still starting may be replaced by another.
                PostgresStatus::Standby(standby) => standby
                    .receiver
                    .clone()
                    .filter(|receiver| receiver.is_streaming),
                _ => None,
            })
            .await?;
        kill(Pid::from_raw(receiver.pid), Signal::SIGSTOP)?;
        a.run("CREATE TABLE t AS SELECT generate_series(1, 1000) AS i")
            .await?;
        let checked = is_held_up_and_ends_within_its_budget(&a).await;
        kill(Pid::from_raw(receiver.pid), Signal::SIGCONT)?;
        checked
    });
}

/// The archiver finishes its current segment before it exits.
#[test]
fn x14_an_archive_command_that_hangs_does_not_hold_up_a_stop_beyond_its_budget() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        a.bootstrap().await?;
        let inputs = ConfigInputs {
            archive_command: Some("sleep 1000".to_owned()),
            ..a.inputs()
        };
        a.postgres.apply_config(&inputs).await?;
        a.run("CREATE TABLE t (i int)").await?;
        a.run("SELECT pg_switch_wal()").await?;
        let hanging = || {
            let all = std::path::Path::new("/proc").read_dir().into_iter();
            all.flatten()
                .flatten()
                .filter(|process| {
                    let arguments = std::fs::read(process.path().join("cmdline"));
                    let cwd = std::fs::read_link(process.path().join("cwd"));
                    arguments.is_ok_and(|cmdline| cmdline.starts_with(b"sleep\x001000"))
                        && cwd.is_ok_and(|dir| dir == a.data_dir())
                })
                .count()
        };
        let begin = Instant::now();
        while hanging() == 0 {
            ensure!(
                begin.elapsed() < crate::place::LIMIT,
                "archive_command never started"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        is_held_up_and_ends_within_its_budget(&a).await?;
        ensure!(hanging() == 0, "archive_command is still running");
        Ok(())
    });
}

/// A member that leaves right after a switchover may already be preparing its start as a standby.
#[test]
fn a_permanent_stop_prevents_a_start_that_is_under_way() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        a.bootstrap().await?;
        a.stop().await?;
        let inputs = a.inputs();
        let (started, stopped) = tokio::join!(
            a.postgres.start_standby(&inputs),
            a.postgres.stop_permanently(LIMIT)
        );
        stopped?;
        ensure!(matches!(started, Err(Error::StaysStopped)), "{started:?}");
        let status = a.postgres.observe().await;
        ensure!(matches!(status, PostgresStatus::Stopped(_)), "{status:?}");
        Ok(())
    });
}
