//! The actions of a site that gives up its primary or follows another one. They mirror
//! `daemon/src/features/sites/actions.rs`.

use cluster_core::base::remote_primary;
use cluster_core::cluster::outcome::ActionOutcome;
use cluster_core::cluster::view::{ConflictKind, CopyState, Divergence, InsufficientSpace};
use cluster_core::{Action, Lsn, MemberName};

use crate::faults::mutant::Mutant;
use crate::world::World;
use crate::world::network::{MS, Micros};
use crate::world::postgres::{Data, Process, REMOTE, Upstream};

/// WAL bytes of a shutdown checkpoint.
const CHECKPOINT: u64 = 120;

/// The last LSN that two histories share.
fn fork_of(own: &Data, other: &Data) -> Option<Lsn> {
    let pairs = own.history.iter().zip(&other.history);
    let ((timeline, _), _) = pairs.take_while(|(own, other)| own == other).last()?;
    own.end_on(*timeline).min(other.end_on(*timeline))
}

impl World {
    pub fn source_index(&self, name: &MemberName) -> Option<usize> {
        let is_remote = name.as_str() == remote_primary::REMOTE;
        self.index_of(name).or(is_remote.then_some(REMOTE))
    }

    pub fn data_of(&self, node: usize) -> Option<&Data> {
        match node {
            REMOTE => self.site.as_ref()?.remote.as_ref(),
            node => self.nodes[node].postgres.data.as_ref(),
        }
    }

    /// The data of `from`, if its server answers `node`.
    pub fn reachable_data(&self, node: usize, from: usize) -> Option<&Data> {
        let answers = self.nodes.get(from).is_none_or(|host| {
            !host.host_frozen
                && !host.postgres.is_stalled()
                && (host.postgres.writable().is_some() || self.sends_as_standby(from))
                && self.network.both_ways(node, from)
        });
        self.data_of(from).filter(|_| answers)
    }

    pub fn receive_remote_wal(&mut self, node: usize, upstream: Upstream) {
        let (Some(site), postgres) = (&self.site, &mut self.nodes[node].postgres) else {
            return;
        };
        let (Process::Recovery(recovery), Some(data)) = (&mut postgres.process, &mut postgres.data)
        else {
            return;
        };
        let source = site.remote.as_ref();
        let source = source.filter(|source| data.is_prefix_of(source));
        recovery.receiver = source.map(|_| upstream);
        recovery.is_streaming = source.is_some();
        let Some(source) = source else { return };
        let has_grown = data.end != source.end && self.random.chance(site.streaming_rate);
        if has_grown {
            data.end = source.end;
            data.history.clone_from(&source.history);
            data.redo = data.redo.max(source.redo.min(recovery.replayed));
        }
        recovery.received = Some(data.end);
        if has_grown {
            self.check_received(node, upstream.epoch);
        }
    }

    /// A standby cluster has no ledger, so it asks its upstream before it attaches, rewinds or
    /// clones. Returns whether the action may continue.
    pub fn upstream_fits(&mut self, node: usize, action: &Action) -> bool {
        let (Action::Attach { to: from, .. }
        | Action::Rewind { from, .. }
        | Action::Clone { from, .. }) = action
        else {
            return true;
        };
        // A change of role cancels the action.
        let was_passive = self.nodes[node].daemon.site.was_passive;
        if !(was_passive && self.is_passive(node)) {
            return was_passive == self.is_passive(node);
        }
        let (from, known) = (self.source_index(from), self.divergence(node));
        let Some(upstream) = from.and_then(|from| self.reachable_data(node, from)) else {
            self.record_failure(node, action);
            return false;
        };
        let (is_remote, is_running) = (from == Some(REMOTE), self.sends_as_standby(node));
        let own = match (action, self.data_of(node)) {
            (Action::Rewind { .. }, Some(own)) => {
                let is_current = known.is_some_and(|known| known.fork == fork_of(own, upstream));
                if !is_current {
                    self.record(node, ActionOutcome::ConflictOutdated);
                }
                return is_current;
            }
            (Action::Clone { .. }, _) if !(is_running && is_remote) => return true,
            (_, Some(own)) if is_running => own,
            _ => return false,
        };
        let is_ahead = upstream.is_prefix_of(own);
        if own.is_prefix_of(upstream) || is_ahead && !is_remote {
            return true;
        }
        let kind = if is_remote && own.end_on(upstream.timeline()) > Some(upstream.end) {
            ConflictKind::Behind
        } else {
            ConflictKind::Diverged(Divergence {
                end: own.wal_end(),
                fork: fork_of(own, upstream),
                found_at_index: self.applied_index(node),
                copy: CopyState::Missing,
            })
        };
        self.record(node, ActionOutcome::Conflict(kind));
        false
    }

    pub fn divergence(&self, node: usize) -> Option<Divergence> {
        self.nodes[node].daemon.memory.divergence()
    }

    pub fn keep_diverged(&mut self, node: usize, step: u8) -> Option<Micros> {
        let data = self.data_of(node)?.clone();
        let Some(divergence) = self.divergence(node) else {
            let primary = self.index_of(&self.state_of(node).granted()?.holder)?;
            let is_redundant = data.is_prefix_of(self.reachable_data(node, primary)?);
            let found = Divergence {
                end: data.wal_end(),
                fork: None,
                found_at_index: self.applied_index(node),
                copy: if is_redundant {
                    CopyState::Kept
                } else {
                    CopyState::Missing
                },
            };
            self.record(node, ActionOutcome::Conflict(ConflictKind::Diverged(found)));
            return None;
        };
        let lacks_space = self.site().lacks_space;
        let postgres = &mut self.nodes[node].postgres;
        let mut copies = postgres.diverged.iter();
        let is_kept = copies.any(|(_, copy)| copy.wal_end() == divergence.end);
        let copy = if is_kept || self.mutant == Mutant::DivergedDataNotKept {
            CopyState::Kept
        } else if step == 0 && lacks_space {
            CopyState::NoSpace(InsufficientSpace {
                needs_bytes: 2,
                has_bytes: 1,
                even_in_place: false,
            })
        } else if step == 0 || postgres.runs() {
            postgres.begin_stop(self.now + 100 * MS, true);
            return Some(self.random.between(150 * MS, 1500 * MS));
        } else {
            let found_at = divergence.found_at_index;
            postgres.diverged.push((found_at, data.clone()));
            self.site().kept.push(data);
            CopyState::Kept
        };
        self.record(node, ActionOutcome::Copied(copy));
        None
    }

    /// A fast shutdown ends the sessions, writes a checkpoint, and then lets the walsenders finish.
    pub fn stop_after_sending(
        &mut self,
        node: usize,
        done: ActionOutcome,
        step: u8,
    ) -> Option<Micros> {
        let state = self.state_of(node);
        let is_wanted = state.site.stops_primary()
            || state.settings.standby_cluster.is_some()
            || state.shutdown.is_some();
        let host = &mut self.nodes[node];
        match (step, &mut host.postgres.process, &mut host.postgres.data) {
            (0, ..) => Some(self.random.between(10 * MS, 300 * MS)),
            (1, ..) if !is_wanted => None,
            (1, Process::Writable(writable), Some(data)) => {
                writable.is_open = false;
                data.end.0 += CHECKPOINT;
                host.postgres.commits = None;
                let duration = self.random.between(100 * MS, 500 * MS);
                host.postgres.begin_stop(self.now + duration, true);
                Some(duration)
            }
            (_, Process::None, _) => {
                self.record(node, done);
                None
            }
            _ => host.postgres.dies_at.map(|_| 20 * MS),
        }
    }
}
