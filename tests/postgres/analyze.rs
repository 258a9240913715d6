//! ANALYZE after a promotion restores autovacuum's counts, and gives way to users.

use anyhow::{Context, Result, ensure};
use cluster_postgres::{AnalyzePass, InheritedCounts, analyze_tables, stop_analyze};
use tokio::time::{Duration, Instant, sleep};

use crate::place::{LIMIT, Server, on_every_major};

const ODD: &str = r#""a b"."x""; DROP TABLE t; --""#;

async fn analyze(server: &Server, counts: InheritedCounts) -> Result<AnalyzePass> {
    let pass = Box::pin(analyze_tables(server.postgres.sessions(), counts)).await?;
    pass.context("autovacuum is on")
}

/// Before PostgreSQL 15, statistics appear with a delay.
async fn wait_number(server: &Server, query: &str, wanted: i64) -> Result<()> {
    let deadline = Instant::now() + LIMIT;
    loop {
        let found = server.number(query).await?;
        if found == wanted {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "{query}: {found}, not {wanted}");
        sleep(Duration::from_millis(50)).await;
    }
}

async fn primary(bin: &std::path::Path) -> Result<Server> {
    let server = Server::new(bin, "a").await?;
    server.bootstrap().await?;
    Ok(server)
}

#[test]
fn tables_without_counts_are_analyzed_once() {
    on_every_major(|bin| async move {
        let server = primary(&bin).await?;
        let rows = "AS SELECT generate_series(1, 500) i";
        let schema = format!(
            "CREATE TABLE t {rows}; CREATE SCHEMA \"a b\"; CREATE TABLE {ODD} {rows}; \
             CREATE MATERIALIZED VIEW m {rows}; CREATE TABLE locked {rows}; \
             CREATE TABLE excluded WITH (autovacuum_enabled = off) {rows}; CREATE TABLE unused (i int); \
             CREATE TABLE parent (i int) PARTITION BY LIST (i); \
             CREATE TABLE part PARTITION OF parent DEFAULT; INSERT INTO parent VALUES (1); \
             CREATE FOREIGN DATA WRAPPER w; CREATE SERVER s FOREIGN DATA WRAPPER w; \
             CREATE FOREIGN TABLE far (i int) SERVER s"
        );
        server.run(&schema).await?;
        server.run("DELETE FROM t WHERE i <= 100").await?;
        server.crash().await?;
        server.start().await?;
        server.wait_end_of_wal().await?;
        server.promote(2, 3).await?;
        let dead = "SELECT n_dead_tup FROM pg_stat_user_tables WHERE relname = 't'";
        assert_eq!(server.number(dead).await?, 0);

        let user = server.client().await?;
        user.batch_execute("BEGIN; LOCK locked").await?;
        let pass = analyze(&server, InheritedCounts::Stale).await?;
        assert_eq!((pass.analyzed, pass.failed), (4, 1), "{pass:?}");
        assert!(
            pass.first_error
                .is_some_and(|error| error.contains("lock timeout"))
        );
        wait_number(&server, dead, 100).await?;
        let analyzed = "SELECT count(last_analyze) FROM pg_stat_all_tables";
        wait_number(&server, analyzed, 4).await?;

        user.batch_execute("COMMIT").await?;
        let pass = analyze(&server, InheritedCounts::Valid).await?;
        assert_eq!((pass.analyzed, pass.failed), (1, 0), "{pass:?}");
        wait_number(&server, analyzed, 5).await?;
        let pass = analyze(&server, InheritedCounts::Stale).await?;
        assert_eq!(pass, AnalyzePass::default());

        // A name is stored in the encoding of the database from which it was created.
        let create = "CREATE DATABASE latin TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'";
        server.run(create).await?;
        let (latin, connection) = tokio_postgres::Config::new()
            .host_path(&server.postgres.options().socket_dir)
            .port(server.port)
            .user("postgres")
            .dbname("latin")
            .connect(tokio_postgres::NoTls)
            .await?;
        tokio::spawn(connection);
        latin.batch_execute("CREATE DATABASE \"büro\"").await?;
        let pass = analyze(&server, InheritedCounts::Stale).await?;
        assert_eq!((pass.failed, pass.skipped.len()), (0, 1), "{pass:?}");
        Ok(())
    });
}

#[test]
fn a_running_analyze_gives_way_to_ddl_a_drain_and_a_stop() {
    on_every_major(|bin| async move {
        let server = primary(&bin).await?;
        server
            .run(
                "CREATE FUNCTION slow(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN \
                 IF current_setting('application_name') = 'clusterd-analyze' THEN \
                 PERFORM pg_sleep(3600); END IF; RETURN i; END $$; \
                 CREATE TABLE t AS SELECT 1 i; CREATE INDEX ON t (slow(i))",
            )
            .await?;
        let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        for interruption in ["ddl", "drain", "stop"] {
            let interrupt = Box::pin(async {
                wait_number(&server, sleeping, 1).await?;
                match interruption {
                    "ddl" => server.run("ALTER TABLE t ADD j int").await?,
                    "drain" => ensure!(server.postgres.sessions().end_client_sessions().await? > 0),
                    _ => stop_analyze(server.postgres.sessions()).await?,
                }
                anyhow::Ok(())
            });
            let (pass, ()) = tokio::try_join!(analyze(&server, InheritedCounts::Stale), interrupt)?;
            assert_eq!(
                (pass.analyzed, pass.failed),
                (0, 1),
                "{interruption}: {pass:?}"
            );
            wait_number(&server, sleeping, 0).await?;
        }
        Ok(())
    });
}
