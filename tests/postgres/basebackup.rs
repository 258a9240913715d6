//! Tests cloning: into an empty directory, over existing data, interrupted, and with a separate WAL
//! directory and tablespaces.

use anyhow::Result;
use cluster_core::TimelineId;
use cluster_postgres::{Error, ExpectedSource, Progress, Upstream};
use tokio::sync::watch;

use crate::place::{LIMIT, Server, on_every_major};

#[test]
fn a_clone_replaces_a_directory_and_keeps_the_old_one_until_it_is_discarded() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        a.run("CREATE TABLE t AS SELECT 1 AS i").await?;
        b.postgres.initdb().await?;
        let before = b.postgres.control().read().await?.system_identifier;
        a.postgres.apply_config(&a.inputs()).await?;
        let (progress, seen) = watch::channel(Progress::default());
        b.postgres
            .clone_from(&a.upstream(&b, 1), None, progress)
            .await?;
        assert!(
            seen.borrow().done_bytes > 0,
            "progress must be reported in bytes"
        );
        assert_ne!(b.postgres.control().read().await?.system_identifier, before);
        assert!(b.path().join("data.old-1/PG_VERSION").is_file());
        assert!(b.postgres.data().has_standby_signal());
        b.start().await?;
        b.wait_end_of_wal().await?;
        assert_eq!(b.number("SELECT count(*) FROM t").await?, 1);
        // A stale swap count refers to another copy than the verified one, so nothing is discarded.
        b.postgres.discard_old(b.postgres.swaps() - 1).await?;
        assert!(b.path().join("data.old-1").exists());
        b.postgres.discard_old(b.postgres.swaps()).await?;
        assert!(!b.path().join("data.old-1").exists());
        Ok(())
    });
}

#[test]
fn interrupted_clone_keeps_the_existing_directory() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        let b = Server::with(&bin, "b", |options| options.clone_rate_kb = Some(1024)).await?;
        a.bootstrap().await?;
        a.postgres.apply_config(&a.inputs()).await?;
        b.postgres.initdb().await?;
        let before = b.postgres.control().read().await?.system_identifier;
        let (progress, mut seen) = watch::channel(Progress::default());
        let clone = tokio::spawn({
            let (postgres, upstream) = (b.postgres.clone(), a.upstream(&b, 1));
            async move { postgres.clone_from(&upstream, None, progress).await }
        });
        tokio::time::timeout(LIMIT, seen.wait_for(|now| now.done_bytes > 0)).await??;
        a.crash().await?;
        let result = tokio::time::timeout(LIMIT, clone).await??;
        assert!(
            matches!(
                result,
                Err(Error::ToolFailed { .. } | Error::SourceUnreachable { .. })
            ),
            "{result:?}"
        );
        assert_eq!(b.postgres.control().read().await?.system_identifier, before);
        b.start().await?;
        Ok(())
    });
}

#[test]
fn clone_reports_an_unreachable_source() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        let (progress, _) = watch::channel(Progress::default());
        let result = b
            .postgres
            .clone_from(&a.upstream(&b, 1), None, progress)
            .await;
        std::assert_matches!(result, Err(Error::SourceUnreachable { .. }));
        Ok(())
    });
}

/// An address may lead to another cluster that accepts the same passwords.
#[test]
fn a_clone_from_another_database_is_refused_before_anything_is_touched() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        let other_cluster = Server::new(&bin, "a").await?;
        a.bootstrap().await?;
        other_cluster.bootstrap().await?;
        other_cluster
            .postgres
            .apply_config(&other_cluster.inputs())
            .await?;
        b.follow_by_clone(&a, 1).await?;
        b.stop().await?;
        let wanted = b.postgres.control().read().await?.system_identifier;
        let found = other_cluster
            .postgres
            .control()
            .read()
            .await?
            .system_identifier;
        let before = fingerprint(b.path())?;
        let (progress, _) = watch::channel(Progress::default());
        let upstream = other_cluster.upstream(&b, 1);
        let result = b
            .postgres
            .clone_from(&upstream, Some(of(wanted, 2)), progress)
            .await;
        let Err(Error::WrongSystemIdentifier { .. }) = &result else {
            panic!("{result:?}");
        };
        let message = result.err().map(|error| error.to_string());
        let message = message.unwrap_or_default();
        assert!(
            message.contains(&wanted.to_string()) && message.contains(&found.to_string()),
            "{message}"
        );
        assert_eq!(
            fingerprint(b.path())?,
            before,
            "the refused clone changed files"
        );
        b.follow_by_clone(&a, 2).await
    });
}

fn of(database: u64, timeline: u32) -> ExpectedSource {
    ExpectedSource {
        database,
        timeline: TimelineId(timeline),
    }
}

