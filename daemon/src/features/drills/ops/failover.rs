//! The failover drill, run by the primary's daemon: injects a fault, measures the outage and the
//! loss with real commits, and waits until the cluster is redundant again.
//!
//! A fault exists only in this process, applies to one epoch and has a deadline. Nothing has to be
//! cleaned up if the drill is cancelled or the daemon dies.

use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_core::base::units::show_duration;
use cluster_core::features::drills::leader::failed_checks;
use cluster_core::features::drills::state::{
    Drill, DrillFault, DrillOutcome, DrillResult, FAULT_LEASES,
};
use cluster_core::features::replication::state::sync_standbys::SyncName;
use cluster_core::{Epoch, Incarnation, MemberName, PostgresStatus};
use cluster_host::clock::millis;
use cluster_host::error_chain;
use cluster_postgres::{CommitProbe, Postgres, ProbeCommit, Upstream};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::api::handle::ClusterHandle;
use crate::fencing::host_clock::now;
use crate::fencing::lease::LeaseKeeper;
use crate::reconcile::local_status::LocalStatus;

/// The pause between two probe commits, and so the resolution of the measurements.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// How long commits are made before the fault, so that a lagging standby has some of them.
const BASELINE: Duration = Duration::from_secs(1);
/// A longer time between two acknowledged commits is an outage.
const OUTAGE: Duration = Duration::from_millis(250);
/// How often walsenders are terminated. A standby reconnects every 200 ms.
const DROP_INTERVAL: Duration = Duration::from_millis(5);
/// How often the checks are evaluated after the recovery, and the delay after a failed query.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Why a drill did not pass.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("no fault was injected, because a commit failed beforehand")]
    NoBaseline(#[source] cluster_postgres::Error),
    #[error("no fault was injected, because the primary or its standbys changed beforehand")]
    Changed,
    #[error("could not inject the fault")]
    Injection(#[source] cluster_postgres::Error),
    #[error("{0} has none of the commits that were acknowledged just before the fault")]
    AllLost(MemberName),
    #[error("{0} lacks acknowledged commits")]
    Lost(MemberName),
}

/// What is known so far. It is reported even if the drill times out.
#[derive(Default)]
struct Progress {
    rto_ms: Option<u64>,
    rpo_ms: Option<u64>,
    /// What the drill is waiting for.
    obstacle: String,
}

/// An acknowledged commit, and when the acknowledgement arrived.
struct Acknowledged {
    commit: ProbeCommit,
    at: Instant,
}

/// The primary of an epoch, and a probe of it.
struct Target {
    epoch: Epoch,
    member: MemberName,
    probe: CommitProbe,
}

/// One run of the failover drill.
pub(super) struct FailoverDrill<'a> {
    pub cluster: &'a ClusterHandle,
    pub postgres: &'a Postgres,
    pub lease: &'a LeaseKeeper,
    pub drill: &'a Drill,
    pub fault: DrillFault,
}

