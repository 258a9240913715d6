//! Interns the cluster states of the search, which the core's `apply` produces.
//!
//! Mutants alter the state before or after `apply`, so production code needs no hooks for them.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};

use cluster_core::base::durability::Mode;
use cluster_core::cluster::command::{COMMAND_VERSION, InitialMember};
use cluster_core::cluster::invariants;
use cluster_core::cluster::state::Identity;
use cluster_core::features::failover::commands::Grant;
use cluster_core::{
    Addresses, Cause, ClusterId, ClusterState, Command, Epoch, Generation, Incarnation, Lsn,
    MemberKind, MemberName, NodeId, Phase, SealReport, Settings, StampedCommand, SyncQuorum,
    SyncQuorumId, Tags, TimelineId, apply,
};

use super::world::{MAX_MEMBERS, Quorum, ReceivedSeal, Wrong};

/// A command that the model can commit. Members are indexes, and sets are packed incarnations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Change {
    Revoke,
    Grant {
        member: u8,
        sealed: [Option<ReceivedSeal>; MAX_MEMBERS],
        first: Quorum,
    },
    Promoted {
        member: u8,
        epoch: u8,
        fork: u8,
    },
    Propose(Quorum),
    Activate {
        rule: u8,
        at: u8,
        by: Quorum,
    },
    Withdraw {
        rule: u8,
    },
    Describe {
        member: u8,
        life: u8,
    },
}

/// A cluster state, with the values that the search reads most often.
#[derive(Debug)]
pub struct StateSummary {
    pub state: ClusterState,
    pub epoch: u8,
    pub holder: usize,
    pub is_granted: bool,
    pub is_activated: bool,
    /// The live sync quorums: ID, epoch and content.
    pub live: Vec<(u8, u8, Quorum)>,
}

/// All cluster states seen so far, by ID.
pub struct StateCache {
    mutant: Wrong,
    interned: RwLock<Interned>,
}

#[derive(Default)]
struct Interned {
    states: Vec<Arc<StateSummary>>,
    numbers: BTreeMap<String, u32>,
    after: BTreeMap<(u32, Change), Option<u32>>,
}

pub fn member_name(member: usize) -> MemberName {
    ["a", "b", "c", "d"][member].parse().expect("valid name")
}

fn number_of(name: &MemberName) -> usize {
    (0..MAX_MEMBERS)
        .find(|member| member_name(*member) == *name)
        .expect("known member")
}

/// Converts a zero-based incarnation number.
fn incarnation(ordinal: u8) -> Incarnation {
    Incarnation(u32::from(ordinal) + 1)
}

/// Epoch e opens timeline e + 1: the initial timeline is 1, and the model skips none.
pub fn timeline(epoch: u8) -> TimelineId {
    TimelineId(u32::from(epoch) + 1)
}

fn set(content: Quorum) -> BTreeMap<MemberName, Incarnation> {
    (0..MAX_MEMBERS)
        .filter_map(|member| {
            let ordinal = content.incarnation_of(member)?;
            Some((member_name(member), incarnation(ordinal)))
        })
        .collect()
}

fn content(rule: &SyncQuorum) -> Quorum {
    let mut content = Quorum::empty(rule.k as u8);
    for (name, incarnation_id) in &rule.set {
        content = content.with(number_of(name), (incarnation_id.0 - 1) as u8);
    }
    content
}

fn seal(member: usize, sealed_at: ReceivedSeal) -> SealReport {
    SealReport {
        member: member_name(member),
        incarnation: incarnation(sealed_at.incarnation),
        target: Epoch(u64::from(sealed_at.target)),
        timeline: timeline(sealed_at.line),
        end: Lsn(u64::from(sealed_at.end)),
        is_running: true,
    }
}

fn commit(state: &mut ClusterState, command: Command) -> bool {
    let stamp = StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: 0,
        command,
    };
    apply(state, 1, &stamp).is_ok()
}