/// The source was granted a newer epoch meanwhile. The copy then holds WAL unknown to the member,
/// which would be attributed to the old epoch.
#[test]
fn clone_on_a_timeline_other_than_the_epochs_is_not_installed() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        b.stop().await?;
        let (progress, _) = watch::channel(Progress::default());
        let database = b.postgres.control().read().await?.system_identifier;
        let before = fingerprint(&b.data_dir())?;
        let upstream = a.upstream(&b, 1);
        let result = b
            .postgres
            .clone_from(&upstream, Some(of(database, 7)), progress)
            .await;
        let Err(Error::CopyOfAnotherTimeline { found, wanted }) = &result else {
            panic!("{result:?}");
        };
        assert_eq!((*found, *wanted), (TimelineId(2), TimelineId(7)));
        assert_eq!(fingerprint(&b.data_dir())?, before, "the data was touched");
        b.follow_by_clone(&a, 2).await
    });
}

/// Lists the name, size and modification time of everything under `root`, except our state
/// directory and logs.
fn fingerprint(root: &std::path::Path) -> Result<Vec<String>> {
    let mut found = Vec::new();
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in folder.read_dir()? {
            let (path, meta) = {
                let entry = entry?;
                (entry.path(), entry.metadata()?)
            };
            if meta.is_dir() && path != root.join("state") {
                folders.push(path.clone());
            }
            let is_ours = path.parent() == Some(root) && !meta.is_dir();
            if !is_ours && path != root.join("state") {
                found.push(format!(
                    "{} {} {:?}",
                    path.display(),
                    meta.len(),
                    meta.modified()?
                ));
            }
        }
    }
    found.sort();
    Ok(found)
}

#[test]
fn clone_without_disk_space_reports_shortfall_and_keeps_data() {
    Mounted::require_root();
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        a.run("CREATE TABLE t AS SELECT repeat('x', 1000) AS v FROM generate_series(1, 100000)")
            .await?;
        a.postgres.apply_config(&a.inputs()).await?;
        b.make_directory(&b.data_dir())?;
        let mounted = Mounted::new(&b.data_dir(), 90)?;
        b.make_ours(&b.data_dir())?;
        b.postgres.initdb().await?;
        let before = b.postgres.control().read().await?.system_identifier;
        let (progress, _) = watch::channel(Progress::default());
        let result = b
            .postgres
            .clone_from(&a.upstream(&b, 1), None, progress)
            .await;
        let Err(Error::NoSpace { .. }) = &result else {
            panic!("{result:?}");
        };
        assert_eq!(b.postgres.control().read().await?.system_identifier, before);
        b.start().await?;
        b.wait_end_of_wal().await?;
        b.stop().await?;
        drop(mounted);
        Ok(())
    });
}

#[test]
fn in_place_clone_needs_disk_space_for_only_one_copy() {
    Mounted::require_root();
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        a.run("CREATE TABLE t AS SELECT repeat('x', 1000) AS v FROM generate_series(1, 100000)")
            .await?;
        a.postgres.apply_config(&a.inputs()).await?;
        b.make_directory(&b.data_dir())?;
        let mounted = Mounted::new(&b.data_dir(), 250)?;
        b.make_ours(&b.data_dir())?;
        let upstream = a.upstream(&b, 1);
        let (progress, _) = watch::channel(Progress::default());
        b.postgres
            .clone_from(&upstream, None, progress.clone())
            .await?;
        let result = b
            .postgres
            .clone_from(&upstream, None, progress.clone())
            .await;
        let Err(Error::NoSpace { needs_bytes, .. }) = &result else {
            panic!("{result:?}");
        };
        let too_much = b
            .postgres
            .require_space_in_place(&upstream, 10 * needs_bytes)
            .await;
        std::assert_matches!(too_much, Err(Error::NoSpace { .. }));
        b.postgres
            .require_space_in_place(&upstream, *needs_bytes)
            .await?;
        // An unreachable source must not destroy the existing data.
        let unreachable = Upstream {
            port: 1,
            ..upstream.clone()
        };
        let of = ExpectedSource {
            database: a.postgres.control().read().await?.system_identifier,
            timeline: a.primary().await?.timeline,
        };
        let result = b
            .postgres
            .clone_in_place(&unreachable, Some(of), progress.clone())
            .await;
        std::assert_matches!(result, Err(Error::SourceUnreachable { .. }));
        assert!(b.data_dir().join("PG_VERSION").is_file());
        b.postgres
            .clone_in_place(&upstream, Some(of), progress)
            .await?;
        b.start().await?;
        b.wait_end_of_wal().await?;
        assert_eq!(b.number("SELECT count(*) FROM t").await?, 100_000);
        b.stop().await?;
        drop(mounted);
        Ok(())
    });
}

