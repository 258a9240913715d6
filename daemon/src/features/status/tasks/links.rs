//! The check `member-links`. Normal traffic goes only to the Raft leader and the primary, over
//! established connections, so a link that a failover needs can be blocked unnoticed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::{MemberName, PostgresStatus};
use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::features::status::topology;
use crate::fencing::host_clock::now;
use crate::reconcile::background::Findings;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::timers::interval;

/// How often new and failing links are tried.
const TICK: Duration = Duration::from_secs(1);
/// How often a working link is tried. PostgreSQL forks for each connection.
const RECHECK: Duration = Duration::from_secs(18);
/// Covers one lost packet.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);
const REMEDY: &str = "allow connections between all members on these ports, and check their listen and advertised addresses";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Link {
    member: MemberName,
    service: &'static str,
    address: String,
}

/// Runs until the runtime ends.
pub async fn watch_links(status: watch::Receiver<Arc<LocalStatus>>, findings: Arc<Findings>) {
    findings.require_check(Code::MemberLinks, TICK);
    let mut working: BTreeMap<Link, Instant> = BTreeMap::new();
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        tick.tick().await;
        working.retain(|_, at| at.elapsed() < RECHECK);
        let local = Arc::clone(&status.borrow());
        findings.set_check(Code::SiteLink, local.other_site.check(&local.state, now()));
        let mut due = needed_links(&local);
        due.retain(|link| !working.contains_key(link));
        let outcomes = join_all(due.iter().map(probe)).await;
        let mut failures = Vec::new();
        for (link, outcome) in due.into_iter().zip(outcomes) {
            match outcome {
                Ok(()) => {
                    working.insert(link, Instant::now());
                }
                Err(error) if needed_links(&status.borrow()).contains(&link) => {
                    let Link {
                        member,
                        service,
                        address,
                    } = link;
                    failures.push(format!(
                        "cannot connect to {service} on {member} at {address}: {error}"
                    ));
                }
                Err(_has_stopped_meanwhile) => {}
            }
        }
        let result = if failures.is_empty() {
            CheckResult::Passed
        } else {
            CheckResult::failed(failures.join("; "), REMEDY)
        };
        findings.set_check(Code::MemberLinks, Some(result));
    }
}

/// Every other daemon, and each server that this one may have to stream from. Those that are down
/// have their own checks.
fn needed_links(status: &LocalStatus) -> BTreeSet<Link> {
    let may_stream = match &status.own.postgres {
        PostgresStatus::Standby(standby) => !standby.is_archive_only,
        other => matches!(other, PostgresStatus::Primary(_)),
    };
    let mut links = BTreeSet::new();
    for facts in topology::members(status, now()) {
        let (name, addresses) = (facts.name, &facts.member.addresses);
        let Some(report) = facts
            .report
            .filter(|_| facts.is_fresh && *name != status.me)
        else {
            continue;
        };
        let link = |service, address: &str| Link {
            member: name.clone(),
            service,
            address: address.to_owned(),
        };
        links.insert(link("clusterd", &addresses.peer));
        let is_source = match &report.postgres {
            // A detached or full standby refuses connections on purpose.
            PostgresStatus::Standby(standby) => {
                standby.follows.is_some()
                    && !report.health.is_too_full_for_logins()
                    && (status.state.never_promoted(name).is_none()
                        || status.state.sync_priority(name) > 0)
            }
            other => matches!(other, PostgresStatus::Primary(_)),
        };
        if may_stream && is_source {
            links.insert(link("PostgreSQL", &addresses.postgres));
        }
    }
    links
}

/// Sends nothing, so neither server logs an error. One failure may be a restart.
async fn probe(link: &Link) -> io::Result<()> {
    if connect(&link.address).await.is_ok() {
        return Ok(());
    }
    sleep(TICK).await;
    connect(&link.address).await
}

async fn connect(address: &str) -> io::Result<()> {
    timeout(CONNECT_LIMIT, TcpStream::connect(address))
        .await?
        .map(drop)
}
