//! Tests timeline allocation: a promotion uses exactly the requested number, leaves no stale
//! history file, and never reuses a number.

use cluster_core::TimelineId;
use cluster_core::base::wal::timeline::{parse_switches, promotion_comment};
use cluster_postgres::{ConfigInputs, Error, StopMode};

use crate::place::{LIMIT, Server, on_every_major};

#[test]
fn x20_promotion_uses_exactly_the_assigned_timeline_id() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        a.postgres.initdb().await?;
        a.start().await?;
        a.wait_end_of_wal().await?;
        let promotion = a.promote(1, 7).await?;
        assert_eq!(promotion.timeline, TimelineId(7));
        let mut histories: Vec<String> = a
            .data_dir()
            .join("pg_wal")
            .read_dir()?
            .flatten()
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter(|name| name.ends_with(".history"))
            .collect();
        histories.sort();
        let expected: Vec<String> = (2..=7)
            .map(|number| format!("{number:08X}.history"))
            .collect();
        assert_eq!(
            histories, expected,
            "a standby requests each of these history files"
        );
        let text = std::fs::read_to_string(a.data_dir().join("pg_wal/00000007.history"))?;
        let switches = parse_switches(&text).unwrap_or_default();
        assert!(
            matches!(&switches[..], [only] if only.promotion.is_some()),
            "the new history must have exactly one entry, with an identifier: {text}"
        );
        a.run("CREATE TABLE t (i int)").await?;
        a.crash().await?;
        // What an interrupted promotion and a rewind leave behind.
        let path = |number: u32| a.data_dir().join(format!("pg_wal/{number:08X}.history"));
        std::fs::write(path(7), text.clone() + &promotion_comment(1, None))?;
        std::fs::remove_file(path(4))?;
        a.start().await?;
        assert_eq!(std::fs::read_to_string(path(7))?, text);
        assert!(path(4).exists(), "a cascading standby requests it");
        a.wait_end_of_wal().await?;
        assert_eq!(a.promote(2, 9).await?.timeline, TimelineId(9));
        assert_eq!(std::fs::read_to_string(path(7))?, text);
        let later = parse_switches(&std::fs::read_to_string(path(9))?).unwrap_or_default();
        assert!(
            matches!(&later[..], [first, second] if *first == switches[0]
                && second.promotion.is_some()
                && second.promotion != first.promotion),
            "{later:?}"
        );
        Ok(())
    });
}

/// A standby that followed across unused timeline numbers must not lose acknowledged WAL in a
/// crash. PostgreSQL searches for newer timelines only up to the first gap in their numbers.
#[test]
fn standby_crash_after_skipped_timeline_ids_keeps_received_wal() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        a.postgres.apply_config(&a.inputs()).await?;
        b.follow_by_clone(&a, 1).await?;
        a.crash().await?;
        a.start().await?;
        a.wait_end_of_wal().await?;
        a.promote(2, 5).await?;
        a.postgres.apply_config(&a.inputs()).await?;
        a.run("CREATE TABLE later AS SELECT 1 AS i").await?;
        b.postgres.attach(a.upstream(&b, 2)).await?;
        let begin = tokio::time::Instant::now();
        while b.number("SELECT count(*) FROM later").await.ok() != Some(1) {
            anyhow::ensure!(begin.elapsed() < LIMIT, "the standby does not follow");
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
        let had = b.standby().await?.end_of_wal();
        b.crash().await?;
        b.start().await?;
        b.wait_end_of_wal().await?;
        let has = b.standby().await?.end_of_wal();
        anyhow::ensure!(
            has >= had,
            "the WAL ends at {has}, but ended at {had} before the crash"
        );
        Ok(())
    });
}

#[test]
fn x20_a_left_over_placeholder_is_removed_before_the_start() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        a.bootstrap().await?;
        a.stop().await?;
        let left = a.data_dir().join("pg_wal/00000003.history");
        std::fs::write(&left, "1\t0/0\treserved\n")?;
        a.start().await?;
        assert!(!left.exists());
        a.wait_end_of_wal().await?;
        assert_eq!(a.promote(2, 4).await?.timeline, TimelineId(4));
        Ok(())
    });
}

#[test]
fn used_or_older_timeline_id_is_refused_before_any_change() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        a.bootstrap().await?;
        a.stop().await?;
        a.start().await?;
        a.wait_end_of_wal().await?;
        a.arm(2).await?;
        for taken in [1, 2] {
            let epoch = cluster_core::Epoch(2);
            let error = a
                .postgres
                .promote(epoch, TimelineId(taken), None, LIMIT)
                .await;
            std::assert_matches!(error, Err(Error::TimelineTaken { .. }));
        }
        a.standby().await?;
        Ok(())
    });
}

