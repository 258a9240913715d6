//! Tests difficult promotions: replay paused or delayed, parameters too low, killed halfway.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_core::{Lsn, PostgresStatus, TimelineId};
use cluster_postgres::{ConfigInputs, StopMode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::interrupted::kill_when;
use crate::place::{LIMIT, Server, on_every_major};

/// Returns a crashed primary and a standby that has received 1000 rows without replaying them.
async fn received_and_not_replayed(
    bin: &std::path::Path,
    delay: Option<&str>,
) -> Result<(Server, Server)> {
    let a = Server::new(bin, "a").await?;
    let b = Server::with(bin, "b", |options| {
        if let Some(delay) = delay {
            let name = "recovery_min_apply_delay".to_owned();
            options.parameters.insert(name, delay.to_owned());
        }
    })
    .await?;
    a.bootstrap().await?;
    a.run("CREATE TABLE t (i int)").await?;
    b.follow_by_clone(&a, 1).await?;
    if delay.is_none() {
        b.run("SELECT pg_wal_replay_pause()").await?;
        b.wait_status("a pause", |status| match status {
            PostgresStatus::Standby(standby) => standby.replay_paused.then_some(()),
            _ => None,
        })
        .await?;
    }
    a.run("INSERT INTO t SELECT generate_series(1, 1000)")
        .await?;
    let written = a.flushed().await?;
    let received = |status: &PostgresStatus| match status {
        PostgresStatus::Standby(standby) => {
            (standby.received.unwrap_or(Lsn::ZERO) >= written).then_some(())
        }
        _ => None,
    };
    b.wait_status("1000 rows received", received).await?;
    ensure!(
        b.number("SELECT count(*) FROM t").await? == 0,
        "test setup failed: the rows were replayed"
    );
    a.crash().await?;
    b.postgres.detach(LIMIT).await?;
    let standby = b.standby().await?;
    ensure!(
        !standby.at_end_of_wal,
        "a standby with unreplayed WAL must not be at the end of WAL: {standby:?}"
    );
    Ok((a, b))
}

#[test]
fn x24_a_promotion_replays_what_a_pause_held_back() {
    on_every_major(|bin| async move {
        let (_a, b) = received_and_not_replayed(&bin, None).await?;
        assert_eq!(b.promote(2, 3).await?.timeline, TimelineId(3));
        assert_eq!(b.number("SELECT count(*) FROM t").await?, 1000);
        Ok(())
    });
}

#[test]
fn x24_a_promotion_replays_what_an_apply_delay_held_back() {
    on_every_major(|bin| async move {
        let (_a, b) = received_and_not_replayed(&bin, Some("1h")).await?;
        assert_eq!(b.promote(2, 3).await?.timeline, TimelineId(3));
        assert_eq!(b.number("SELECT count(*) FROM t").await?, 1000);
        Ok(())
    });
}

/// The primary restarts with a higher `max_connections` than its running standby. Replay pauses,
/// and a promotion would shut the standby down. The pause is reported, which rules out promotion
/// (`ineligible_member_is_not_a_candidate`), and a restart fixes it.
#[test]
fn x23_standby_paused_by_low_limits_is_fixed_by_a_restart() {
    on_every_major(|bin| async move {
        let few = |options: &mut cluster_postgres::PostgresOptions| {
            let name = "max_connections".to_owned();
            options.parameters.insert(name, "30".to_owned());
        };
        let a = Server::with(&bin, "a", few).await?;
        let b = Server::with(&bin, "b", few).await?;
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        assert_eq!(b.text("SHOW max_connections").await?, "30");
        let mut more = a.inputs();
        let name = "max_connections".to_owned();
        more.member_parameters.insert(name, "60".to_owned());
        a.stop().await?;
        a.postgres.start_standby(&more).await?;
        a.postgres.wait_until_responding(LIMIT).await?;
        a.wait_end_of_wal().await?;
        a.promote(2, 3).await?;
        b.postgres.attach(a.upstream(&b, 2)).await?;
        b.wait_status("a pause", |status| match status {
            PostgresStatus::Standby(standby) => standby.replay_paused.then_some(()),
            _ => None,
        })
        .await?;
        b.postgres.stop(StopMode::Fast, LIMIT).await?;
        let inputs = ConfigInputs {
            upstream: Some(a.upstream(&b, 2)),
            ..b.inputs()
        };
        b.postgres.start_standby(&inputs).await?;
        b.postgres.wait_until_responding(LIMIT).await?;
        a.run("CREATE TABLE after_the_cure (i int)").await?;
        b.wait_replayed(a.flushed().await?).await?;
        assert_eq!(b.text("SHOW max_connections").await?, "60");
        assert!(!b.standby().await?.replay_paused);
        Ok(())
    });
}

/// PostgreSQL removes `standby.signal` before the end of recovery is durable. A kill in between
/// leaves a directory that a manual start would open as a primary on its old timeline.
#[test]
fn x17_a_promotion_killed_after_it_removed_the_signal_leaves_a_standby() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        a.run("CREATE TABLE t AS SELECT generate_series(1, 1000) AS i")
            .await?;
        b.follow_by_clone(&a, 1).await?;
        b.postgres.detach(LIMIT).await?;
        b.wait_end_of_wal().await?;
        let query = "SELECT pid::int8 FROM pg_stat_activity WHERE backend_type = 'startup'";
        let startup = i32::try_from(b.number(query).await?)?;
        b.arm(2).await?;
        let signal = b.data_dir().join("standby.signal");
        let killer = kill_when(startup, move || !signal.exists()).await;
        let limit = Duration::from_secs(30);
        let promoted = b.promote_armed(2, 3, limit).await;
        killer.await??;
        ensure!(
            promoted.is_err(),
            "a killed promotion must fail: {promoted:?}"
        );
        // The worst case: no `standby.signal`, and no history file of a new timeline.
        ensure!(!b.data_dir().join("standby.signal").exists());
        ensure!(!b.data_dir().join("pg_wal/00000003.history").exists());
        b.crash().await?;
        b.start().await?;
        let refused = b.run("CREATE TABLE second_primary ()").await;
        ensure!(refused.is_err(), "the server accepts writes");
        let standby = b.wait_end_of_wal().await?;
        assert_eq!(standby.timeline, TimelineId(2));
        assert_eq!(b.promote(3, 4).await?.timeline, TimelineId(4));
        assert_eq!(b.number("SELECT count(*) FROM t").await?, 1000);
        Ok(())
    });
}