impl StateCache {
    /// Creates state 0: all members are at the start of epoch 1, with primary `a` and sync quorum
    /// `first`.
    pub fn new(members: usize, first: Quorum, mutant: Wrong) -> StateCache {
        let mut state = ClusterState::default();
        let founders = (0..members).map(|member| InitialMember {
            name: member_name(member),
            node: NodeId(member as u64),
            kind: MemberKind::Database,
            peer: String::new(),
        });
        let mut done = |command| assert!(commit(&mut state, command), "setup command was rejected");
        done(Command::Form {
            requires_tls: false,
            identity: Identity {
                id: ClusterId("search".to_owned()),
                name: "search".parse().expect("valid name"),
                generation: Generation(1),
            },
            members: founders.collect(),
            settings: Box::new(Settings {
                mode: Mode::Sync,
                ..Settings::default()
            }),
        });
        for member in 0..members {
            done(describe(member, 0));
        }
        let member = member_name(0);
        done(Command::Initialize {
            member: member.clone(),
        });
        done(Command::Initialized {
            member,
            system_identifier: 1,
            timeline: TimelineId::FIRST,
        });
        let mut sealed = [None; MAX_MEMBERS];
        for sealed_at in sealed.iter_mut().take(members) {
            *sealed_at = Some(ReceivedSeal {
                incarnation: 0,
                target: 1,
                line: 0,
                end: 0,
            });
        }
        // A grant cannot have `k` = 0, so a search that starts with it proposes it right
        // afterwards.
        let granted = if first.k() == 0 {
            Quorum::empty(1)
        } else {
            first
        };
        let grant = grant(&state, 0, sealed, granted);
        let mut done = |command| assert!(commit(&mut state, command), "setup command was rejected");
        done(grant);
        done(Command::Promoted {
            epoch: Epoch(1),
            member: member_name(0),
            fork: Lsn(0),
        });
        if first.k() == 0 {
            done(Command::Propose {
                rule: SyncQuorum {
                    id: SyncQuorumId(2),
                    epoch: Epoch(1),
                    k: 0,
                    set: BTreeMap::new(),
                },
            });
        }
        let rule = state.last_quorum;
        assert!(commit(
            &mut state,
            Command::Activate {
                epoch: Epoch(1),
                rule,
                at: Lsn(1),
                by: set(first),
            }
        ));
        let mut interned = Interned::default();
        interned.intern(state);
        StateCache {
            mutant,
            interned: RwLock::new(interned),
        }
    }

    pub fn get(&self, number: u32) -> Arc<StateSummary> {
        let interned = self.interned.read().expect("lock is not poisoned");
        interned.states[number as usize].clone()
    }

    pub fn count(&self) -> usize {
        self.interned
            .read()
            .expect("lock is not poisoned")
            .states
            .len()
    }

    /// Returns the state after a change, or `None` if `apply` rejects it.
    pub fn after(&self, number: u32, change: Change) -> Option<u32> {
        {
            let interned = self.interned.read().expect("lock is not poisoned");
            if let Some(after) = interned.after.get(&(number, change)) {
                return *after;
            }
        }
        let mut state = self.get(number).state.clone();
        let is_done = self.change(&mut state, change);
        let mut interned = self.interned.write().expect("lock is not poisoned");
        let after = is_done.then(|| {
            let violations = invariants::check(&state);
            assert!(
                violations.is_empty() || self.mutant != Wrong::Nothing,
                "{violations:?} after {change:?}"
            );
            interned.intern(state)
        });
        interned.after.insert((number, change), after);
        after
    }

    fn change(&self, state: &mut ClusterState, change: Change) -> bool {
        let epoch = state.epoch();
        match change {
            Change::Revoke => commit(
                state,
                Command::Revoke {
                    epoch,
                    reason: Cause::PrimarySilent,
                },
            ),
            Change::Grant {
                member,
                sealed,
                first,
            } => self.granted(state, usize::from(member), sealed, first),
            Change::Promoted {
                member,
                epoch,
                fork,
            } => commit(
                state,
                Command::Promoted {
                    epoch: Epoch(u64::from(epoch)),
                    member: member_name(usize::from(member)),
                    fork: Lsn(u64::from(fork)),
                },
            ),
            Change::Propose(content) => self.proposed(state, content),
            Change::Activate { rule, at, by } => commit(
                state,
                Command::Activate {
                    epoch,
                    rule: SyncQuorumId(u64::from(rule)),
                    at: Lsn(u64::from(at)),
                    by: set(by),
                },
            ),
            Change::Withdraw { rule } => commit(
                state,
                Command::Withdraw {
                    epoch,
                    rule: SyncQuorumId(u64::from(rule)),
                },
            ),
            Change::Describe {
                member,
                life: ordinal,
            } => commit(state, describe(member.into(), ordinal)),
        }
    }

    fn proposed(&self, state: &mut ClusterState, content: Quorum) -> bool {
        let epoch = state.epoch();
        let rule = SyncQuorum {
            id: SyncQuorumId(state.last_quorum.0 + 1),
            epoch,
            k: u32::from(content.k()),
            set: set(content),
        };
        let id = rule.id;
        if !commit(state, Command::Propose { rule }) {
            return false;
        }
        if self.mutant == Wrong::ProposalSupersedes {
            // Keep only the epoch's first sync quorum and the newest one.
            let first = state
                .live_quorums
                .iter()
                .find(|rule| rule.epoch == epoch)
                .map(|rule| rule.id);
            state
                .live_quorums
                .retain(|rule| rule.epoch != epoch || rule.id == id || Some(rule.id) == first);
        }
        true
    }

