//! Tests creating, advancing and dropping replication slots, on a primary and on a standby.

use cluster_postgres::{Staging, StagingInputs, WantedSlot};

use crate::place::{Server, on_every_major};

fn wanted(name: &str) -> WantedSlot {
    WantedSlot {
        is_for_primary: false,
        name: name.to_owned(),
        reached: None,
    }
}

#[test]
fn member_slots_are_created_advanced_and_dropped() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        for server in [&a, &b] {
            server.run("SELECT 1").await?;
            let mut slots = vec![wanted("clusterd_b"), wanted("clusterd_c")];
            server.postgres.slots().apply(&slots).await?;
            server.postgres.slots().apply(&slots).await?;
            let query = "SELECT (restart_lsn - '0/0')::int8 FROM pg_replication_slots \
                         WHERE slot_name = 'clusterd_c'";
            let before = server.number(query).await?;
            a.run("CREATE TABLE IF NOT EXISTS t AS SELECT generate_series(1, 10000) AS i")
                .await?;
            let reached = a.flushed().await?;
            b.wait_replayed(reached).await?;
            slots[1].reached = Some(reached);
            server.postgres.slots().apply(&slots).await?;
            let after = server.number(query).await?;
            assert!(after > before, "{after} {before} on {}", server.name);
            server
                .run("SELECT pg_create_physical_replication_slot('somebody_elses')")
                .await?;
            server.postgres.slots().apply(&slots[..1]).await?;
            let names =
                "SELECT string_agg(slot_name, ',' ORDER BY slot_name) FROM pg_replication_slots";
            assert_eq!(server.text(names).await?, "clusterd_b,somebody_elses");
        }
        Ok(())
    });
}

#[test]
fn slot_for_the_primary_stops_at_the_last_restartpoint() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        b.run("SELECT 1").await?;
        let mut slots = [WantedSlot {
            is_for_primary: true,
            ..wanted("clusterd_a")
        }];
        b.postgres.slots().apply(&slots).await?;
        a.run("CREATE TABLE before_checkpoint ()").await?;
        a.run("CHECKPOINT").await?;
        a.run("CREATE TABLE after_checkpoint ()").await?;
        b.wait_replayed(a.flushed().await?).await?;
        b.run("CHECKPOINT").await?;
        slots[0].reached = Some(a.flushed().await?);
        b.postgres.slots().apply(&slots).await?;
        let retained = "SELECT restart_lsn::text FROM pg_replication_slots";
        let redo = "SELECT redo_lsn::text FROM pg_control_checkpoint()";
        assert_eq!(b.text(retained).await?, a.text(redo).await?);
        Ok(())
    });
}

#[test]
fn active_slot_is_dropped_if_its_consumer_would_miss_changes() {
    on_every_major(|bin| async move {
        let server = Server::new(&bin, "a").await?;
        server.bootstrap().await?;
        server
            .run("SELECT pg_create_physical_replication_slot('feed')")
            .await?;
        let received = server.path().join("received");
        server.make_directory(&received)?;
        let mut user = std::process::Command::new(bin.join("pg_receivewal"))
            .args(["--no-loop", "--slot", "feed", "--username", "postgres"])
            .arg("--host")
            .arg(&server.postgres.options().socket_dir)
            .args(["--port", &server.port.to_string()])
            .arg("--directory")
            .arg(&received)
            .spawn()?;
        let used = "SELECT count(*) FROM pg_replication_slots WHERE active";
        while server.number(used).await? == 0 {
            assert_eq!(user.try_wait()?, None, "{}", server.log());
        }
        let noted = ["feed".to_owned(), "never_made".to_owned()];
        server.postgres.slots().mark_copies(&[], &noted)?;
        server.postgres.slots().drop_unfinished().await?;
        let left = "SELECT count(*) FROM pg_replication_slots";
        assert_eq!(server.number(left).await?, 0);
        user.wait()?;
        Ok(())
    });
}

#[test]
fn member_slot_invalidated_by_the_wal_limit_is_recreated() {
    on_every_major(|bin| async move {
        let small_cap = |options: &mut cluster_postgres::PostgresOptions| {
            for (name, value) in [("max_slot_wal_keep_size", "1MB"), ("wal_keep_size", "0")] {
                options.parameters.insert(name.into(), value.into());
            }
        };
        let server = Server::with(&bin, "a", small_cap).await?;
        server.bootstrap().await?;
        let slots = [wanted("clusterd_b")];
        server.postgres.slots().apply(&slots).await?;
        let status = "SELECT coalesce(wal_status, 'none') FROM pg_replication_slots";
        while server.text(status).await? != "lost" {
            server
                .run("CREATE TABLE IF NOT EXISTS t (filler text)")
                .await?;
            server
                .run("INSERT INTO t SELECT repeat('x', 1000) FROM generate_series(1, 20000)")
                .await?;
            server.run("SELECT pg_switch_wal()").await?;
            server.run("CHECKPOINT").await?;
        }
        // `max_slot_wal_keep_size` has invalidated the slot, so it is recreated.
        server.postgres.slots().apply(&slots).await?;
        assert_eq!(server.text(status).await?, "reserved");
        Ok(())
    });
}

