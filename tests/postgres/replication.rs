//! Tests following an upstream, detaching, verifying the end of WAL and attaching again.

use std::time::Duration;

use anyhow::ensure;
use cluster_core::{Epoch, PostgresStatus, SyncQuorumId, TimelineId};
use cluster_postgres::Error;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::sleep;

use crate::interrupted::hold_before_signal;
use crate::place::{LIMIT, Server, on_every_major};

#[test]
fn a_standby_follows_under_its_name_is_detached_and_attached_again() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        let follows = b
            .wait_status("streaming", |status| match status {
                PostgresStatus::Standby(standby)
                    if standby
                        .receiver
                        .as_ref()
                        .is_some_and(|receiver| receiver.is_streaming) =>
                {
                    Some(standby.clone())
                }
                _ => None,
            })
            .await?;
        assert_eq!(follows.timeline, TimelineId(2));
        let upstream = follows.follows.expect("an upstream");
        assert_eq!((upstream.member.as_str(), upstream.epoch), ("a", Epoch(1)));
        let sender = a.primary().await?.senders.pop().expect("a walsender");
        assert_eq!(sender.application_name, "b~00000001~1");
        assert_eq!(sender.state, "streaming");
        b.postgres.detach(LIMIT).await?;
        let sealed = b.wait_end_of_wal().await?;
        assert!(sealed.receiver.is_none() && sealed.follows.is_none());
        a.run("CREATE TABLE after_the_seal (i int)").await?;
        let beyond = a.flushed().await?;
        assert!(b.standby().await?.end_of_wal() < beyond);
        b.postgres.attach(a.upstream(&b, 2)).await?;
        b.wait_replayed(beyond).await?;
        assert_eq!(
            b.standby().await?.follows.expect("an upstream").epoch,
            Epoch(2)
        );
        Ok(())
    });
}

/// After a crash and restart, a standby briefly reports less WAL than it acknowledged. Its position
/// counts only once it has verifiably reached the end of WAL.
#[test]
fn x1_restarted_standby_position_counts_only_once_verified() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        a.postgres
            .set_sync_quorum(SyncQuorumId(1), "ANY 1 (\"b~00000001~1\")")
            .await?;
        b.run("SELECT pg_wal_replay_pause()").await?;
        a.run("CREATE TABLE t AS SELECT repeat('x', 500) AS v FROM generate_series(1, 40000)")
            .await?;
        // The commit was acknowledged, so b has flushed up to here.
        let acknowledged = a.primary().await?.senders[0].flushed;
        a.crash().await?;
        b.crash().await?;
        b.postgres.start_standby(&b.inputs()).await?;
        let mut under_reports = 0;
        let proven = loop {
            match b.postgres.observe().await {
                PostgresStatus::Standby(standby) if standby.at_end_of_wal => break standby,
                PostgresStatus::Standby(standby) if standby.end_of_wal() < acknowledged => {
                    under_reports += 1;
                }
                _ => {}
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        };
        assert!(
            proven.end_of_wal() >= acknowledged,
            "{proven:?} {acknowledged}"
        );
        println!("{under_reports} polls saw less than was acknowledged, all before the end of WAL");
        b.promote(2, 3).await?;
        assert_eq!(b.number("SELECT count(*) FROM t").await?, 40000);
        Ok(())
    });
}

/// The postmaster signals a configuration change to its children one by one. Stalling it before it
/// signals the startup process must not delay a detach, because the daemon also signals that
/// process, which has reloaded before the detach returns.
#[test]
fn detach_does_not_wait_for_postmaster_to_signal_startup() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        let ask = "SELECT pid::int8 FROM pg_stat_activity WHERE backend_type = ";
        let startup = i32::try_from(b.number(&format!("{ask}'startup'")).await?)?;
        let receiver = i32::try_from(b.number(&format!("{ask}'walreceiver'")).await?)?;
        let file = std::fs::read_to_string(b.data_dir().join("postmaster.pid"))?;
        let postmaster: i32 = file.lines().next().unwrap_or_default().parse()?;
        let (held, is_held) = std::sync::mpsc::channel();
        let (go, may_go) = std::sync::mpsc::channel();
        let holder = hold_before_signal(postmaster, startup, held, may_go).await;
        let postgres = b.postgres.clone();
        let detaching = tokio::spawn(async move { postgres.detach(LIMIT).await });
        tokio::task::spawn_blocking(move || is_held.recv_timeout(LIMIT)).await??;
        detaching.await??;
        ensure!(has_exited(receiver), "the WAL receiver outlived the detach");
        let end = b.wait_end_of_wal().await?.verified_end();
        a.run("CREATE TABLE unseen ()").await?;
        go.send(())?;
        holder.await??;
        // The second, delayed SIGHUP must not restart the WAL receiver.
        sleep(Duration::from_millis(300)).await;
        let seen = b.wait_end_of_wal().await?;
        ensure!(
            seen.receiver.is_none() && seen.verified_end() == end,
            "{seen:?}"
        );
        Ok(())
    });
}

