//! Tests applying a synchronous quorum to a real server: it is read back, commits wait for it, and
//! walsenders pick it up.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_core::SyncQuorumId;
use cluster_core::base::postgres::Sender;
use cluster_postgres::{CommitOverrides, ConfigInputs, Error};
use tokio::time::{Instant, sleep};

use crate::place::{LIMIT, Server, on_every_major};

const NAMES: &str = "ANY 1 (\"b~00000001~1\")";

#[test]
fn sync_quorums_apply_in_order_and_the_loaded_one_is_reported() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        a.bootstrap().await?;
        assert_eq!(
            a.postgres.sessions().loaded_sync_quorum().await?.rule,
            SyncQuorumId(0)
        );
        a.postgres.set_sync_quorum(SyncQuorumId(3), "").await?;
        assert_eq!(
            a.postgres.sessions().loaded_sync_quorum().await?.rule,
            SyncQuorumId(3)
        );
        a.postgres.set_sync_quorum(SyncQuorumId(3), "").await?;
        for (rule, names) in [(SyncQuorumId(2), ""), (SyncQuorumId(3), NAMES)] {
            match a.postgres.set_sync_quorum(rule, names).await {
                Err(Error::StaleSyncQuorum { newest, .. }) => assert_eq!(newest, SyncQuorumId(3)),
                other => anyhow::bail!("{other:?}"),
            }
        }
        // A quorum that is written but not reloaded does not count as applied.
        let ahead = ConfigInputs {
            rule: SyncQuorumId(9),
            ..a.postgres.config().inputs()
        };
        a.postgres.config().write(&ahead)?;
        assert_eq!(
            a.postgres.sessions().loaded_sync_quorum().await?.rule,
            SyncQuorumId(3)
        );
        // A new postmaster starts without a quorum.
        a.crash().await?;
        a.start().await?;
        assert_eq!(
            a.postgres.sessions().loaded_sync_quorum().await?.rule,
            SyncQuorumId(0)
        );
        Ok(())
    });
}

#[test]
fn commit_is_observed_waiting_only_while_fenced() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        a.bootstrap().await?;
        a.postgres.set_sync_quorum(SyncQuorumId(1), "").await?;
        ensure!(
            !a.postgres.sessions().canary_waits(LIMIT).await?,
            "the canary commit must not wait without a quorum"
        );
        a.postgres.set_fence().await?;
        let begin = Instant::now();
        while !a
            .postgres
            .sessions()
            .canary_waits(Duration::from_millis(500))
            .await?
        {
            ensure!(begin.elapsed() < LIMIT, "commits pass the fence");
        }
        // The daemon's own commits do not wait, and no canary session remains.
        a.postgres.sessions().emit_empty_commit().await?;
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        while a.number(waiting).await? > 0 {
            ensure!(
                begin.elapsed() < LIMIT,
                "the canary commit is still waiting"
            );
        }
        Ok(())
    });
}

#[test]
fn walsenders_load_a_new_sync_quorum_and_keep_it_on_reconnect() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        a.postgres.set_sync_quorum(SyncQuorumId(1), NAMES).await?;
        let loaded = a
            .postgres
            .sessions()
            .loaded_sync_quorum()
            .await?
            .loaded_unix_ms;
        let before = sender(&a, |walsender| walsender.sync_priority > 0).await?;
        assert!(before.started_unix_ms <= loaded);
        a.postgres
            .sessions()
            .end_walsenders(&["b~00000001~1".to_owned()])
            .await?;
        let is_back =
            |walsender: &Sender| walsender.started_unix_ms > loaded && walsender.sync_priority > 0;
        sender(&a, is_back).await?;
        // The standby's acknowledgment releases the commit.
        a.run("CREATE TABLE confirmed (i int)").await?;
        Ok(())
    });
}