/// The clone lacks the slot's WAL, timeline and snapshot. PostgreSQL does not start with an invalid state file.
#[test]
fn a_staged_copy_brings_its_wal_and_a_damaged_one_is_discarded() {
    on_every_major(|bin| async move {
        let logical = |options: &mut cluster_postgres::PostgresOptions| {
            options
                .parameters
                .insert("wal_level".into(), "logical".into());
        };
        let a = Server::with(&bin, "a", logical).await?;
        let b = Server::with(&bin, "b", logical).await?;
        a.bootstrap().await?;
        for statement in [
            "CREATE TABLE t (i int)",
            "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')",
            "SELECT pg_create_logical_replication_slot('damaged', 'test_decoding')",
            "CHECKPOINT",
            "SELECT pg_replication_slot_advance('cdc', pg_current_wal_lsn())",
            "INSERT INTO t VALUES (42)",
            "SELECT pg_switch_wal()",
        ] {
            a.run(statement).await?;
        }
        a.stop().await?;
        a.start().await?;
        a.wait_end_of_wal().await?;
        a.promote(2, 3).await?;
        b.follow_by_clone(&a, 2).await?;
        let (source, received) = (a.upstream(&b, 2), a.flushed().await?);
        b.wait_replayed(received).await?;
        let mut inputs = StagingInputs {
            source: &source,
            received,
            retained: Some(received),
            room: 0,
        };
        for original in b.postgres.remote().slots(&source).await? {
            if !original.is_logical() {
                continue;
            }
            let mut staging = b.postgres.stage_slot(&original, false, &inputs).await?;
            assert!(inputs.room > 0 || matches!(staging, Staging::NoRoom(_)));
            inputs.room = u64::MAX;
            while staging != Staging::Complete {
                staging = b.postgres.stage_slot(&original, false, &inputs).await?;
                std::assert_matches!(staging, Staging::Complete | Staging::Fetching(_));
            }
        }
        let damaged = b.data_dir().join("pg_wal/clusterd-slots/damaged.json");
        let text = std::fs::read_to_string(&damaged)?;
        std::fs::write(&damaged, text.replace("AAAAAAAA", "AAAABAAA"))?;
        b.stop().await?;
        b.start().await?;
        b.wait_end_of_wal().await?;
        let copies = b.postgres.slots().list().await?;
        assert!(copies.iter().any(|it| it.name == "cdc" && !it.lacks_wal));
        let history = |it: &Server| std::fs::read(it.data_dir().join("pg_wal/00000002.history"));
        assert_eq!(history(&b)?, history(&a)?);
        let first = "SELECT '00000002' || substr(pg_walfile_name(restart_lsn), 9) FROM pg_replication_slots \
                     WHERE slot_name = 'cdc'";
        let first = b.data_dir().join("pg_wal").join(a.text(first).await?);
        let name = first.file_name().unwrap().to_string_lossy();
        let mut path = first.clone();
        // The segment may be on any timeline.
        for (other, lacks_wal) in [
            (format!("00000009{}", &name[8..]), false),
            ("gone".into(), true),
        ] {
            let other = first.with_file_name(other);
            std::fs::rename(std::mem::replace(&mut path, other.clone()), other)?;
            let copies = b.postgres.slots().list().await?;
            let copy = copies.iter().find(|it| it.name == "cdc").unwrap();
            assert_eq!(copy.lacks_wal, lacks_wal);
        }
        std::fs::rename(path, &first)?;
        b.promote(3, 4).await?;

        let names = "SELECT string_agg(slot_name, ',') FROM pg_replication_slots";
        assert_eq!(b.text(names).await?, "cdc");
        let changes = "SELECT count(*) FROM pg_logical_slot_get_changes('cdc', NULL, NULL) \
                       WHERE data ~ ':42$'";
        assert_eq!(b.number(changes).await?, 1);
        Ok(())
    });
}

#[test]
fn a_start_clears_the_feedback_of_a_member_slot_and_keeps_its_wal() {
    on_every_major(|bin| async move {
        let feedback = |options: &mut cluster_postgres::PostgresOptions| {
            options
                .parameters
                .insert("hot_standby_feedback".into(), "on".into());
        };
        let a = Server::new(&bin, "a").await?;
        let b = Server::with(&bin, "b", feedback).await?;
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        let holding_rows = "SELECT count(xmin) FROM pg_replication_slots";
        while a.number(holding_rows).await? == 0 {}
        b.stop().await?;
        a.run("CHECKPOINT").await?;
        let retained = "SELECT restart_lsn::text FROM pg_replication_slots";
        let before = a.text(retained).await?;
        a.stop().await?;
        a.start().await?;
        assert_eq!(a.number(holding_rows).await?, 0);
        assert_eq!(a.text(retained).await?, before);
        Ok(())
    });
}
