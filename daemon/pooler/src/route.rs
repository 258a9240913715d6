//! Decides where a pooler sends transactions, and when it holds them.
//!
//! The cluster names the member that holds the epoch, and that member says whether it admits clients.
//! It also announces a planned stop, and waits until the pooler has no transaction left.

use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_proto::v1::{PollPrimaryRequest, PoolerInstruction, PoolerProfile};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::pools::Backends;
use crate::publish;

/// How long a primary keeps a poll open if nothing changes.
pub const HEARTBEAT: Duration = Duration::from_millis(250);
/// With [`PING_LIMIT`], a pooler stops sending transactions to a silent host within a second.
const POLL_LIMIT: Duration = Duration::from_millis(650);
const PING_LIMIT: Duration = Duration::from_millis(350);
/// How long a pause outlasts the daemon that announced it, which may be restarting.
const ORPHANED_PAUSE: Duration = Duration::from_secs(5);
/// A pooler gives up if it cannot reach an open primary for this long, so that clients try another.
/// It exceeds the longest network blip that sessions survive.
const ISOLATION_LIMIT: Duration = Duration::from_secs(13);
/// How long a primary may need for the transactions that waited during a long stop.
const BACKLOG_LIMIT: Duration = Duration::from_secs(30);

/// The member that holds an epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The epoch.
    pub epoch: u64,
    /// The member's name.
    pub member: String,
    /// The address of its PostgreSQL.
    pub postgres: Address,
}

/// What the cluster says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Source {
    /// Nothing yet.
    #[default]
    Unknown,
    /// This pooler cannot expect a primary.
    Off,
    /// No member holds an epoch.
    NoPrimary,
    /// A member holds an epoch.
    Granted {
        /// That member.
        holder: Holder,
        /// Whether it has recently reported that it admits clients.
        is_open: bool,
    },
}

/// What the pooler does with transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Route {
    /// Whatever it did before this process started.
    #[default]
    Unchanged,
    /// It should not have clients.
    Off,
    /// It holds them.
    Hold,
    /// It sends them to this server.
    Serve(Address),
}

/// The input of the driver.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// What to do with transactions.
    pub route: Route,
    /// The round to answer, or 0.
    pub round: u64,
    /// The latest profile from any primary.
    pub profile: Option<PoolerProfile>,
    /// How long clients wait for the next primary, if the last one has announced a long stop.
    pub hold_seconds: u32,
}

/// The backends that were in use after the plan of a round was carried out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// The round.
    pub round: u64,
    /// Their process IDs.
    pub backends: Backends,
}

/// What the pooler has heard from the holder of one epoch.
#[derive(Clone, Debug, Default)]
struct Contact {
    last: Option<PoolerInstruction>,
    /// For how long polls have failed, and whether PostgreSQL answers nevertheless.
    lost: Option<(Duration, bool)>,
}

/// An announced long stop. It outlasts the return of a primary, until those who waited are served.
#[derive(Default)]
struct LongStop {
    seconds: u32,
    served_since: Option<Instant>,
}

impl LongStop {
    fn update(&mut self, instruction: &PoolerInstruction, now: Instant) {
        if instruction.hold_seconds > 0 {
            (self.seconds, self.served_since) = (instruction.hold_seconds, None);
        } else if instruction.serves && now - *self.served_since.get_or_insert(now) > BACKLOG_LIMIT
        {
            self.seconds = 0;
        }
    }
}

fn decide(holder: &Holder, is_open: bool, contact: &Contact) -> Route {
    let serves = contact
        .last
        .as_ref()
        .map(|last| last.serves && last.epoch >= holder.epoch);
    let serves = match contact.lost {
        None => serves == Some(true),
        // The daemon may be restarting, or too old for polls.
        Some((since, true)) => is_open && (serves != Some(false) || since > ORPHANED_PAUSE),
        Some((since, false)) if is_open && since > ISOLATION_LIMIT => return Route::Off,
        Some((_, false)) => false,
    };
    if serves {
        Route::Serve(holder.postgres.clone())
    } else {
        Route::Hold
    }
}

