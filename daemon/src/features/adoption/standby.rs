//! Takes over a standby of the old primary.
//!
//! The old standby keeps streaming until its primary has been taken over; nothing here can be
//! promoted before that (`docs/internals/design.md`, section 5). It is then shut down cleanly and
//! started under the guard with its existing data.
//!
//! A timeline number proves nothing about an unmanaged server's WAL, because the server may have
//! been promoted briefly. It must therefore be streaming at the first inspection, and the same
//! process must later have replayed exactly to the end of its primary's WAL. Anything else is
//! refused, not repaired.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use cluster_core::{ClusterState, Incarnation, Ledger, Lsn, MemberReport, PostgresStatus};
use cluster_postgres::UnmanagedStandby;
use tokio::time::{Instant, sleep, timeout};

use super::checks::standby::NOT_STREAMING;
use super::context::{RuntimeHold, TakeoverContext};
use super::first_start::{OPEN_LIMIT, StartGuard, replace_server, save_rollback_files};
use super::{Inspection, inspect_server};
use crate::config::Config;
use crate::raft::ClusterStore;

/// How long the replay of its primary's last WAL may make no progress.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often its position is checked meanwhile.
const VERIFY_INTERVAL: Duration = Duration::from_millis(100);
const CLONE_HINT: &str =
    "(to clone it instead: stop it, empty its data directory and start clusterd)";

impl Inspection {
    fn standby(&self) -> anyhow::Result<&UnmanagedStandby> {
        let standby = self.facts.standby.as_ref();
        standby.context("the old server is no longer a standby: it has been promoted")
    }
}

/// Waits until the primary has been taken over, then stops the old standby and adopts its data.
///
/// # Errors
/// The takeover was refused or failed; the old data directory is unchanged.
pub async fn hand_over(
    first_inspection: &Inspection,
    context: &TakeoverContext<'_>,
    initial_report: MemberReport,
    start_guard: StartGuard,
) -> anyhow::Result<()> {
    let TakeoverContext {
        config,
        store,
        postgres,
        hold,
        durable,
    } = *context;
    wait_for_primary(
        first_inspection.facts.system_identifier,
        config,
        store,
        hold,
        initial_report,
    )
    .await?;
    let latest = wait_until_verified(first_inspection, context).await?;
    save_rollback_files(config, postgres, &latest)?;
    tracing::info!(
        reason = "take-over",
        pid = latest.old.pid,
        "stopping the old standby"
    );
    replace_server(&latest, context, start_guard).await?;
    // It streamed until now, so any WAL beyond the old timeline came from the cluster's primary.
    let line = store.state().state.epoch();
    let incarnation = Incarnation(rand::random());
    durable
        .change(move |record| {
            record.incarnation = Some(incarnation);
            record.line = Some(line);
        })
        .await
        .context("could not record the data directory as this member's")?;
    Ok(())
}

/// Waits until the standby's WAL is verified to be the primary's. It must still be the process that
/// was streaming at the first inspection.
async fn wait_until_verified(
    first_inspection: &Inspection,
    context: &TakeoverContext<'_>,
) -> anyhow::Result<Inspection> {
    let first = first_inspection.standby()?;
    let before = first.replayed;
    let (mut replayed, mut advanced_at) = (before, Instant::now());
    loop {
        let latest = inspect_server(context.config).await?;
        // It is expected not to be streaming now, because its primary was stopped.
        let refused = latest.findings.blockers.iter();
        Inspection::fail_on_blockers(refused.filter(|blocker| blocker.problem != NOT_STREAMING))?;
        anyhow::ensure!(
            latest.old.is_same_process(&first_inspection.old),
            "the old standby was restarted during the takeover; it was not changed, so retry \
             the takeover"
        );
        let standby = &with_newest_timeline(first, latest.standby()?);
        let own_fork = context.postgres.wal().fork_of(standby.timeline)?;
        let state = context.store.state().state.clone();
        let origin = context.postgres.wal().origin_of(standby.timeline)?;
        let is_own_timeline = state
            .identity
            .iter()
            .any(|it| Some(&it.id.0) == origin.as_ref());
        let local = LocalEvidence {
            own_fork,
            follows_primary: is_own_timeline && standby.is_streaming
                || follows_primary(&state, standby).await,
        };
        // Beyond the primary's last WAL, replay could continue forever.
        let is_behind = (state.ledger.entries.iter()).any(|it| it.fork > Some(replayed));
        if is_behind && standby.replayed > replayed {
            (replayed, advanced_at) = (standby.replayed, Instant::now());
        }
        match check_wal(&state.ledger, standby, local) {
            WalCheck::Verified if standby.replayed > before => return Ok(latest),
            WalCheck::Diverged(reason) => {
                bail!("the old standby {reason}; it was not changed {CLONE_HINT}")
            }
            WalCheck::Verified | WalCheck::Pending if advanced_at.elapsed() > VERIFY_TIMEOUT => {
                bail!(
                    "the old standby did not replay all of its primary's WAL and made no progress for \
                 {VERIFY_TIMEOUT:?}, so its WAL could not be verified; it was not changed \
                 {CLONE_HINT}"
                )
            }
            WalCheck::Verified | WalCheck::Pending => sleep(VERIFY_INTERVAL).await,
        }
    }
}

