//! Tests lowering the parameters that recovery refuses to lower, by a start without recovery.

use anyhow::{Context, Result};
use cluster_core::Lsn;
use cluster_core::features::settings::pending::PendingRestart;
use cluster_postgres::ConfigInputs;

use crate::place::{LIMIT, Server, on_every_major};

fn inputs_with(server: &Server, name: &str, value: &str) -> ConfigInputs {
    let mut inputs = server.inputs();
    inputs.parameters.insert(name.to_owned(), value.to_owned());
    inputs
}

/// Starts the server as a sealed standby and returns its end of WAL.
async fn start_sealed(server: &Server, inputs: &ConfigInputs) -> Result<Lsn> {
    server.postgres.start_standby(inputs).await?;
    server.postgres.wait_until_responding(LIMIT).await?;
    Ok(server.wait_end_of_wal().await?.verified_end())
}

async fn pending_change(server: &Server, name: &str) -> Result<Option<PendingRestart>> {
    let found = server.postgres.pending_restart().await?;
    Ok(found.what.into_iter().find(|pending| pending.name == name))
}

/// The primary is lowered first, in place, and then its standby, which needs neither a clone nor a
/// rewind. The other parameters recorded in WAL must stay unchanged, or commit timestamps would be
/// lost.
#[test]
fn lower_values_are_recorded_by_the_primary_and_followed_by_its_standby() {
    on_every_major(|bin| async move {
        let timestamps = |options: &mut cluster_postgres::PostgresOptions| {
            for (name, value) in [("track_commit_timestamp", "on"), ("wal_level", "logical")] {
                options.parameters.insert(name.into(), value.into());
            }
        };
        let a = Server::with(&bin, "a", timestamps).await?;
        let b = Server::with(&bin, "b", timestamps).await?;
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        a.run("CREATE TABLE t AS SELECT 1 AS i").await?;
        let stamp = "SELECT count(pg_xact_commit_timestamp(xmin)) FROM t";
        assert_eq!(a.number(stamp).await?, 1);
        let name = "max_connections";
        let (lower, of_b) = (inputs_with(&a, name, "40"), inputs_with(&b, name, "40"));
        a.postgres.apply_config(&lower).await?;
        let held = pending_change(&a, name)
            .await?
            .context("a restart is pending")?;
        assert_eq!(held.to_string(), "max_connections 100 -> 40");
        assert!(held.is_held, "a plain restart cannot lower the value");

        b.postgres.detach(LIMIT).await?;
        a.stop().await?;
        a.start_primary(&lower, 2).await?;
        assert_eq!(a.text("SHOW max_connections").await?, "40");
        assert_eq!(a.number(stamp).await?, 1, "timestamps are kept");
        assert!(pending_change(&a, name).await?.is_none());

        let follows = ConfigInputs {
            upstream: Some(a.upstream(&b, 2)),
            ..of_b
        };
        b.postgres.apply_config(&follows).await?;
        a.run("CREATE TABLE later (i int)").await?;
        b.wait_replayed(a.flushed().await?).await?;
        assert_eq!(b.text("SHOW max_connections").await?, "100");
        let free = pending_change(&b, name)
            .await?
            .context("a restart is pending")?;
        assert!(
            !free.is_held,
            "after replaying the record, a plain restart lowers the value"
        );
        b.stop().await?;
        b.postgres.start_standby(&follows).await?;
        b.postgres.wait_until_responding(LIMIT).await?;
        b.wait_replayed(a.flushed().await?).await?;
        assert_eq!(b.text("SHOW max_connections").await?, "40");
        Ok(())
    });
}

/// A standby that crashes just after replaying the record restarts from before it. With the lower
/// value it could not replay the earlier prepared transactions, and every start would fail.
#[test]
fn crashed_standby_keeps_old_values_until_a_clean_shutdown() {
    on_every_major(|bin| async move {
        let prepared = |options: &mut cluster_postgres::PostgresOptions| {
            let name = "max_prepared_transactions";
            options.parameters.insert(name.into(), "5".into());
        };
        let a = Server::with(&bin, "a", prepared).await?;
        let b = Server::with(&bin, "b", prepared).await?;
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        assert_eq!(pending_change(&b, "max_connections").await?, None);
        a.run("CREATE TABLE t (i int)").await?;
        a.run("BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'x'")
            .await?;
        a.run("COMMIT PREPARED 'x'").await?;
        b.wait_replayed(a.flushed().await?).await?;
        b.postgres.detach(LIMIT).await?;
        a.stop().await?;
        let set = |server: &Server| {
            let mut inputs = server.inputs();
            let name = "max_prepared_transactions".to_owned();
            inputs.member_parameters.insert(name, "0".to_owned());
            inputs
        };
        let lower = set(&a);
        a.start_primary(&lower, 2).await?;
        let follows = ConfigInputs {
            upstream: Some(a.upstream(&b, 2)),
            ..set(&b)
        };
        b.postgres.apply_config(&follows).await?;
        b.wait_replayed(a.flushed().await?).await?;
        b.crash().await?;
        let recorded = b.postgres.control().read().await?.recovery_parameters;
        assert_eq!(recorded["max_prepared_transactions"], 0);
        for expected in ["5", "0"] {
            b.postgres.start_standby(&follows).await?;
            b.postgres.wait_until_responding(LIMIT).await?;
            b.wait_replayed(a.flushed().await?).await?;
            assert_eq!(b.text("SHOW max_prepared_transactions").await?, expected);
            b.stop().await?;
        }
        Ok(())
    });
}

/// With more prepared transactions than the lower value allows, PostgreSQL rejects it and the
/// server keeps the old value.
#[test]
fn a_rejected_lower_value_is_reverted() {
    on_every_major(|bin| async move {
        let name = "max_prepared_transactions";
        let a = Server::new(&bin, "a").await?;
        a.bootstrap().await?;
        a.stop().await?;
        start_sealed(&a, &inputs_with(&a, name, "5")).await?;
        a.promote(2, 3).await?;
        a.run("BEGIN; CREATE TABLE t (i int); PREPARE TRANSACTION 'x'")
            .await?;
        let lower = inputs_with(&a, name, "0");
        a.postgres.apply_config(&lower).await?;
        assert!(
            pending_change(&a, name)
                .await?
                .context("a restart is pending")?
                .is_held
        );
        a.stop().await?;
        let rejected = a.start_primary(&lower, 3).await;
        assert!(rejected.is_err(), "a prepared transaction exists");
        a.start_primary(&lower, 4).await?;
        assert_eq!(a.text("SHOW max_prepared_transactions").await?, "5");
        let refusal = a
            .postgres
            .config()
            .refusal(&a.postgres.config().inputs())
            .context("the rejection is reported")?;
        assert!(refusal.to_string().contains("prepared"), "{refusal}");
        Ok(())
    });
}
