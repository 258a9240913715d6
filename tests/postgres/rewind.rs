//! Tests rejoining an old primary, and impossible or interrupted rewinds.

use anyhow::{Context, Result, ensure};
use cluster_core::base::postgres::Primary;
use cluster_core::features::replication::standby_names::{SetterStep, SetterView, next_step};
use cluster_core::{ClusterState, Epoch, PostgresStatus, SyncQuorumId, TimelineId};
use cluster_postgres::{ConfigInputs, Error, Postgres, Promotion, Supervisor, WantedSlot};

use tokio::time::Instant;

use crate::interrupted::HeldTool;
use crate::place::{LIMIT, Server, on_every_major};

/// A has crashed with rows that B never received. B is the primary on timeline 3.
pub async fn diverged(bin: &std::path::Path) -> Result<(Server, Server, Promotion)> {
    diverged_after(bin, "SELECT").await
}

/// Like [`diverged`], but both servers have the writes of `common`, so the fork comes after them.
async fn diverged_after(
    bin: &std::path::Path,
    common: &str,
) -> Result<(Server, Server, Promotion)> {
    let (a, b) = (Server::new(bin, "a").await?, Server::new(bin, "b").await?);
    a.bootstrap().await?;
    a.run("CREATE TABLE t (i int); INSERT INTO t VALUES (1)")
        .await?;
    b.follow_by_clone(&a, 1).await?;
    a.run(common).await?;
    b.wait_replayed(a.flushed().await?).await?;
    b.postgres.detach(LIMIT).await?;
    b.wait_end_of_wal().await?;
    a.run("INSERT INTO t SELECT generate_series(100, 5000)")
        .await?;
    a.crash().await?;
    let promotion = b.promote(2, 3).await?;
    b.postgres.apply_config(&b.inputs()).await?;
    b.run("INSERT INTO t VALUES (2)").await?;
    b.postgres.sessions().checkpoint(LIMIT).await?;
    Ok((a, b, promotion))
}

#[test]
fn crashed_primary_with_standby_signal_is_recovered_and_rewound() {
    on_every_major(|bin| async move {
        let (a, b, promotion) = diverged(&bin).await?;
        let upstream = b.upstream(&a, 2);
        // Crash recovery must run first, as a standby without upstream. pg_rewind cannot do that
        // itself with `standby.signal` present.
        let refused = a
            .postgres
            .rewind(&upstream, &[TimelineId(2)], promotion.fork)
            .await;
        std::assert_matches!(refused, Err(Error::NeedsClone { .. }));
        // A clone would be the next step, so the WAL that only A has is saved first.
        let saved_dir = a.state_dir().join("divergent-wal");
        assert!(
            saved_dir.read_dir()?.count() == 1,
            "{}",
            saved_dir.display()
        );
        a.start().await?;
        let ended = a.wait_end_of_wal().await?;
        assert!(ended.end_of_wal() > promotion.fork && ended.timeline == TimelineId(2));
        a.stop().await?;
        let outcome = a
            .postgres
            .rewind(&upstream, &[TimelineId(2)], promotion.fork)
            .await?;
        let saved = outcome
            .divergent_wal
            .expect("the divergent WAL is small enough to keep");
        assert!(
            saved.read_dir()?.count() >= 1,
            "the divergent WAL must be saved"
        );
        assert!(
            a.postgres.data().has_standby_signal() && a.postgres.state_dir().any_marker().is_none()
        );
        let slot = upstream.slot.clone().expect("tests use slots");
        b.postgres
            .slots()
            .apply(&[WantedSlot {
                is_for_primary: false,
                name: slot,
                reached: None,
            }])
            .await?;
        let inputs = ConfigInputs {
            upstream: Some(upstream),
            ..a.inputs()
        };
        a.postgres.start_standby(&inputs).await?;
        a.postgres.wait_until_responding(LIMIT).await?;
        a.wait_replayed(b.flushed().await?).await?;
        assert_eq!(a.standby().await?.timeline, TimelineId(3));
        assert_eq!(
            a.text("SELECT string_agg(i::text, ',') FROM t").await?,
            "1,2"
        );
        assert_eq!(
            a.text("SHOW port").await?,
            a.port.to_string(),
            "the source's files are ignored"
        );
        Ok(())
    });
}