impl FailoverDrill<'_> {
    pub(super) async fn run(&self) -> DrillResult {
        let mut progress = Progress::default();
        let limit = Duration::from_millis(self.drill.timeout_ms);
        let ended = timeout(limit, Box::pin(self.exercise(&mut progress))).await;
        let (outcome, detail) = match ended {
            Ok(Ok(detail)) => (DrillOutcome::Passed, detail),
            Ok(Err(failure @ (Failure::NoBaseline(_) | Failure::Changed))) => {
                (DrillOutcome::Skipped, error_chain(&failure))
            }
            Ok(Err(failure)) => (DrillOutcome::Failed, error_chain(&failure)),
            Err(_) => {
                let detail = format!("after {}, {}", show_duration(limit), progress.obstacle);
                (DrillOutcome::Failed, detail)
            }
        };
        DrillResult {
            outcome,
            detail,
            rto_ms: progress.rto_ms,
            rpo_ms: progress.rpo_ms,
        }
    }

    async fn exercise(&self, progress: &mut Progress) -> Result<String, Failure> {
        let mut commits = Box::pin(self.baseline()).await?;
        let status = self.cluster.local_status();
        let standbys = standby_connections(&status);
        if !self.holds_epoch(&status) || standbys.is_empty() {
            return Err(Failure::Changed);
        }
        let duration = status.times.lease * FAULT_LEASES;
        let injected = Instant::now();
        let service = async {
            let until = injected + duration;
            Ok::<_, Failure>(self.await_service(&mut commits, until, progress).await)
        };
        let fault = Box::pin(self.inject(duration, &standbys));
        let ((), (mut target, recovered)) = tokio::try_join!(fault, Box::pin(service))?;
        progress.rto_ms = Some(millis(recovered - injected));

        let lost = Box::pin(self.lost_period(&mut target, &commits, progress)).await;
        // Losing any commit is never shown as 0.
        progress.rpo_ms = lost.map(|period| millis(period).max(u64::from(!period.is_zero())));
        self.await_redundancy(progress).await;
        let Target { epoch, member, .. } = target;
        let loss = match lost {
            None => return Err(Failure::AllLost(member)),
            Some(Duration::ZERO) => "no acknowledged commit was lost",
            Some(_) if self.drill.request.accepts_data_loss => "commits were lost, as accepted",
            Some(_) => return Err(Failure::Lost(member)),
        };
        let recovery = if epoch == self.drill.epoch {
            format!("{member} remained the primary")
        } else if member == status.me {
            format!("{member} was restarted in place")
        } else {
            format!("{member} took over")
        };
        Ok(format!("{recovery}; {loss}; redundancy is restored"))
    }

    fn holds_epoch(&self, status: &LocalStatus) -> bool {
        granted_epoch(status) == Some(self.drill.epoch)
    }

    /// Resolves once `epoch` is no longer granted.
    async fn end_of(&self, epoch: Epoch) {
        let mut updates = self.cluster.subscribe();
        let ended = updates.wait_for(|status| granted_epoch(status) != Some(epoch));
        // The channel closes only when the daemon stops.
        if ended.await.is_err() {
            tracing::debug!("the status is no longer published");
        }
    }

    async fn baseline(&self) -> Result<Vec<Acknowledged>, Failure> {
        let mut probe = self.postgres.commit_probe(None);
        let (mut commits, began) = (Vec::new(), Instant::now());
        loop {
            let commit = probe.commit().await.map_err(Failure::NoBaseline)?;
            let at = Instant::now();
            commits.push(Acknowledged { commit, at });
            if at - began >= BASELINE {
                return Ok(commits);
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Applies the fault until the epoch ends, or for `duration` at most.
    async fn inject(&self, duration: Duration, standbys: &[String]) -> Result<(), Failure> {
        let (epoch, until) = (self.drill.epoch, Instant::now() + duration);
        tracing::warn!(fault = self.fault.as_str(), "a drill injects a fault");
        match self.fault {
            DrillFault::KillPostgres => {
                let killed = self.postgres.postmaster().crash().await;
                killed.map_err(Failure::Injection)?;
            }
            DrillFault::StopRenewals => {
                let _suspension = self.lease.suspend_renewals(epoch, now().after(duration));
                let _ = timeout_at(until, self.end_of(epoch)).await;
            }
            DrillFault::DropReplication => {
                let dropped = self.postgres.sessions().end_walsenders(standbys).await;
                dropped.map_err(Failure::Injection)?;
                while Instant::now() < until && self.holds_epoch(&self.cluster.local_status()) {
                    sleep(DROP_INTERVAL).await;
                    // The cluster may stop the server in response to the fault.
                    if let Err(error) = self.postgres.sessions().end_walsenders(standbys).await {
                        tracing::debug!(%error, "could not terminate the walsenders");
                    }
                }
            }
        }
        Ok(())
    }

    /// Commits on whichever member is the primary, until a later epoch accepts a write or, after
    /// dropped replication, the same one does once the fault is over. Adds the commits of the
    /// drill's epoch to `commits`. Returns the primary and the end of the last outage.
    async fn await_service(
        &self,
        commits: &mut Vec<Acknowledged>,
        fault_ends: Instant,
        progress: &mut Progress,
    ) -> (Target, Instant) {
        let mut recovered: Option<Instant> = None;
        progress.obstacle = "no primary accepts writes".to_owned();
        loop {
            let Some(mut target) = self.open_primary() else {
                sleep(PROBE_INTERVAL).await;
                continue;
            };
            let epoch = target.epoch;
            loop {
                let sent = Instant::now();
                let committed = tokio::select! {
                    biased;
                    committed = Box::pin(target.probe.commit()) => committed,
                    () = self.end_of(epoch) => break,
                };
                let commit = match committed {
                    Ok(commit) => commit,
                    Err(error) => {
                        let error = error_chain(&error);
                        progress.obstacle = format!("{} accepts no writes: {error}", target.member);
                        sleep(PROBE_INTERVAL).await;
                        break;
                    }
                };
                let at = Instant::now();
                if epoch != self.drill.epoch {
                    return (target, at);
                }
                let was_outage = commits.last().is_some_and(|last| at - last.at > OUTAGE);
                let since = recovered.filter(|_| !was_outage).unwrap_or(at);
                recovered = Some(since);
                commits.push(Acknowledged { commit, at });
                if self.fault == DrillFault::DropReplication && sent >= fault_ends {
                    return (target, since);
                }
                progress.obstacle = "the cluster has not reacted to the fault".to_owned();
                sleep(PROBE_INTERVAL).await;
            }
        }
    }

    /// The primary that admits clients, if one is known.
    fn open_primary(&self) -> Option<Target> {
        let status = self.cluster.local_status();
        let epoch_state = status.state.granted().filter(|epoch| epoch.is_activated)?;
        let (member, epoch) = (epoch_state.holder.clone(), epoch_state.epoch);
        let (report, remote) = if member == status.me {
            (&status.own, None)
        } else {
            let address = &status.state.members.get(&member)?.addresses.postgres;
            let address: Address = address.parse().ok()?;
            let remote = Upstream {
                member: member.clone(),
                host: address.host().to_string(),
                port: address.port(),
                epoch,
                incarnation: Incarnation(0),
                slot: None,
                is_forward: false,
                only_named: false,
            };
            (&*status.reports.get(&member)?.report, Some(remote))
        };
        let is_open = matches!(&report.postgres, PostgresStatus::Primary(primary)
            if primary.is_open && primary.timeline == epoch_state.timeline);
        is_open.then(|| Target {
            epoch,
            member,
            probe: self.postgres.commit_probe(remote),
        })
    }

    /// The time between the last acknowledged commit and the last one that the primary has now.
    /// `None` if it has none of them.
    async fn lost_period(
        &self,
        target: &mut Target,
        commits: &[Acknowledged],
        progress: &mut Progress,
    ) -> Option<Duration> {
        let status = self.cluster.local_status();
        let entries = status.state.ledger.forks();
        let later = entries.filter(|entry| entry.epoch > self.drill.epoch);
        let fork = later.filter_map(|entry| entry.fork).min();
        let last = commits.last()?.at;
        for candidate in commits.iter().rev() {
            // After the fork, the transaction's id may have been assigned again.
            if fork.is_some_and(|fork| candidate.commit.lsn > fork) {
                continue;
            }
            loop {
                match target.probe.is_committed(candidate.commit).await {
                    Ok(true) => return Some(last - candidate.at),
                    Ok(false) => break,
                    Err(error) => {
                        let error = error_chain(&error);
                        progress.obstacle = format!("the commits cannot be verified: {error}");
                    }
                }
                sleep(POLL_INTERVAL).await;
                if let Some(current) = self.open_primary() {
                    *target = current;
                }
            }
        }
        None
    }

    /// Waits until every check has passed for a whole lease, so that no report predates the fault.
    async fn await_redundancy(&self, progress: &mut Progress) {
        let mut clean_since = Instant::now();
        loop {
            let status = self.cluster.local_status();
            if let Some(problems) = status.with_view(now(), failed_checks) {
                progress.obstacle = format!("redundancy is not restored: {problems}");
                clean_since = Instant::now();
            } else if clean_since.elapsed() >= status.times.lease {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn granted_epoch(status: &LocalStatus) -> Option<Epoch> {
    status.state.granted().map(|epoch_state| epoch_state.epoch)
}

/// The application names of this cluster's standbys on the local primary. Other sites, backups and
/// logical replication are left alone.
fn standby_connections(status: &LocalStatus) -> Vec<String> {
    let PostgresStatus::Primary(primary) = &status.own.postgres else {
        return Vec::new();
    };
    let of_members = primary.senders.iter().filter(|sender| {
        let name = sender.application_name.parse::<SyncName>();
        name.is_ok_and(|name| {
            status.state.members.contains_key(&name.member) && sender.holds_slot_of(&name.member)
        })
    });
    of_members
        .map(|sender| sender.application_name.clone())
        .collect()
}