/// Keeps `plan` current until an input is closed. `poll` calls the holder's daemon.
pub async fn follow<Reply>(
    mut source: watch::Receiver<Source>,
    mut answer: watch::Receiver<Answer>,
    plan: watch::Sender<Plan>,
    poll: impl Fn(Holder, PollPrimaryRequest) -> Reply,
) where
    Reply: Future<Output = Result<PoolerInstruction, String>>,
{
    let (mut known, mut contact, mut lost_at, mut profile) = (None, Contact::default(), None, None);
    let mut long_stop = LongStop::default();
    loop {
        let current = source.borrow_and_update().clone();
        if let Source::Granted { holder, .. } = &current
            && known.as_ref() != Some(holder)
        {
            (known, contact, lost_at) = (Some(holder.clone()), Contact::default(), None);
        }
        let is_first_poll = contact.last.is_none() && contact.lost.is_none();
        let (route, holder) = match current {
            Source::Unknown => (Route::Unchanged, None),
            Source::Off => (Route::Off, None),
            Source::NoPrimary => (Route::Hold, None),
            // A restart of this process must not pause a pooler that is working.
            Source::Granted { holder, .. }
                if is_first_poll && plan.borrow().route == Route::Unchanged =>
            {
                (Route::Unchanged, Some(holder))
            }
            Source::Granted { holder, is_open } => {
                (decide(&holder, is_open, &contact), Some(holder))
            }
        };
        let last = contact
            .last
            .as_ref()
            .filter(|_| holder.is_some() && contact.lost.is_none());
        let next = Plan {
            route,
            round: last.map_or(0, |last| last.round),
            profile: profile.clone(),
            hold_seconds: long_stop.seconds,
        };
        publish(&plan, next);
        let Answer { round, backends } = answer.borrow_and_update().clone();
        let request = PollPrimaryRequest {
            revision: last.map(|last| last.revision),
            round,
            backends: backends.transactions,
            sessions: backends.sessions,
            ..PollPrimaryRequest::default()
        };
        let is_retry = contact.lost.is_some();
        let attempt = async {
            let Some(holder) = holder else {
                return std::future::pending().await;
            };
            if is_retry {
                sleep(HEARTBEAT / 2).await;
            }
            let server = holder.postgres.clone();
            // A busy primary may answer every poll late.
            let limit = POLL_LIMIT * if is_retry { 2 } else { 1 };
            let error = match timeout(limit, Box::pin(poll(holder, request))).await {
                Ok(Ok(instruction)) => return Ok(instruction),
                Ok(Err(error)) => error,
                Err(_elapsed) => "no response".to_owned(),
            };
            Err((error, responds(&server, PING_LIMIT).await))
        };
        tokio::select! {
            changed = source.changed() => if changed.is_err() { return },
            changed = answer.changed() => if changed.is_err() { return },
            result = attempt => match result {
                Ok(instruction) => {
                    profile = instruction.profile.clone().or(profile);
                    long_stop.update(&instruction, Instant::now());
                    (contact, lost_at) = (Contact { last: Some(instruction), lost: None }, None);
                }
                Err((error, is_responding)) => {
                    if lost_at.is_none() {
                        tracing::warn!(error, "could not poll the primary for PgBouncer");
                    }
                    contact.lost = Some((lost_at.get_or_insert_with(Instant::now).elapsed(), is_responding));
                }
            },
        }
    }
}

/// Whether the postmaster runs. It closes an empty connection without a log entry, whereas the kernel
/// alone would only accept it.
pub async fn responds(server: &Address, limit: Duration) -> bool {
    let ping = async {
        let mut socket = TcpStream::connect((server.host(), server.port())).await?;
        socket.shutdown().await?;
        socket.read(&mut [0]).await
    };
    matches!(timeout(limit, ping).await, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_stop_lasts_until_the_backlog_is_served() {
        let (mut stop, start) = (LongStop::default(), Instant::now());
        for (at, serves, hold_seconds, expected) in [
            (0, true, 900, 900),
            (500, false, 0, 900),
            (600, true, 0, 900),
            (631, true, 0, 0),
        ] {
            let instruction = PoolerInstruction {
                serves,
                hold_seconds,
                ..PoolerInstruction::default()
            };
            stop.update(&instruction, start + Duration::from_secs(at));
            assert_eq!(stop.seconds, expected, "after {at} s");
        }
    }

    #[test]
    fn transactions_flow_only_to_a_primary_that_is_known_to_admit_them() {
        let holder = Holder {
            epoch: 5,
            member: "a".to_owned(),
            postgres: "a:5432".parse().expect("an address"),
        };
        let serve = || Route::Serve(holder.postgres.clone());
        // The last instruction, the seconds without contact and the ping, and the cluster's view.
        for (last, lost, is_open, expected) in [
            (None, None, true, Route::Hold),
            (Some((5, true)), None, false, serve()),
            (Some((4, true)), None, true, Route::Hold),
            (Some((5, false)), None, true, Route::Hold),
            (Some((5, true)), Some((0, true)), true, serve()),
            (Some((5, true)), Some((0, true)), false, Route::Hold),
            (Some((5, true)), Some((0, false)), true, Route::Hold),
            (Some((5, false)), Some((1, true)), true, Route::Hold),
            (Some((5, false)), Some((6, true)), true, serve()),
            (None, Some((0, true)), true, serve()),
            (Some((5, true)), Some((14, false)), true, Route::Off),
            (Some((5, true)), Some((9, false)), false, Route::Hold),
        ] {
            let contact = Contact {
                last: last.map(|(epoch, serves)| PoolerInstruction {
                    epoch,
                    serves,
                    ..PoolerInstruction::default()
                }),
                lost: lost.map(|(seconds, responds)| (Duration::from_secs(seconds), responds)),
            };
            assert_eq!(
                decide(&holder, is_open, &contact),
                expected,
                "{contact:?} {is_open}"
            );
        }
    }
}