/// Without the rejoin checks, a diverged old primary acknowledges WAL that it does not have. The
/// new primary detects this by inspecting its walsenders.
#[test]
fn x28_diverged_old_primary_under_a_sync_name_is_detected() {
    on_every_major(|bin| async move {
        // A base backup starts a new segment. With the fork exactly there, A would request nothing
        // from B.
        let (a, b, _) = diverged_after(&bin, "CREATE TABLE common (i int)").await?;
        let upstream = b.upstream(&a, 2);
        let slot = upstream.slot.clone().expect("tests use slots");
        b.postgres
            .slots()
            .apply(&[WantedSlot {
                is_for_primary: false,
                name: slot,
                reached: None,
            }])
            .await?;
        b.postgres
            .set_sync_quorum(SyncQuorumId(1), "ANY 1 (\"a~00000001~2\")")
            .await?;
        let state = ClusterState::default();
        let step = |primary: &Primary| {
            next_step(&SetterView {
                state: &state,
                epoch: Epoch(2),
                confirmed_newest: None,
                primary,
                given: SyncQuorumId(1),
                reloaded_unix_ms: None,
                canary_waited: false,
            })
        };
        let before = step(&b.primary().await?);
        assert!(!matches!(before, SetterStep::Poisoned { .. }), "{before:?}");
        let inputs = ConfigInputs {
            upstream: Some(upstream),
            ..a.inputs()
        };
        a.postgres.start_standby(&inputs).await?;
        let begin = Instant::now();
        loop {
            let seen = b.primary().await?;
            match step(&seen) {
                SetterStep::Poisoned { name } => {
                    assert_eq!(name, "a~00000001~2");
                    return Ok(());
                }
                _ => ensure!(
                    begin.elapsed() < LIMIT,
                    "the diverged standby was never detected; last status: {seen:?}"
                ),
            }
        }
    });
}