/// Combines two inspections of the same process, so that its timeline never goes back.
///
/// While it receives no WAL, the server reports the timeline of its last restartpoint, which may be
/// minutes old and predate a failover of the old cluster.
fn with_newest_timeline(first: &UnmanagedStandby, latest: &UnmanagedStandby) -> UnmanagedStandby {
    UnmanagedStandby {
        timeline: latest.timeline.max(first.timeline),
        ..latest.clone()
    }
}

/// Whether an old standby's WAL is its primary's.
#[derive(Debug, PartialEq, Eq)]
enum WalCheck {
    /// It is.
    Verified,
    /// It may be, but the standby has not replayed enough to tell.
    Pending,
    /// It is not, for this reason.
    Diverged(String),
}

/// What is known about the standby from this host alone.
#[derive(Clone, Copy)]
struct LocalEvidence {
    /// The fork LSN of its timeline, according to its own history file.
    own_fork: Option<Lsn>,
    /// Whether it is streaming from the address of the cluster's primary, or a timeline that names the cluster.
    follows_primary: bool,
}

/// Whether the standby streams from the primary of the newest epoch, under any of its host names.
async fn follows_primary(state: &ClusterState, standby: &UnmanagedStandby) -> bool {
    let holder = state
        .latest_epoch
        .as_ref()
        .map(|epoch_state| &epoch_state.holder);
    let primary = holder.and_then(|holder| state.members.get(holder));
    let (Some(primary), Some(upstream)) = (primary, &standby.upstream) else {
        return false;
    };
    let address = &primary.addresses.postgres;
    let resolve = async |host: &str| -> Vec<SocketAddr> {
        let addresses = tokio::net::lookup_host(host).await;
        addresses.map(Iterator::collect).unwrap_or_default()
    };
    let (upstream_addresses, primary_addresses) = (resolve(upstream).await, resolve(address).await);
    standby.is_streaming
        && (upstream == address
            || upstream_addresses
                .iter()
                .any(|resolved| primary_addresses.contains(resolved)))
}

/// Compares the standby's exact position with the timeline ledger. Two histories may share a
/// timeline number, but not the LSN at which the primary's WAL ended.
fn check_wal(ledger: &Ledger, standby: &UnmanagedStandby, local: LocalEvidence) -> WalCheck {
    let timeline = standby.timeline;
    if let Some(entry) = ledger.entry(timeline) {
        // It has already followed a new primary: the cluster's, or another one that forked at the
        // same LSN.
        let fork = entry.fork();
        return match local.own_fork {
            Some(own) if own == fork && local.follows_primary => WalCheck::Verified,
            Some(own) if own == fork => WalCheck::Pending,
            Some(_) | None => WalCheck::Diverged(format!(
                "has a timeline {timeline} that did not fork at {fork}, unlike its primary's"
            )),
        };
    }
    // An epoch whose member was never promoted has no fork.
    let forks = ledger.forks().filter(|entry| entry.parent == timeline);
    // The primary has continued the adopted timeline from here.
    let mut on_timeline = ledger.entries.iter().filter(|it| it.timeline == timeline);
    let is_continued = on_timeline
        .find_map(|entry| entry.fork)
        .is_some_and(|start| {
            standby.replayed == start || standby.replayed > start && local.follows_primary
        });
    let ends: Vec<Lsn> = forks.filter_map(|entry| entry.fork).collect();
    match ends.iter().max() {
        _ if ends.contains(&standby.replayed) => WalCheck::Verified,
        Some(end) if standby.replayed > *end => WalCheck::Diverged(format!(
            "has WAL up to {}, but its primary's WAL ended at {end}",
            standby.replayed
        )),
        None if timeline > ledger.base => WalCheck::Diverged(format!(
            "is on timeline {timeline}, which its primary never had"
        )),
        _ if is_continued => WalCheck::Verified,
        Some(_) | None => WalCheck::Pending,
    }
}

