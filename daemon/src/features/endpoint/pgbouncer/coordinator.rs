//! Answers the polls of the poolers that follow this member, and collects their replies in a planned stop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::lease::BootTime;
use cluster_core::features::endpoint::state::PoolersReport;
use cluster_core::features::upgrade::state::UpgradeStage;
use cluster_core::{Epoch, MemberName};
use cluster_host::clock::millis;
use cluster_pooler::pools::Backends;
use cluster_pooler::route::HEARTBEAT;
use cluster_proto::v1::{PollPrimaryRequest, PoolerInstruction, PoolerProfile};
use prost::Message as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::fencing::lease::LeaseView;
use crate::reconcile::local_status::LocalStatus;

/// A pooler that has not polled for this long is no longer waited for.
const PRESENCE: Duration = Duration::from_millis(1500);
const MAX_POOLERS: usize = 1024;
/// The attached poolers that a report names. Reports are sent several times a second.
const MAX_REPORTED: usize = 32;
const MAX_NOTES: usize = 8;
/// How long clients wait during a major upgrade, which takes as long as its schema is large.
const UPGRADE_HOLD_SECONDS: u32 = 3600;
/// After a planned stop, clients are held until the status is this much newer, and so shows whether
/// the server admits them.
const OBSERVATION_MARGIN: Duration = Duration::from_millis(300);

/// Who polls.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Poller {
    /// A member, for one of its poolers.
    Member(MemberName, String),
    /// An application host.
    Attached(String),
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Idle,
    /// The poolers list their backends.
    Surveying,
    /// They hold new transactions first.
    Holding(Epoch),
    /// The action that held them ended at this time.
    Held(Epoch, BootTime),
}

#[derive(Clone, PartialEq)]
struct Announcement {
    phase: Phase,
    round: u64,
    profile: Option<PoolerProfile>,
    attached_profile: Option<PoolerProfile>,
}

struct Inner {
    announcement: watch::Sender<Announcement>,
    polls: watch::Sender<BTreeMap<Poller, (Instant, PollPrimaryRequest)>>,
    wait: watch::Sender<(Duration, Option<String>)>,
    deadline: watch::Sender<Option<Instant>>,
    notes: watch::Sender<Vec<String>>,
    started: Instant,
}

/// The primary's side of the protocol in `cluster_pooler::route`. Cheap to clone.
#[derive(Clone)]
pub struct Coordinator(Arc<Inner>);

impl Default for Coordinator {
    fn default() -> Self {
        Coordinator(Arc::new(Inner {
            announcement: watch::Sender::new(Announcement {
                phase: Phase::Idle,
                // A pooler's answer to another daemon must not count for this one.
                round: rand::random::<u64>() >> 1,
                profile: None,
                attached_profile: None,
            }),
            polls: watch::Sender::default(),
            wait: watch::Sender::default(),
            deadline: watch::Sender::default(),
            notes: watch::Sender::default(),
            started: Instant::now(),
        }))
    }
}

impl Coordinator {
    /// Records a poll, and returns the instruction once it has changed or the heartbeat is due.
    pub async fn poll(
        &self,
        poller: Poller,
        request: PollPrimaryRequest,
        mut status: watch::Receiver<Arc<LocalStatus>>,
        lease: &dyn LeaseView,
    ) -> PoolerInstruction {
        let (known, is_member) = (request.revision, matches!(poller, Poller::Member(..)));
        self.0.polls.send_modify(|polls| {
            polls.retain(|_, (at, _)| at.elapsed() < PRESENCE);
            if polls.len() < MAX_POOLERS || is_member || polls.contains_key(&poller) {
                polls.insert(poller, (Instant::now(), request));
            }
        });
        let mut announcement = self.0.announcement.subscribe();
        let due = Instant::now() + HEARTBEAT;
        loop {
            let latest = Arc::clone(&status.borrow_and_update());
            let instruction =
                instruction(&announcement.borrow_and_update(), &latest, lease, is_member);
            if known != Some(instruction.revision) || Instant::now() >= due {
                return instruction;
            }
            tokio::select! {
                Ok(()) = status.changed() => {}
                Ok(()) = announcement.changed() => {}
                () = sleep_until(due) => {}
            }
        }
    }