/// Such a backend uses the standby's `pg_hba.conf`, and is not yet in `pg_stat_activity`.
#[test]
fn a_login_that_began_on_the_standby_does_not_reach_the_primary() {
    const SSL_REQUEST: &[u8] = b"\0\0\0\x08\x04\xd2\x16\x2f";
    const STARTUP_MESSAGE: &[u8] = b"\0\0\0\x12\0\x03\0\0user\0app\0\0";
    on_every_major(|bin| async move {
        let a = Server::with(&bin, "a", |options| {
            options.hba_lines = vec!["host all app 127.0.0.1/32 scram-sha-256".to_owned()];
        })
        .await?;
        a.postgres.initdb().await?;
        a.start().await?;
        a.wait_end_of_wal().await?;
        a.postgres.open_gate().await?;
        let mut logins = Vec::new();
        for (message, reply) in [(SSL_REQUEST, b'N'), (STARTUP_MESSAGE, b'R')] {
            let mut login = TcpStream::connect(("127.0.0.1", a.port)).await?;
            login.write_all(message).await?;
            assert_eq!(login.read_u8().await?, reply);
            logins.push(login);
        }
        a.promote(1, 2).await?;
        for mut login in logins {
            // Shorter than `authentication_timeout`, which would close the connection too.
            let limit = Duration::from_secs(20);
            let closed = tokio::time::timeout(limit, login.read_to_end(&mut Vec::new())).await;
            assert!(closed.is_ok(), "the login is still open");
        }
        Ok(())
    });
}
