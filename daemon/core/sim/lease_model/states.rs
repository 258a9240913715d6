//! Interns the cluster states of the lease model, which the core's `apply` produces.

use std::collections::BTreeMap;

use cluster_core::base::durability::Mode;
use cluster_core::base::lease::Preset;
use cluster_core::cluster::command::{COMMAND_VERSION, InitialMember};
use cluster_core::cluster::state::Identity;
use cluster_core::features::failover::commands::Grant;
use cluster_core::{
    Addresses, Cause, ClusterId, ClusterState, Command, Epoch, Generation, Incarnation, Lsn,
    MemberKind, NodeId, Phase, Settings, StampedCommand, SyncQuorum, SyncQuorumId, Tags,
    TimelineId, apply,
};

use crate::lease_model::member_name;

/// A command that the model can commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    Noop,
    Revoke,
    Grant { member: u8 },
    Release { member: u8, epoch: u8 },
    OtherPreset,
}

/// All cluster states seen so far, by ID.
pub struct StateCache {
    states: Vec<ClusterState>,
    numbers: BTreeMap<String, u16>,
    after: BTreeMap<(u16, Change), u16>,
}

fn apply_command(state: &mut ClusterState, command: Command) {
    let stamp = StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: 0,
        command,
    };
    // A stale command is rejected and changes nothing.
    let _ = apply(state, 1, &stamp);
    // The history would make otherwise equal states differ.
    state.history.clear();
}

impl StateCache {
    pub fn new(begins_short: bool) -> StateCache {
        let mut cache = StateCache {
            states: Vec::new(),
            numbers: BTreeMap::new(),
            after: BTreeMap::new(),
        };
        let preset = if begins_short {
            Preset::Fast
        } else {
            Preset::Lan
        };
        let mut state = ClusterState::default();
        let members = (0..2).map(|member| InitialMember {
            name: member_name(member),
            node: NodeId(member as u64),
            kind: MemberKind::Database,
            peer: String::new(),
        });
        apply_command(
            &mut state,
            Command::Form {
                requires_tls: false,
                identity: Identity {
                    id: ClusterId("search".to_owned()),
                    name: "search".parse().expect("valid name"),
                    generation: Generation(1),
                },
                members: members.collect(),
                settings: Box::new(Settings {
                    preset,
                    // Only the lease is modelled, so no sync quorum may block a grant.
                    mode: Mode::Async,
                    ..Settings::default()
                }),
            },
        );
        for member in 0..2 {
            apply_command(
                &mut state,
                Command::Describe {
                    member: member_name(member),
                    addresses: Addresses::default(),
                    tags: Tags::default(),
                    incarnation: Some(Incarnation(member as u32)),
                },
            );
        }
        let member = member_name(0);
        apply_command(
            &mut state,
            Command::Initialize {
                member: member.clone(),
            },
        );
        let timeline = TimelineId::FIRST;
        apply_command(
            &mut state,
            Command::Initialized {
                member,
                system_identifier: 1,
                timeline,
            },
        );
        let grant = grant(&state, 0);
        apply_command(&mut state, grant);
        assert_eq!(state.epoch(), Epoch(1));
        cache.intern(state);
        cache
    }

    fn intern(&mut self, state: ClusterState) -> u16 {
        let text = format!("{state:?}");
        let next = self.states.len() as u16;
        let id = *self.numbers.entry(text).or_insert(next);
        if id == next {
            self.states.push(state);
        }
        id
    }

    pub fn first(&self) -> u16 {
        0
    }

    pub fn get(&self, id: u16) -> &ClusterState {
        &self.states[usize::from(id)]
    }

    pub fn epoch(&self, id: u16) -> u8 {
        self.get(id).epoch().0 as u8
    }

    pub fn holder(&self, id: u16) -> usize {
        let holder = self
            .get(id)
            .latest_epoch
            .as_ref()
            .map(|epoch_state| epoch_state.holder.as_str());
        usize::from(holder == Some("b"))
    }

    /// Returns the epoch and its holder, while the epoch is granted.
    pub fn granted(&self, id: u16) -> Option<(u8, usize)> {
        let is_granted = self.get(id).granted().is_some();
        is_granted.then(|| (self.epoch(id), self.holder(id)))
    }

    pub fn apply(&mut self, id: u16, change: Change) -> u16 {
        if let Some(known) = self.after.get(&(id, change)) {
            return *known;
        }
        let mut state = self.get(id).clone();
        let epoch = state.epoch();
        let command = match change {
            Change::Noop => Command::Noop {
                by: NodeId(0),
                start: String::new(),
            },
            Change::Revoke => Command::Revoke {
                epoch,
                reason: Cause::PrimarySilent,
            },
            Change::Grant { member } => grant(&state, usize::from(member)),
            Change::Release { member, epoch } => {
                let (member, epoch) = (member_name(usize::from(member)), Epoch(u64::from(epoch)));
                Command::Release {
                    epoch,
                    member,
                    why: Cause::PostgresCrashed,
                }
            }
            Change::OtherPreset => Command::SetPreset {
                preset: match state.settings.preset {
                    Preset::Lan => Preset::Fast,
                    Preset::Fast | Preset::Wan => Preset::Lan,
                },
            },
        };
        apply_command(&mut state, command);
        // Older sync quorums are irrelevant to the lease.
        if state
            .latest_epoch
            .as_ref()
            .is_some_and(|epoch_state| epoch_state.phase == Phase::Granted)
        {
            state.live_quorums.drain(..state.live_quorums.len() - 1);
        }
        let after = self.intern(state);
        self.after.insert((id, change), after);
        after
    }
}

fn grant(state: &ClusterState, member: usize) -> Command {
    let epoch = state.epoch().next();
    let id = SyncQuorumId(state.last_quorum.0 + 1);
    Command::Grant(Box::new(Grant {
        epoch,
        member: member_name(member),
        incarnation: Incarnation(member as u32),
        timeline: state.ledger.highest().next(),
        parent: TimelineId::FIRST,
        start: Lsn(1),
        first_quorum: SyncQuorum {
            id,
            epoch,
            k: 0,
            set: BTreeMap::new(),
        },
        sealed: Vec::new(),
        live: state.live_quorums.iter().map(|rule| rule.id).collect(),
        reason: Cause::PrimarySilent,
        loss: None,
        loss_period_ms: None,
        last_write_unix_ms: None,
        continues: false,
    }))
}
