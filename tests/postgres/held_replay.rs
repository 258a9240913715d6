//! Tests a standby whose replay is paused or delayed: its end of WAL is read from its files, and
//! equals the position where recovery ends once replay resumes.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_core::{Lsn, PostgresStatus, TimelineId};
use cluster_postgres::Error;
use tokio::time::Instant;

use crate::place::{LIMIT, Server, chown_to_server_user, on_every_major};

/// A seal that takes longer than this would hold up a failover.
const SOON: Duration = Duration::from_secs(8);

/// Returns a running primary, a standby that has received 1000 rows without replaying them, and the
/// end of a marker record after the rows. The marker is needed because a background flush may end
/// within a record.
async fn held(bin: &std::path::Path, delay: Option<&str>) -> Result<(Server, Server, Lsn)> {
    let a = Server::new(bin, "a").await?;
    let b = Server::with(bin, "b", |options| {
        if let Some(delay) = delay {
            let name = "recovery_min_apply_delay".to_owned();
            options.parameters.insert(name, delay.to_owned());
        }
    })
    .await?;
    a.bootstrap().await?;
    a.run("CREATE TABLE t (i int)").await?;
    b.follow_by_clone(&a, 1).await?;
    if delay.is_none() {
        b.run("SELECT pg_wal_replay_pause()").await?;
        b.wait_status("a pause", |status| match status {
            PostgresStatus::Standby(standby) => standby.replay_paused.then_some(()),
            _ => None,
        })
        .await?;
    }
    a.run("INSERT INTO t SELECT generate_series(1, 1000)")
        .await?;
    let mark = "SELECT (pg_logical_emit_message(true, 'mark', '') - '0/0')::int8";
    let written = Lsn(u64::try_from(a.number(mark).await?)?);
    wait_received(&b, a.flushed().await?).await?;
    Ok((a, b, written))
}

async fn wait_received(b: &Server, written: Lsn) -> Result<()> {
    b.wait_status("what the primary wrote", |status| match status {
        PostgresStatus::Standby(standby) => {
            (standby.received.unwrap_or(Lsn::ZERO) >= written).then_some(())
        }
        _ => None,
    })
    .await
}

/// Resumes replay and returns the position where recovery ends.
async fn end_of_recovery(b: &Server) -> Result<(TimelineId, Lsn)> {
    b.postgres.unblock_replay().await?;
    let standby = b.wait_end_of_wal().await?;
    Ok((standby.timeline, standby.verified_end()))
}

/// The upstream is alive and could send more WAL, so the standby is sealed only once its receiver
/// has exited.
async fn seals(bin: std::path::PathBuf, delay: Option<&'static str>) -> Result<()> {
    let (a, b, written) = held(&bin, delay).await?;
    ensure!(
        matches!(
            b.postgres.end_of_unreplayed_wal().await,
            Err(Error::NotSealed { .. })
        ),
        "the end of WAL was read while the standby could still receive WAL"
    );
    let begin = Instant::now();
    b.postgres.detach(LIMIT).await?;
    let took = begin.elapsed();
    println!("{}: detached in {took:?}", bin.display());
    ensure!(took < SOON, "{took:?}");
    a.run("CREATE TABLE after_the_seal (i int)").await?;
    let standby = b.standby().await?;
    ensure!(standby.receiver.is_none() && standby.follows.is_none());
    ensure!(
        standby.replay_is_held && !standby.at_end_of_wal,
        "{standby:?}"
    );
    ensure!(b.number("SELECT count(*) FROM t").await? == 0);
    let read = b.postgres.end_of_unreplayed_wal().await?;
    ensure!(
        read.1 >= written,
        "{read:?} is before the acknowledged position {written}"
    );
    assert_eq!(end_of_recovery(&b).await?, read);
    assert_eq!(b.promote(2, 3).await?.fork, read.1);
    assert_eq!(b.number("SELECT count(*) FROM t").await?, 1000);
    let later = "SELECT count(*) FROM pg_class WHERE relname = 'after_the_seal'";
    assert_eq!(
        b.number(later).await?,
        0,
        "the standby received WAL after the seal"
    );
    Ok(())
}

#[test]
fn paused_standby_seals_with_live_primary_and_reports_all_wal() {
    on_every_major(|bin| seals(bin, None));
}

#[test]
fn delayed_standby_seals_with_live_primary_and_reports_all_wal() {
    on_every_major(|bin| seals(bin, Some("1h")));
}

/// After a restart the receive position is unknown, and only the files show the end of WAL.
#[test]
fn crashed_delayed_standby_reports_end_of_wal_from_its_files() {
    on_every_major(|bin| async move {
        let (a, b, written) = held(&bin, Some("1h")).await?;
        // After a WAL switch record, recovery ends at the end of the segment.
        a.run("SELECT pg_switch_wal()").await?;
        let switched = a.flushed().await?;
        wait_received(&b, switched).await?;
        a.crash().await?;
        b.postgres.detach(LIMIT).await?;
        let before = b.postgres.end_of_unreplayed_wal().await?;
        ensure!(before.1 >= written, "{before:?}");
        b.crash().await?;
        b.start().await?;
        b.wait_status("delayed replay", |status| match status {
            PostgresStatus::Standby(standby) => standby.replay_is_held.then_some(()),
            _ => None,
        })
        .await?;
        ensure!(b.number("SELECT count(*) FROM t").await? == 0);
        assert_eq!(b.postgres.end_of_unreplayed_wal().await?, before);
        assert_eq!(end_of_recovery(&b).await?, before);
        assert_eq!(b.number("SELECT count(*) FROM t").await?, 1000);
        Ok(())
    });
}

/// The unreplayed WAL may contain a timeline switch.
#[test]
fn end_of_unreplayed_wal_follows_a_timeline_switch() {
    on_every_major(|bin| async move {
        let (a, b, _) = held(&bin, Some("1h")).await?;
        a.crash().await?;
        b.crash().await?;
        a.start().await?;
        a.wait_end_of_wal().await?;
        a.promote(2, 3).await?;
        a.run("CREATE TABLE on_three (i int)").await?;
        a.stop().await?;
        for entry in std::fs::read_dir(a.data_dir().join("pg_wal"))? {
            let name = entry?.file_name();
            if name.to_string_lossy().starts_with("00000003") {
                let copy = b.data_dir().join("pg_wal").join(&name);
                std::fs::copy(a.data_dir().join("pg_wal").join(&name), &copy)?;
                chown_to_server_user(&copy)?;
            }
        }
        b.start().await?;
        b.wait_status("delayed replay", |status| match status {
            PostgresStatus::Standby(standby) => standby.replay_is_held.then_some(()),
            _ => None,
        })
        .await?;
        let read = b.postgres.end_of_unreplayed_wal().await?;
        assert_eq!(read.0, TimelineId(3));
        assert_eq!(end_of_recovery(&b).await?, read);
        Ok(())
    });
}