#[test]
fn an_interrupted_swap_is_never_started() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        a.postgres.initdb().await?;
        std::fs::write(a.state_dir().join("unfinished-swap"), "")?;
        let started = a.postgres.start_standby(&a.inputs()).await;
        std::assert_matches!(started, Err(Error::Unfinished { .. }));
        Ok(())
    });
}

#[test]
fn a_separate_wal_directory_and_tablespaces_are_cloned_where_they_belong() {
    on_every_major(|bin| async move {
        let a = Server::with(&bin, "a", |options| {
            options.wal_dir = Some(options.data_dir.with_file_name("wal"));
        })
        .await?;
        a.bootstrap().await?;
        let theirs = a.path().join("space");
        a.make_directory(&theirs)?;
        a.run(&format!(
            "CREATE TABLESPACE s LOCATION '{}'",
            theirs.display()
        ))
        .await?;
        a.run("CREATE TABLE t TABLESPACE s AS SELECT generate_series(1, 10) AS i")
            .await?;
        let b = Server::with(&bin, "b", |options| {
            options.wal_dir = Some(options.data_dir.with_file_name("wal"));
            let ours = options.data_dir.with_file_name("space");
            options.tablespace_map = vec![(theirs.clone(), ours)];
        })
        .await?;
        for round in 1..=2 {
            if round == 2 {
                b.stop().await?;
            }
            b.follow_by_clone(&a, round).await?;
            assert_eq!(b.number("SELECT count(*) FROM t").await?, 10);
            assert_eq!(
                std::fs::read_link(b.data_dir().join("pg_wal"))?,
                b.path().join("wal")
            );
            let location =
                b.text("SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 's'");
            assert_eq!(
                location.await?,
                b.path().join("space").display().to_string()
            );
        }
        // A mapped directory that is not yet a tablespace, and holds only `lost+found` like a new
        // volume.
        let c = Server::with(&bin, "c", |options| {
            let ours = options.data_dir.with_file_name("space");
            options.tablespace_map = vec![(theirs.clone(), ours)];
        })
        .await?;
        c.make_directory(&c.path().join("space"))?;
        c.make_directory(&c.path().join("space/lost+found"))?;
        c.follow_by_clone(&a, 3).await?;
        assert_eq!(c.number("SELECT count(*) FROM t").await?, 10);
        // A directory that holds another cluster's tablespace is left untouched.
        let d = Server::with(&bin, "d", |options| {
            let ours = options.data_dir.with_file_name("space");
            options.tablespace_map = vec![(theirs.clone(), ours)];
        })
        .await?;
        let foreign = d.path().join("space/PG_of_another");
        d.make_directory(&d.path().join("space"))?;
        d.make_directory(&foreign)?;
        assert!(d.follow_by_clone(&a, 4).await.is_err() && foreign.is_dir());
        let old = b.path().join("data.old-1");
        assert_eq!(
            std::fs::read_link(old.join("pg_wal"))?,
            b.path().join("wal.old-1")
        );
        let replaced = b.path().join("space/pgsql_tmp_clusterd_old-1");
        assert!(b.path().join("wal.old-1").is_dir() && replaced.is_dir());
        Ok(())
    });
}

#[test]
fn a_data_directory_that_is_a_mount_point_is_filled_from_inside() {
    Mounted::require_root();
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        a.run("CREATE TABLE t AS SELECT 1 AS i").await?;
        a.postgres.apply_config(&a.inputs()).await?;
        b.make_directory(&b.data_dir())?;
        let mounted = Mounted::new(&b.data_dir(), 400)?;
        b.make_ours(&b.data_dir())?;
        for round in 1..=2 {
            let (progress, _) = watch::channel(Progress::default());
            b.postgres
                .clone_from(&a.upstream(&b, round), None, progress)
                .await?;
            b.start().await?;
            b.wait_end_of_wal().await?;
            assert_eq!(b.number("SELECT count(*) FROM t").await?, 1);
            b.stop().await?;
        }
        assert!(
            b.data_dir()
                .join("pgsql_tmp_clusterd_old-1/PG_VERSION")
                .is_file()
        );
        b.postgres.discard_old(b.postgres.swaps()).await?;
        assert!(!b.data_dir().join("pgsql_tmp_clusterd_old-1").exists());
        drop(mounted);
        Ok(())
    });
}

struct Mounted(std::path::PathBuf);

impl Mounted {
    fn require_root() {
        assert!(
            nix::unistd::geteuid().is_root(),
            "this test needs root to mount a file system: run it with `cargo xtask test`"
        );
    }

    fn new(path: &std::path::Path, megabytes: u32) -> Result<Mounted> {
        let size = format!("size={megabytes}m");
        let status = std::process::Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(path)
            .status()?;
        anyhow::ensure!(status.success(), "mount: {status}");
        Ok(Mounted(path.to_owned()))
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount")
            .arg("--lazy")
            .arg(&self.0)
            .status();
    }
}