/// The source's latest WAL may be lost with the source. Without that WAL, a rewound copy never
/// becomes consistent.
#[test]
fn inconsistent_rewind_is_distinguished_from_start_or_stop() {
    on_every_major(|bin| async move {
        let (a, b, promotion) = diverged(&bin).await?;
        a.start().await?;
        a.wait_end_of_wal().await?;
        a.stop().await?;
        let upstream = b.upstream(&a, 2);
        a.postgres
            .rewind(&upstream, &[TimelineId(2)], promotion.fork)
            .await?;
        let is_unusable = |seen: &PostgresStatus| matches!(seen, PostgresStatus::Unusable { clone_would_cure: true, why } if why.contains("stopped after a rewind"));
        let seen = a.postgres.observe().await;
        assert!(is_unusable(&seen), "{seen:?}");
        for entry in std::fs::read_dir(a.data_dir().join("pg_wal"))?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.len() == 24 && name.starts_with("00000003") {
                std::fs::remove_file(entry.path())?;
            }
        }
        a.postgres.start_standby(&a.inputs()).await?;
        let is_seen = |seen: &PostgresStatus| matches!(seen, PostgresStatus::Starting { rewound_for: Some(epoch), .. } if *epoch == Epoch::NONE);
        let begin = std::time::Instant::now();
        loop {
            let seen = a.postgres.observe().await;
            if is_seen(&seen) {
                break;
            }
            assert!(begin.elapsed() < LIMIT, "{seen:?}");
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
        // B's base backup started at the same checkpoint, so replaying its end-of-backup record
        // clears the rewind's flag in the control file.
        while a.postgres.control().read().await?.backup_end_required {
            assert!(
                begin.elapsed() < LIMIT,
                "the end of the backup was not replayed"
            );
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
        let seen = a.postgres.observe().await;
        assert!(is_seen(&seen), "{seen:?}");
        // Escalate as the daemon does: on a busy machine, PostgreSQL 18 may keep waiting for WAL
        // after a fast stop.
        a.postgres.stop_budgeted(LIMIT).await?;
        // A restarted daemon reaches the same conclusion.
        let supervisor: std::sync::Arc<dyn Supervisor> = a.supervisor.clone();
        let again = Postgres::open(a.postgres.options().clone(), supervisor).await?;
        let seen = again.observe().await;
        assert!(is_unusable(&seen), "{seen:?}");
        let seen = a.postgres.observe().await;
        assert!(is_unusable(&seen), "{seen:?}");
        // Streaming from its source, the server becomes consistent and is then an ordinary standby.
        let slot = upstream.slot.clone().expect("tests use slots");
        b.postgres
            .slots()
            .apply(&[WantedSlot {
                is_for_primary: false,
                name: slot,
                reached: None,
            }])
            .await?;
        let inputs = ConfigInputs {
            upstream: Some(upstream),
            ..a.inputs()
        };
        a.postgres.start_standby(&inputs).await?;
        a.postgres.wait_until_responding(LIMIT).await?;
        a.postgres.observe().await;
        a.stop().await?;
        let seen = a.postgres.observe().await;
        std::assert_matches!(seen, PostgresStatus::Stopped(_));
        Ok(())
    });
}

#[test]
fn a_source_that_cannot_be_reached_changes_nothing() {
    on_every_major(|bin| async move {
        let (a, b, promotion) = diverged(&bin).await?;
        a.start().await?;
        a.wait_end_of_wal().await?;
        a.stop().await?;
        let upstream = b.upstream(&a, 2);
        b.stop().await?;
        let error = a
            .postgres
            .rewind(&upstream, &[TimelineId(2)], promotion.fork)
            .await;
        std::assert_matches!(error, Err(Error::SourceUnreachable { .. }));
        assert!(
            a.postgres.state_dir().any_marker().is_none() && a.postgres.data().has_standby_signal()
        );
        a.start().await?;
        Ok(())
    });
}

#[test]
fn interrupted_rewind_is_never_started_and_a_clone_fixes_it() {
    on_every_major(|bin| async move {
        let (a, b, _) = diverged(&bin).await?;
        // The marker that a crash during a rewind leaves.
        std::fs::write(a.state_dir().join("unfinished-rewind"), "b")?;
        let seen = a.postgres.observe().await;
        assert!(
            matches!(
                seen,
                PostgresStatus::Unusable {
                    clone_would_cure: true,
                    ..
                }
            ),
            "{seen:?}"
        );
        let started = a.postgres.start_standby(&a.inputs()).await;
        std::assert_matches!(started, Err(Error::Unfinished { .. }));
        a.follow_by_clone(&b, 2).await?;
        assert_eq!(
            a.text("SELECT string_agg(i::text, ',') FROM t").await?,
            "1,2"
        );
        Ok(())
    });
}

/// A rewind killed at any point leaves a directory that is never started. Two points are tested:
/// after copying has begun, and after copying but before the control file is written.
#[test]
fn x18_a_rewind_killed_in_the_middle_is_never_started() {
    on_every_major(|bin| async move {
        let tool = HeldTool::new(&bin, "pg_rewind", "--no-ensure-shutdown")?;
        for stage in ["copying", "copied"] {
            let (a, b, promotion) = diverged(tool.bin()).await?;
            a.start().await?;
            a.wait_end_of_wal().await?;
            a.stop().await?;
            let data = a.data_dir();
            let copied = data.join("postgresql.auto.conf");
            let before = copied.metadata()?.modified()?;
            let killer = tool.kill_next_run(move || match stage {
                "copying" => copied
                    .metadata()
                    .and_then(|it| it.modified())
                    .is_ok_and(|now| now != before),
                _ => data.join("backup_label").exists(),
            })?;
            let upstream = b.upstream(&a, 2);
            let result = a
                .postgres
                .rewind(&upstream, &[TimelineId(2)], promotion.fork)
                .await;
            killer
                .await?
                .with_context(|| format!("kill at stage {stage}"))?;
            assert!(
                matches!(result, Err(Error::NeedsClone { .. })),
                "{stage}: {result:?}"
            );
            let started = a.postgres.start_standby(&a.inputs()).await;
            assert!(
                matches!(started, Err(Error::Unfinished { .. })),
                "{stage}: {started:?}"
            );
            a.follow_by_clone(&b, 2).await?;
            assert_eq!(
                a.text("SELECT string_agg(i::text, ',') FROM t").await?,
                "1,2"
            );
        }
        Ok(())
    });
}

#[test]
fn x19_a_rewound_directory_has_its_signal_and_starts_read_only() {
    on_every_major(|bin| async move {
        let (a, b, promotion) = diverged(&bin).await?;
        a.start().await?;
        a.wait_end_of_wal().await?;
        a.stop().await?;
        let upstream = b.upstream(&a, 2);
        a.postgres
            .rewind(&upstream, &[TimelineId(2)], promotion.fork)
            .await?;
        assert!(a.data_dir().join("standby.signal").is_file());
        let slot = upstream.slot.clone().expect("tests use slots");
        b.postgres
            .slots()
            .apply(&[WantedSlot {
                is_for_primary: false,
                name: slot,
                reached: None,
            }])
            .await?;
        // The server becomes consistent only with WAL from the source.
        let inputs = ConfigInputs {
            upstream: Some(upstream),
            ..a.inputs()
        };
        a.postgres.start_standby(&inputs).await?;
        a.postgres.wait_until_responding(LIMIT).await?;
        assert!(
            a.run("INSERT INTO t VALUES (3)").await.is_err(),
            "no second primary"
        );
        Ok(())
    });
}

/// pg_rewind compares only timeline numbers.
#[test]
fn x15_no_rewind_required_result_is_not_trusted() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        a.stop().await?;
        let fork = b.standby().await?.end_of_wal();
        let upstream = a.upstream(&b, 1);
        b.postgres.detach(LIMIT).await?;
        b.wait_end_of_wal().await?;
        b.stop().await?;
        a.start().await?;
        a.wait_end_of_wal().await?;
        a.promote(2, 3).await?;
        a.postgres.apply_config(&a.inputs()).await?;
        a.postgres.sessions().checkpoint(LIMIT).await?;
        let error = b.postgres.rewind(&upstream, &[TimelineId(2)], fork).await;
        std::assert_matches!(&error, Err(Error::NeedsClone { why }) if why.contains("found no divergence"));
        assert!(
            b.postgres.state_dir().any_marker().is_none(),
            "nothing was changed"
        );
        Ok(())
    });
}