/// Returns whether a process can no longer run. An exiting process releases its memory, and with it
/// its command line, before it disappears.
fn has_exited(pid: i32) -> bool {
    let arguments = std::fs::read(format!("/proc/{pid}/cmdline"));
    arguments.unwrap_or_default().is_empty()
}

/// While its startup process is frozen, a standby keeps receiving WAL although `primary_conninfo`
/// is cleared.
#[test]
fn x10_cleared_conninfo_is_not_a_seal_while_walreceiver_runs() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        let query = "SELECT pid::int8 FROM pg_stat_activity WHERE backend_type = 'startup'";
        let startup = Pid::from_raw(i32::try_from(b.number(query).await?)?);
        kill(startup, Signal::SIGSTOP)?;
        // The limit ends before a frozen server is restarted.
        let frozen = b.postgres.detach(Duration::from_secs(1)).await;
        let seen = b.standby().await;
        kill(startup, Signal::SIGCONT)?;
        std::assert_matches!(frozen, Err(Error::TimedOut { .. }));
        assert!(
            seen?.receiver.is_some(),
            "the receiver is seen although conninfo is empty"
        );
        b.postgres.detach(LIMIT).await?;
        assert!(b.wait_end_of_wal().await?.receiver.is_none());
        Ok(())
    });
}

/// Replay would pause if the primary's `max_connections` were larger, so the standby uses the
/// larger value.
#[test]
fn x23_standby_with_lower_limits_starts_with_primary_values() {
    on_every_major(|bin| async move {
        let a = Server::with(&bin, "a", |options| {
            options
                .parameters
                .insert("max_connections".into(), "60".into());
        })
        .await?;
        let b = Server::with(&bin, "b", |options| {
            options
                .parameters
                .insert("max_connections".into(), "30".into());
        })
        .await?;
        a.bootstrap().await?;
        assert_eq!(
            a.text("SHOW max_connections").await?,
            "60",
            "initdb recorded the lower value"
        );
        b.follow_by_clone(&a, 1).await?;
        assert_eq!(b.text("SHOW max_connections").await?, "60");
        a.stop().await?;
        b.postgres.detach(LIMIT).await?;
        b.wait_end_of_wal().await?;
        assert_eq!(b.promote(2, 3).await?.timeline, TimelineId(3));
        Ok(())
    });
}

/// Builds without TLS reject `ssl = on` during validation. The others stream over TLS.
#[test]
fn members_stream_and_rewind_over_tls_when_it_is_configured() {
    on_every_major(|bin| async move {
        let certificates = tempfile::tempdir()?;
        std::fs::set_permissions(
            certificates.path(),
            std::os::unix::fs::PermissionsExt::from_mode(0o755),
        )?;
        let (certificate, key) = (
            certificates.path().join("c.pem"),
            certificates.path().join("k.pem"),
        );
        let made = std::process::Command::new("openssl")
            .args([
                "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=test",
            ])
            .arg("-out")
            .arg(&certificate)
            .arg("-keyout")
            .arg(&key)
            .output()?;
        anyhow::ensure!(made.status.success(), "openssl: {made:?}");
        std::fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        crate::place::chown_to_server_user(&key)?;
        let with_tls = |options: &mut cluster_postgres::PostgresOptions| {
            options.parameters.insert("ssl".into(), "on".into());
            options
                .parameters
                .insert("ssl_cert_file".into(), certificate.display().to_string());
            options
                .parameters
                .insert("ssl_key_file".into(), key.display().to_string());
            options.replication_tls.sslmode = Some("verify-ca".into());
            options.replication_tls.root_certificate = Some(certificate.clone());
        };
        let a = Server::with(&bin, "a", with_tls).await?;
        let problems = a.postgres.validate_parameters(&Default::default()).await?;
        if !problems.is_empty() {
            assert!(
                problems.iter().any(|problem| problem.contains("SSL")),
                "{problems:?}"
            );
            println!("{}: this build has no TLS", bin.display());
            return Ok(());
        }
        let b = Server::with(&bin, "b", with_tls).await?;
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        let encrypted =
            "SELECT count(*) FROM pg_stat_replication r JOIN pg_stat_ssl s USING (pid) WHERE s.ssl";
        // The clone already has all WAL, so streaming may start slightly later.
        let begin = tokio::time::Instant::now();
        while a.number(encrypted).await? != 1 {
            anyhow::ensure!(begin.elapsed() < LIMIT, "no standby streams over TLS");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        // The replication and rewind roles cannot connect without TLS.
        let plain = format!(
            "host=127.0.0.1 port={} user=rewinder dbname=postgres password=x",
            a.port
        );
        let refused = tokio_postgres::connect(&plain, tokio_postgres::NoTls)
            .await
            .err();
        assert!(format!("{refused:?}").contains("28000"), "{refused:?}");
        Ok(())
    });
}
