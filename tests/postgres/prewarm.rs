//! The primary's hot blocks arrive in the shared buffers of a standby.

use anyhow::Result;
use cluster_core::Lsn;
use cluster_postgres::{PrewarmError, PrewarmOutcome};

use crate::place::{Server, on_every_major};

const RATE: u64 = 1 << 30;

/// A name that needs quoting.
const HOT: &str = "\"hot; \"\"table\"\"\"";

async fn cached_blocks(server: &Server, table: &str) -> Result<i64> {
    let query = format!(
        "SELECT count(*) FROM pg_buffercache \
         WHERE relfilenode = pg_relation_filenode('{table}') AND relforknumber = 0"
    );
    server.number(&query).await
}

/// Flushes the primary's WAL, including the daemon's, and waits until the standby has replayed it.
async fn catch_up(primary: &Server, standby: &Server) -> Result<()> {
    let mark = "SELECT (pg_logical_emit_message(true, 'mark', '') - '0/0')::int8";
    let written = u64::try_from(primary.number(mark).await?)?;
    standby.wait_replayed(Lsn(written)).await
}

async fn prewarm(primary: &Server, standby: &Server) -> Result<PrewarmOutcome, PrewarmError> {
    let upstream = primary.upstream(standby, 1);
    Box::pin(standby.postgres.prewarmer().load_from(&upstream, RATE)).await
}

async fn install(primary: &Server) -> Result<Vec<PrewarmError>, PrewarmError> {
    Box::pin(primary.postgres.prewarmer().install_functions()).await
}

async fn fill(primary: &Server) -> Result<()> {
    primary
        .run(&format!(
            "CREATE EXTENSION pg_buffercache; \
             CREATE TABLE {HOT} WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 20000) i; \
             CREATE TABLE cold WITH (autovacuum_enabled = off) AS TABLE {HOT}; \
             CREATE UNLOGGED TABLE unlogged AS TABLE cold LIMIT 1000; \
             CREATE TABLE locked AS TABLE unlogged"
        ))
        .await?;
    // Sets the hint bits now. Later, their WAL would load the blocks on the standby.
    primary.run(&format!("VACUUM FREEZE {HOT}, cold")).await?;
    // Moving a table drops its buffers.
    let tablespace = primary.path().join("tablespace");
    primary.make_directory(&tablespace)?;
    let create = format!("CREATE TABLESPACE far LOCATION '{}'", tablespace.display());
    primary.run(&create).await?;
    primary.run("ALTER TABLE cold SET TABLESPACE far").await?;
    primary
        .run("ALTER TABLE cold SET TABLESPACE pg_default")
        .await?;
    primary.run("CHECKPOINT").await?;
    primary.run("DROP TABLESPACE far").await
}

#[test]
fn hot_blocks_of_the_primary_are_loaded_on_a_standby() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        let b = Server::new(&bin, "b").await?;
        Box::pin(a.bootstrap()).await?;
        fill(&a).await?;
        Box::pin(b.follow_by_clone(&a, 1)).await?;
        a.run(&format!("TABLE {HOT}; TABLE unlogged; TABLE locked"))
            .await?;
        let hot = cached_blocks(&a, HOT).await?;
        assert!(hot > 64, "{hot} blocks");
        assert_eq!(cached_blocks(&b, HOT).await?, 0);

        let result = prewarm(&a, &b).await;
        std::assert_matches!(result, Err(PrewarmError::NotInstalled { .. }));

        // A user who takes the schema's name must not have a function called.
        a.run("CREATE ROLE mallory; CREATE SCHEMA clusterd_prewarm AUTHORIZATION mallory")
            .await?;
        for error in [install(&a).await.err(), prewarm(&a, &b).await.err()] {
            let message = format!("{error:?}");
            assert!(message.contains("belong to a superuser"), "{message}");
        }
        a.run("DROP SCHEMA clusterd_prewarm").await?;
        let errors = install(&a).await?;
        assert!(errors.is_empty(), "{errors:?}");

        // The standby replays this lock and keeps it until the transaction ends.
        let locker = a.client().await?;
        locker.batch_execute("BEGIN; LOCK TABLE locked").await?;
        catch_up(&a, &b).await?;

        let outcome = prewarm(&a, &b).await?;
        assert!(outcome.errors.is_empty(), "{outcome:?}");
        assert!(outcome.loaded >= hot.unsigned_abs(), "{outcome:?}");
        assert!(outcome.loaded < outcome.wanted, "{outcome:?}");
        assert_eq!(cached_blocks(&b, HOT).await?, hot);
        assert_eq!(cached_blocks(&b, "cold").await?, 0);
        Ok(())
    });
}
