//! Users' defaults, privileges and databases do not affect the daemon or pg_rewind.

use anyhow::{Result, ensure};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT};

use super::{Session, diverge_and_rewind, others, wait_replayed};

#[test]
fn failover_and_rewind_ignore_defaults_and_revoked_privileges() -> Result<()> {
    let mut cluster = ClusterBuilder::new("hostile-defaults")
        .major(18)
        .mode("sync")
        .start()?;
    let old = cluster.wait_synchronous(1, 2, WAIT_TIMEOUT)?;
    let session = Session::open(&cluster, old, "postgres")?;
    let mut script = String::from(
        "CREATE ROLE powerless;
         REVOKE CONNECT ON DATABASE postgres FROM PUBLIC, rewinder;
         REVOKE EXECUTE ON FUNCTION pg_read_binary_file(text) FROM rewinder;
         ALTER ROLE rewinder CONNECTION LIMIT 0;
         ALTER ROLE rewinder RESET ALL;
         ALTER ROLE postgres SET role = powerless;
         CREATE FUNCTION deny() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''no''; END';
         CREATE EVENT TRIGGER deny_login ON login EXECUTE FUNCTION deny();
         CREATE EVENT TRIGGER deny_grant ON ddl_command_start WHEN TAG IN ('GRANT') EXECUTE FUNCTION deny();",
    );
    for default in [
        "default_transaction_isolation = serializable",
        "default_transaction_read_only = on",
        "statement_timeout = 1",
        "transaction_timeout = 1",
        "idle_session_timeout = 1",
        "session_preload_libraries = missing",
        "local_preload_libraries = missing",
        "standard_conforming_strings = off",
        "client_encoding = 'SJIS'",
        "DateStyle = 'German'",
        "debug_parallel_query = on",
    ] {
        script += &format!("ALTER DATABASE postgres SET {default};");
    }
    session.run(&cluster, &script)?;
    wait_replayed(&cluster, &session)?;
    // Defaults apply to new sessions only.
    for standby in others(old) {
        cluster.members[standby].terminate_daemon()?;
        cluster.members[standby].start()?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
    }
    diverge_and_rewind(&mut cluster, old, &session)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish_with(&["database-dependencies", "database-logins"])
}

#[test]
fn the_database_postgres_can_be_dropped() -> Result<()> {
    let mut cluster = ClusterBuilder::new("no-postgres-db").mode("sync").start()?;
    let old = cluster.wait_synchronous(1, 2, WAIT_TIMEOUT)?;
    cluster.sql(
        old,
        "CREATE DATABASE app TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'",
    )?;
    let session = Session::open(&cluster, old, "app")?;
    // These names are not valid UTF-8 in the shared catalogs.
    session.run(&cluster, "CREATE DATABASE \"büro\"")?;
    session.run(
        &cluster,
        "ALTER DATABASE \"büro\" SET synchronous_commit = off",
    )?;
    session.run(&cluster, "DROP DATABASE postgres")?;
    let has_moved = "SELECT bool_and(datname = 'clusterd') FROM pg_stat_activity \
                     WHERE application_name = 'clusterd'";
    session.wait_true(&cluster, has_moved)?;
    session.run(&cluster, "CREATE DATABASE from_template1")?;
    session.run(&cluster, "ALTER DATABASE template1 ALLOW_CONNECTIONS false")?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == old);
    diverge_and_rewind(&mut cluster, old, &session)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}

#[test]
fn slots_are_synchronized_when_the_database_postgres_is_closed() -> Result<()> {
    let wanted = ClusterBuilder::new("closed-postgres-db").major(18);
    let cluster = wanted
        .setting("parameters.wal_level = \"logical\"")
        .start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let session = Session::open(&cluster, primary, "template1")?;
    session.run(&cluster, "ALTER DATABASE postgres ALLOW_CONNECTIONS false")?;
    let workers = "SELECT count(*) = 2 FROM pg_stat_activity \
                   WHERE datname = 'clusterd' AND usename = 'replicator'";
    session.wait_true(&cluster, workers)?;
    session.run(&cluster, "DROP DATABASE postgres")?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == primary);
    cluster.finish()
}