    /// Applies a grant against the live sync quorums as the mutant sees them.
    fn granted(
        &self,
        state: &mut ClusterState,
        member: usize,
        sealed: [Option<ReceivedSeal>; MAX_MEMBERS],
        first: Quorum,
    ) -> bool {
        let live = state.live_quorums.clone();
        let (oldest, newest) = (live.first().cloned(), live.last().cloned());
        let one_by_one: Vec<Vec<SyncQuorum>> = match self.mutant {
            Wrong::OldRuleNotBlocked => vec![newest.into_iter().collect()],
            Wrong::NewRuleNotBlocked => vec![oldest.into_iter().collect()],
            Wrong::NoJointRule => live.iter().map(|rule| vec![rule.clone()]).collect(),
            _ => vec![live.clone()],
        };
        let mut after = None;
        for seen in one_by_one {
            let mut tried = state.clone();
            tried.live_quorums = seen;
            if self.mutant == Wrong::NamesWithoutLife {
                use_current_incarnations(&mut tried.live_quorums, &sealed);
            }
            let grant = grant(&tried, member, self.seen(sealed, member), first);
            if !commit(&mut tried, grant) {
                return false;
            }
            after = Some(tried);
        }
        let Some(after) = after else { return false };
        *state = after;
        let given = state.live_quorums.pop();
        state.live_quorums = live;
        if self.mutant == Wrong::LiveDroppedAtGrant {
            state.live_quorums.clear();
        }
        state.live_quorums.extend(given);
        true
    }

    /// Returns the seals as the mutant sees them.
    fn seen(
        &self,
        mut sealed: [Option<ReceivedSeal>; MAX_MEMBERS],
        chosen: usize,
    ) -> [Option<ReceivedSeal>; MAX_MEMBERS] {
        if self.mutant == Wrong::LsnWithoutTimeline
            && let Some(line) = sealed[chosen].map(|sealed_at| sealed_at.line)
        {
            for sealed_at in sealed.iter_mut().flatten() {
                sealed_at.line = line;
            }
        }
        sealed
    }
}

/// Makes each sync quorum refer to its members' current incarnations.
fn use_current_incarnations(
    rules: &mut [SyncQuorum],
    sealed: &[Option<ReceivedSeal>; MAX_MEMBERS],
) {
    for (name, incarnation_id) in rules.iter_mut().flat_map(|rule| &mut rule.set) {
        *incarnation_id = sealed[number_of(name)].map_or(*incarnation_id, |sealed_at| {
            incarnation(sealed_at.incarnation)
        });
    }
}

impl Interned {
    fn intern(&mut self, mut state: ClusterState) -> u32 {
        // The history would make otherwise equal states differ.
        state.history.clear();
        let text = serde_json::to_string(&state).expect("the state serializes");
        let next = self.states.len() as u32;
        let number = *self.numbers.entry(text).or_insert(next);
        if number == next {
            self.states.push(Arc::new(StateSummary::of(state)));
        }
        number
    }
}

impl StateSummary {
    fn of(state: ClusterState) -> StateSummary {
        let epoch_state = state
            .latest_epoch
            .as_ref()
            .expect("an epoch exists from the start");
        StateSummary {
            epoch: epoch_state.epoch.0 as u8,
            holder: number_of(&epoch_state.holder),
            is_granted: epoch_state.phase == Phase::Granted,
            is_activated: epoch_state.is_activated,
            live: state
                .live_quorums
                .iter()
                .map(|rule| (rule.id.0 as u8, rule.epoch.0 as u8, content(rule)))
                .collect(),
            state,
        }
    }

    /// Returns an epoch's member, incarnation, parent epoch and start LSN, and whether its fork is
    /// known.
    pub fn epoch_entry(&self, epoch: u8) -> Option<(usize, u8, u8, u8, bool)> {
        let entry = self.state.ledger.of_epoch(Epoch(u64::from(epoch)))?;
        Some((
            number_of(&entry.member),
            (entry.incarnation.0 - 1) as u8,
            (entry.parent.0 - 1) as u8,
            entry.start.0 as u8,
            entry.fork.is_some(),
        ))
    }
}

fn describe(member: usize, ordinal: u8) -> Command {
    Command::Describe {
        member: member_name(member),
        addresses: Addresses::default(),
        tags: Tags::default(),
        incarnation: Some(incarnation(ordinal)),
    }
}

fn grant(
    state: &ClusterState,
    member: usize,
    sealed: [Option<ReceivedSeal>; MAX_MEMBERS],
    first: Quorum,
) -> Command {
    let epoch = state.epoch().next();
    let own = sealed[member].expect("the grantee has sealed");
    Command::Grant(Box::new(Grant {
        epoch,
        member: member_name(member),
        incarnation: incarnation(own.incarnation),
        timeline: state.ledger.highest().next(),
        parent: timeline(own.line),
        start: Lsn(u64::from(own.end)),
        first_quorum: SyncQuorum {
            id: SyncQuorumId(state.last_quorum.0 + 1),
            epoch,
            k: u32::from(first.k()),
            set: set(first),
        },
        sealed: (0..MAX_MEMBERS)
            .filter_map(|other| Some(seal(other, sealed[other]?)))
            .collect(),
        live: state.live_quorums.iter().map(|rule| rule.id).collect(),
        reason: Cause::PrimarySilent,
        loss: None,
        loss_period_ms: None,
        last_write_unix_ms: None,
        continues: false,
    }))
}