    /// Sets what the members' poolers are configured from.
    pub fn set_profile(&self, profile: Option<PoolerProfile>) {
        if profile.is_none() {
            self.set_notes(Vec::new());
        }
        self.0
            .announcement
            .send_if_modified(|it| std::mem::replace(&mut it.profile, profile) != it.profile);
    }

    /// Sets what the poolers on application hosts are configured from.
    pub fn set_attached_profile(&self, profile: Option<PoolerProfile>) {
        self.0.announcement.send_if_modified(|it| {
            std::mem::replace(&mut it.attached_profile, profile) != it.attached_profile
        });
    }

    /// Whether the pooler of an application host follows this member.
    pub fn has_attached(&self) -> bool {
        !self.attached(|_| true).is_empty()
    }

    /// The names of the application hosts whose last poll matches.
    fn attached(&self, matches: impl Fn(&PollPrimaryRequest) -> bool) -> Vec<String> {
        let polls = self.0.polls.borrow();
        let names = polls
            .iter()
            .filter_map(|(poller, (at, poll))| match poller {
                Poller::Attached(name) if at.elapsed() < PRESENCE && matches(poll) => {
                    Some(name.clone())
                }
                Poller::Attached(_) | Poller::Member(..) => None,
            });
        names.take(MAX_REPORTED).collect()
    }

    /// Replaces the access rules of the profile, if there is one.
    pub fn update_rules(&self, hba: &[String]) {
        let profile = self.0.announcement.borrow().profile.clone();
        self.set_profile(profile.map(|it| PoolerProfile {
            hba: hba.to_vec(),
            ..it
        }));
    }

    /// Records the access rules whose clients cannot use the endpoint.
    pub fn set_notes(&self, mut notes: Vec<String>) {
        notes.truncate(MAX_NOTES);
        self.0.notes.send_replace(notes);
    }

    /// Waits until the poolers have had time to find this daemon after its start.
    pub async fn wait_for_pollers(&self) {
        sleep_until(self.0.started + HEARTBEAT * 3).await;
    }

    /// Whether long transactions of any pooler are waited for.
    pub fn has_awaited_pooler(&self) -> bool {
        let polls = self.0.polls.borrow();
        polls
            .values()
            .any(|(at, poll)| at.elapsed() < PRESENCE && poll.is_awaited)
    }

    /// Asks the poolers which backends they are using.
    pub fn survey(&self) -> Round {
        self.begin(Phase::Surveying)
    }

    /// Has the poolers hold new transactions for the primary of `epoch`.
    pub fn hold(&self, epoch: Epoch) -> Round {
        self.begin(Phase::Holding(epoch))
    }

    fn begin(&self, phase: Phase) -> Round {
        self.0
            .announcement
            .send_modify(|it| (it.phase, it.round) = (phase, it.round + 1));
        Round {
            coordinator: self.clone(),
            number: self.0.announcement.borrow().round,
            clock: None,
        }
    }

    /// Makes a planned stop go ahead at `deadline`, whatever transactions are open.
    pub fn set_deadline(&self, deadline: Option<Instant>) {
        self.0.deadline.send_replace(deadline);
    }

    /// See [`Coordinator::set_deadline`].
    pub fn deadline(&self) -> Option<Instant> {
        *self.0.deadline.borrow()
    }

    /// Records how long a planned stop has waited, and for which transactions it still does.
    pub fn set_wait(&self, waited: Duration, awaited: Option<String>) {
        self.0.wait.send_replace((waited, awaited));
    }