/// Waits until the primary has been taken over, that is, until the cluster's first promotion.
async fn wait_for_primary(
    own: u64,
    config: &Config,
    store: &ClusterStore,
    hold: &RuntimeHold,
    initial_report: MemberReport,
) -> anyhow::Result<()> {
    hold.report.send_replace(Some(MemberReport {
        // Withheld: a member that reports its system identifier may be chosen as the bootstrap
        // source.
        system_identifier: None,
        postgres: PostgresStatus::Unknown {
            why: "this standby will be taken over after its primary".to_owned(),
        },
        verdict: "waiting for its primary to be taken over".to_owned(),
        ..initial_report
    }));
    tracing::info!(
        reason = "take-over",
        "the old standby keeps running until its primary has been taken over"
    );
    let mut applied = store.watch();
    let is_ready = |state: &ClusterState| {
        state.initializer.as_ref() == Some(&config.name)
            || state.system_identifier.is_some_and(|other| other != own)
            || state
                .ledger
                .entries
                .iter()
                .any(|entry| entry.fork.is_some())
    };
    let state = applied
        .wait_for(|applied| is_ready(&applied.state))
        .await
        .context("Raft has shut down")?
        .state
        .clone();
    if state.system_identifier.is_some_and(|other| other != own) {
        bail!(
            "cannot take over the standby: its system identifier is {own}, but the cluster's \
             is {}; it was not changed",
            state.system_identifier.unwrap_or_default()
        );
    }
    if state.initializer.as_ref() == Some(&config.name) {
        bail!(
            "this member was selected to bootstrap the cluster, but its server is a standby; \
             it was not changed"
        );
    }
    Ok(())
}

/// Waits until the standby streams from the cluster's primary, and logs the result.
pub async fn report_streaming(mut status_updates: tokio::sync::watch::Receiver<PostgresStatus>) {
    let streams = |status: &PostgresStatus| {
        matches!(status, PostgresStatus::Standby(standby)
            if standby.follows.is_some() && standby.receiver.as_ref().is_some_and(|receiver| receiver.is_streaming))
    };
    match timeout(OPEN_LIMIT, status_updates.wait_for(streams)).await {
        Ok(Ok(_)) => {
            tracing::info!(
                reason = "taken-over",
                "takeover completed; the standby is streaming from the cluster's primary"
            );
        }
        Ok(Err(_)) | Err(_) => tracing::warn!(
            reason = "take-over",
            "the standby is not streaming {OPEN_LIMIT:?} after it was stopped (see \
             `clusterctl status`)"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster_core::{Epoch, LedgerEntry, TimelineId};

    /// A cluster taken over on timeline 3 at LSN 500, and promoted onto timeline 4 there.
    fn proof(timeline: u32, replayed: u64, own_fork: Option<u64>) -> WalCheck {
        proof_from(timeline, replayed, own_fork, true)
    }

    fn proof_from(
        timeline: u32,
        replayed: u64,
        own_fork: Option<u64>,
        follows_primary: bool,
    ) -> WalCheck {
        let entry = LedgerEntry {
            epoch: Epoch(1),
            member: "a".parse().expect("name"),
            incarnation: Incarnation(1),
            timeline: TimelineId(4),
            parent: TimelineId(3),
            start: Lsn(500),
            fork: Some(Lsn(500)),
        };
        let ledger = Ledger {
            base: TimelineId(3),
            entries: vec![entry],
        };
        let standby = UnmanagedStandby {
            timeline: TimelineId(timeline),
            replayed: Lsn(replayed),
            is_streaming: false,
            upstream: None,
            has_signal: true,
        };
        let local = LocalEvidence {
            own_fork: own_fork.map(Lsn),
            follows_primary,
        };
        check_wal(&ledger, &standby, local)
    }

    #[test]
    fn standby_is_verified_only_at_exact_end_of_primary_wal() {
        assert_eq!(proof(3, 500, Some(200)), WalCheck::Verified);
        assert_eq!(proof(3, 499, Some(200)), WalCheck::Pending);
        assert_eq!(
            proof(2, 100, None),
            WalCheck::Pending,
            "still on an older timeline"
        );
        std::assert_matches!(proof(3, 501, Some(200)), WalCheck::Diverged(_));
        std::assert_matches!(proof(5, 400, Some(300)), WalCheck::Diverged(_));
    }

    #[test]
    fn a_standby_without_a_sender_keeps_the_timeline_it_had() {
        let seen = |timeline: u32, replayed: u64| UnmanagedStandby {
            timeline: TimelineId(timeline),
            replayed: Lsn(replayed),
            is_streaming: false,
            upstream: None,
            has_signal: true,
        };
        let latest = with_newest_timeline(&seen(3, 400), &seen(2, 500));
        assert_eq!(
            (latest.timeline, latest.replayed),
            (TimelineId(3), Lsn(500))
        );
        let latest = with_newest_timeline(&seen(3, 400), &seen(4, 700));
        assert_eq!(latest.timeline, TimelineId(4), "followed the new timeline");
    }

    #[test]
    fn a_timeline_of_the_same_number_must_begin_where_the_clusters_does() {
        assert_eq!(
            proof(4, 700, Some(500)),
            WalCheck::Verified,
            "followed the new timeline"
        );
        assert_eq!(
            proof_from(4, 700, Some(500), false),
            WalCheck::Pending,
            "another server promoted at the same LSN"
        );
        for fork in [Some(480), Some(520), None] {
            std::assert_matches!(proof(4, 700, fork), WalCheck::Diverged(_));
        }
    }
}