/// Without allocation, both would become timeline 3 with different rows, and would stream from each
/// other as if they shared one history.
#[test]
fn x15_x16_successive_promotions_get_distinct_timelines() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        a.run("CREATE TABLE t (i int, who text)").await?;
        b.follow_by_clone(&a, 1).await?;
        a.stop().await?;
        let end = b.standby().await?.end_of_wal();
        b.postgres.detach(LIMIT).await?;
        b.wait_end_of_wal().await?;
        assert!(b.standby().await?.end_of_wal() >= end);
        // A is promoted again on its own. Then B is promoted, unaware of that.
        a.start().await?;
        a.wait_end_of_wal().await?;
        a.promote(2, 3).await?;
        a.run("INSERT INTO t VALUES (1, 'from-a')").await?;
        a.postgres.sessions().checkpoint(LIMIT).await?;
        a.postgres.stop(StopMode::Immediate, LIMIT).await?;
        let fork = b.promote(3, 4).await?.fork;
        b.run("INSERT INTO t VALUES (1, 'from-b'), (2, 'from-b')")
            .await?;
        b.postgres.sessions().checkpoint(LIMIT).await?;
        // B's history never had timeline 3: A cannot stream, and a rewind sees the divergence.
        let upstream = b.upstream(&a, 3);
        b.postgres
            .apply_config(&ConfigInputs {
                upstream: None,
                ..b.inputs()
            })
            .await?;
        a.start().await?;
        a.wait_end_of_wal().await?;
        a.stop().await?;
        a.postgres.rewind(&upstream, &[TimelineId(3)], fork).await?;
        let wanted = cluster_postgres::WantedSlot {
            is_for_primary: false,
            name: upstream.slot.clone().expect("tests use slots"),
            reached: None,
        };
        b.postgres.slots().apply(&[wanted]).await?;
        let inputs = ConfigInputs {
            upstream: Some(upstream),
            ..a.inputs()
        };
        a.postgres.start_standby(&inputs).await?;
        a.postgres.wait_until_responding(LIMIT).await?;
        a.wait_replayed(b.flushed().await?).await?;
        assert_eq!(
            a.text("SELECT string_agg(who, ',') FROM t").await?,
            "from-b,from-b"
        );
        Ok(())
    });
}

/// PostgreSQL removes `standby.signal` before the end of recovery is durable. A crash in between
/// leaves a directory that would start as a primary on its old timeline.
#[test]
fn x17_standby_signal_is_restored_after_interrupted_promotion() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        b.crash().await?;
        std::fs::remove_file(b.data_dir().join("standby.signal"))?;
        std::fs::write(b.data_dir().join("promote"), "")?;
        std::fs::write(
            b.data_dir().join("pg_wal/00000003.history"),
            "1\t0/0\tleft over\n",
        )?;
        b.start().await?;
        let standby = b.wait_end_of_wal().await?;
        assert_eq!(standby.timeline, TimelineId(2));
        assert!(!b.data_dir().join("promote").exists());
        assert_eq!(b.promote(2, 4).await?.timeline, TimelineId(4));
        Ok(())
    });
}

/// Two promotions in a row within one segment: the second renames the segment that holds the first
/// fork, and a standby that missed both requests it under its old name.
#[test]
fn a_standby_that_missed_two_promotions_within_one_segment_still_follows() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        b.postgres.detach(LIMIT).await?;
        b.wait_end_of_wal().await?;
        let mut forks = Vec::new();
        for epoch in [2, 3] {
            a.crash().await?;
            a.start().await?;
            a.wait_end_of_wal().await?;
            forks.push(a.promote(epoch, u32::try_from(epoch)? + 1).await?.fork);
        }
        let segment = a.postgres.control().read().await?.wal_segment_bytes;
        let (first, second) = (forks[0].0 / segment, forks[1].0 / segment);
        assert_eq!(
            first, second,
            "test setup failed: the forks are in different segments"
        );
        let names = a.data_dir().join("pg_wal").read_dir()?.flatten();
        let mut names = names.filter_map(|entry| entry.file_name().into_string().ok());
        let is_renamed = |name: String| name.starts_with("00000003") && name.ends_with(".partial");
        assert!(
            names.any(is_renamed),
            "test setup failed: no segment was renamed"
        );
        a.postgres
            .wal()
            .spawn_parent_segment_copy(TimelineId(4))
            .await?;
        b.postgres.attach(a.upstream(&b, 3)).await?;
        a.run("CREATE TABLE after_both (i int)").await?;
        b.wait_replayed(a.flushed().await?).await?;
        assert_eq!(b.standby().await?.timeline, TimelineId(4));
        Ok(())
    });
}