    /// The part of this member's report; `None` without a pooler or a wait.
    pub fn report(&self) -> Option<Box<PoolersReport>> {
        let (waited, awaited) = self.0.wait.borrow().clone();
        let report = PoolersReport {
            attached: self.attached(|_| true),
            unconfirmed: self.attached(|poll| !poll.has_confirmed_mode),
            waited_ms: millis(waited),
            notes: self.0.notes.borrow().clone(),
            awaited,
        };
        (report != PoolersReport::default()).then(|| Box::new(report))
    }
}

fn instruction(
    announcement: &Announcement,
    status: &LocalStatus,
    lease: &dyn LeaseView,
    is_member: bool,
) -> PoolerInstruction {
    let epoch = status.state.epoch();
    let (holds, has_round) = match announcement.phase {
        Phase::Idle => (false, false),
        Phase::Surveying => (false, true),
        Phase::Holding(held) => (held == epoch, held == epoch),
        Phase::Held(held, at) => (
            held == epoch && status.refreshed_at.since(at) < OBSERVATION_MARGIN,
            false,
        ),
    };
    let is_upgrading = status
        .state
        .upgrade_stage()
        .is_some_and(UpgradeStage::holds_grants);
    let mut instruction = PoolerInstruction {
        epoch: epoch.0,
        serves: !holds && status.admits_clients(lease),
        round: if has_round { announcement.round } else { 0 },
        profile: match is_member {
            true => announcement.profile.clone(),
            false => announcement.attached_profile.clone(),
        },
        revision: 0,
        hold_seconds: if is_upgrading {
            UPGRADE_HOLD_SECONDS
        } else {
            0
        },
    };
    instruction.revision = crc32fast::hash(&instruction.encode_to_vec());
    instruction
}

/// A question to the poolers. Dropping it withdraws the question, and releases held clients.
pub struct Round {
    coordinator: Coordinator,
    number: u64,
    /// Set once the server may be closed to clients.
    clock: Option<fn() -> BootTime>,
}

impl Round {
    /// The backends of the awaited poolers, or of all. `None` until each of them has answered.
    fn backends(&self, only_awaited: bool) -> Option<Backends> {
        let mut all = Backends::default();
        for (at, poll) in self.coordinator.0.polls.borrow().values() {
            if at.elapsed() < PRESENCE && (poll.is_awaited || !only_awaited) {
                let poll = Some(poll).filter(|it| it.round == self.number)?;
                all.transactions.extend(&poll.backends);
                all.sessions.extend(&poll.sessions);
            }
        }
        Some(all)
    }

    async fn wait(&self, limit: Duration, is_done: impl Fn() -> bool) {
        let mut polls = self.coordinator.0.polls.subscribe();
        let wait = async {
            while !is_done() {
                // A pooler can also stop counting by staying silent.
                let _ = timeout(HEARTBEAT, polls.changed()).await;
            }
        };
        let _ = timeout(limit, wait).await;
    }

    /// The backends that the awaited poolers, or all of them, are using. Empty if one of them does not
    /// answer within `limit`.
    pub async fn answers(&self, limit: Duration, only_awaited: bool) -> Backends {
        self.wait(limit, || self.backends(only_awaited).is_some())
            .await;
        self.backends(only_awaited).unwrap_or_default()
    }

    /// Waits until the awaited poolers, or all of them, use no backend for transaction pooling.
    pub async fn drain(&self, limit: Duration, only_awaited: bool) {
        let is_drained = || {
            self.backends(only_awaited)
                .is_some_and(|it| it.transactions.is_empty())
        };
        self.wait(limit, is_drained).await;
    }

    /// Keeps clients held, once this is dropped, until the status shows that the server admits them.
    pub fn outlast_stop(&mut self, clock: fn() -> BootTime) {
        self.clock = Some(clock);
    }
}

impl Drop for Round {
    fn drop(&mut self) {
        self.coordinator.0.announcement.send_if_modified(|it| {
            let is_current = it.round == self.number;
            if is_current {
                it.phase = match (it.phase, self.clock) {
                    (Phase::Holding(epoch), Some(clock)) => Phase::Held(epoch, clock()),
                    _ => Phase::Idle,
                };
            }
            is_current
        });
    }
}