#[test]
fn wal_fetch_from_sealed_member_uses_a_non_synchronous_name() {
    on_every_major(|bin| async move {
        let (a, b) = (Server::new(&bin, "a").await?, Server::new(&bin, "b").await?);
        a.bootstrap().await?;
        b.follow_by_clone(&a, 1).await?;
        b.postgres.detach(LIMIT).await?;
        a.run("CREATE TABLE more (i int)").await?;
        let until = a.flushed().await?;
        a.postgres.set_sync_quorum(SyncQuorumId(1), NAMES).await?;
        let mut upstream = a.upstream(&b, 2);
        upstream.is_forward = true;
        upstream.slot = None;
        b.postgres.attach(upstream).await?;
        b.wait_replayed(until).await?;
        let seen = sender(&a, |walsender| walsender.flushed >= until).await?;
        assert_eq!(seen.application_name, "_forward~b~2");
        assert_eq!(seen.sync_priority, 0);
        b.postgres.detach(LIMIT).await?;
        assert!(b.wait_end_of_wal().await?.verified_end() >= until);
        Ok(())
    });
}

#[test]
fn role_and_database_synchronous_commit_overrides_are_reported() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        a.bootstrap().await?;
        assert_eq!(a.postgres.sessions().commit_overrides().await?, none());
        a.run("CREATE ROLE quick").await?;
        a.run("ALTER ROLE quick SET synchronous_commit = off")
            .await?;
        a.run("ALTER DATABASE postgres SET synchronous_commit TO local")
            .await?;
        a.run("ALTER ROLE quick IN DATABASE postgres SET synchronous_commit = remote_apply")
            .await?;
        a.run(
            "CREATE FUNCTION hasty() RETURNS void LANGUAGE sql AS '' SET synchronous_commit = off",
        )
        .await?;
        a.run(
            "CREATE FUNCTION patient() RETURNS void LANGUAGE sql AS '' SET synchronous_commit = on",
        )
        .await?;
        let found = a.postgres.sessions().commit_overrides().await?;
        assert_eq!(
            found.persistent,
            [
                "all roles in postgres: synchronous_commit=local",
                "function public.hasty() in postgres: synchronous_commit=off",
                "role quick: synchronous_commit=off"
            ]
        );
        assert!(found.transient.is_empty(), "{found:?}");
        Ok(())
    });
}

fn none() -> CommitOverrides {
    CommitOverrides::default()
}

/// A server-wide value is attributed to no role. A value that is only in the file counts too,
/// because the next reload applies it.
#[test]
fn server_and_session_commit_overrides_are_reported() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        a.bootstrap().await?;
        // Edit the file as ALTER SYSTEM would, which is disabled on newer major versions.
        let file = a.data_dir().join("postgresql.auto.conf");
        std::fs::write(&file, "synchronous_commit = remote_write\n")?;
        let found = a.postgres.sessions().commit_overrides().await?;
        assert_eq!(found.persistent.len(), 1, "{found:?}");
        let line = &found.persistent[0];
        assert!(line.starts_with("every session (") && line.contains("postgresql.auto.conf"));
        assert!(line.ends_with("synchronous_commit=remote_write"), "{line}");
        std::fs::write(&file, "synchronous_commit = on\n")?;
        assert_eq!(a.postgres.sessions().commit_overrides().await?, none());

        let session = a.client().await?;
        session.batch_execute("SET synchronous_commit = on").await?;
        assert_eq!(a.postgres.sessions().commit_overrides().await?, none());
        session
            .batch_execute("set local synchronous_commit TO 'OFF'; SELECT 1")
            .await?;
        let found = a.postgres.sessions().commit_overrides().await?;
        assert_eq!(
            found.transient,
            ["a session of postgres in postgres: synchronous_commit=off"]
        );
        assert!(found.persistent.is_empty(), "{found:?}");
        session
            .batch_execute("SELECT set_config('synchronous_commit', 'local', false)")
            .await?;
        let found = a.postgres.sessions().commit_overrides().await?;
        assert_eq!(
            found.transient,
            ["a session of postgres in postgres: synchronous_commit=local"]
        );
        Ok(())
    });
}

/// Waits for a walsender that satisfies `wanted`.
async fn sender(server: &Server, wanted: impl Fn(&Sender) -> bool) -> Result<Sender> {
    let begin = Instant::now();
    loop {
        let senders = server.primary().await?.senders;
        if let Some(found) = senders.iter().find(|walsender| wanted(walsender)) {
            return Ok(found.clone());
        }
        ensure!(begin.elapsed() < LIMIT, "no walsender matches: {senders:?}");
        sleep(Duration::from_millis(10)).await;
    }
}
