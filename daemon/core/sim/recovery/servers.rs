//! What the members do in each tick: promote, write, archive, seal, stream and rewind.

use std::collections::BTreeMap;

use cluster_core::change::Command;
use cluster_core::model::cluster::postgres::Follows;
use cluster_core::model::settings::Mode;
use cluster_core::model::{
    Cause, ClusterState, Epoch, EpochState, Incarnation, MemberName, Phase, SyncQuorum,
    SyncQuorumId,
};

use super::world::{FIRST, World};
use crate::sites::member::{Member, Record, Server};

type Standbys = BTreeMap<MemberName, Incarnation>;

impl World {
    pub fn step(&mut self, group: &[usize], index: usize) {
        let state = self.state_of(group);
        let member = &mut self.hosts[index].member;
        match &state.latest_epoch {
            Some(epoch) if epoch.holder == member.name && epoch.phase != Phase::Released => {
                self.hold(group, index, epoch);
            }
            Some(epoch) if epoch.phase == Phase::Granted && epoch.fork.is_some() => {
                self.follow(group, index, epoch);
            }
            Some(epoch) if epoch.phase == Phase::Granted => member.seal_for(epoch.epoch),
            Some(_) | None => self.seal(group, index, &state),
        }
    }

    fn member_in(&self, group: &[usize], name: &MemberName) -> Option<&Member> {
        let mut members = group.iter().map(|index| &self.hosts[*index].member);
        members.find(|member| member.name == *name)
    }

    /// The step of the member that holds the latest epoch and has not released it.
    fn hold(&mut self, group: &[usize], index: usize, epoch: &EpochState) {
        let member = &mut self.hosts[index].member;
        let is_granted = epoch.phase == Phase::Granted;
        let is_primary = is_granted && matches!(member.server, Server::Primary { .. });
        let may_promote = is_granted
            && member.used < epoch.epoch
            && member.incarnation == epoch.incarnation
            && member.wal.last().end.lsn == epoch.start;
        let name = member.name.clone();
        if is_primary && epoch.fork.is_some() {
            member.server = Server::Primary {
                is_open: epoch.is_activated,
            };
            self.serve(group, index, epoch);
        } else if is_primary {
            let promoted = Command::Promoted {
                epoch: epoch.epoch,
                member: name,
                fork: epoch.start,
            };
            self.commit(group, promoted);
        } else if may_promote {
            self.promote(index, epoch);
        } else {
            member.used = epoch.epoch;
            member.crash(0);
            let release = Command::Release {
                epoch: epoch.epoch,
                member: name,
                why: Cause::PostgresCrashed,
            };
            self.commit(group, release);
        }
    }

    fn promote(&mut self, index: usize, epoch: &EpochState) {
        let id = self.next_id();
        let host = &self.hosts[index];
        let fork = host.member.wal.last().end;
        let survivors = self.hosts.iter().filter(|host| host.survives);
        let ends: Vec<Record> = survivors
            .filter(|host| !host.is_witness)
            .map(|host| host.member.wal.last())
            .collect();
        if let Some(plan) = &host.plan {
            let skipped = plan.state.ledger.highest();
            if !self.is_forced && ends.iter().all(|last| last.end.timeline < skipped) {
                self.checks
                    .on_first_primary(plan, &host.member.wal, &ends, &self.archive);
            }
        } else {
            self.checks.on_promotion(&host.member.wal, epoch.timeline);
            if self.archiving_rate > 0 && self.random.chance(900) {
                self.archive.forks.insert(epoch.timeline, fork);
            }
        }
        let member = &mut self.hosts[index].member;
        (member.used, member.seal) = (epoch.epoch, None);
        member.server = Server::Primary { is_open: false };
        member.wal.append(epoch.timeline, id);
    }

    /// The standbys that stream from the primary of `epoch` and have `record`, if one is given.
    fn standbys(&self, group: &[usize], epoch: Epoch, record: Option<Record>) -> Standbys {
        let members = group.iter().map(|index| &self.hosts[*index].member);
        members
            .filter(|member| {
                matches!(&member.server, Server::Following { upstream, .. } if upstream.epoch == epoch)
            })
            .filter(|member| record.is_none_or(|record| member.wal.contains(record)))
            .map(|member| (member.name.clone(), member.incarnation))
            .collect()
    }

    /// Acknowledges the last commit and writes another, or changes the synchronous quorum.
    fn serve(&mut self, group: &[usize], index: usize, epoch: &EpochState) {
        let state = self.state_of(group);
        let last = self.hosts[index].member.wal.last();
        let flushed = self.standbys(group, epoch.epoch, Some(last));
        let streaming = self.standbys(group, epoch.epoch, None);
        let newest = state.live_quorums.last().expect("a live quorum");
        let is_settled = state.live_quorums.len() == 1;
        let is_old = self.hosts[index].generation == FIRST;
        if is_old && self.random.chance(self.archiving_rate) {
            let wal = self.hosts[index].member.wal.clone();
            self.archive.wal.insert(epoch.timeline, wal);
        }
        if is_met(newest, &flushed) && !(epoch.is_activated && is_settled) {
            let activate = Command::Activate {
                epoch: epoch.epoch,
                rule: newest.id,
                at: last.end.lsn,
                by: flushed,
            };
            return self.commit(group, activate);
        }
        if is_met(newest, &flushed) {
            if is_old {
                self.checks.acknowledged = Some(last);
            }
            let id = self.next_id();
            self.hosts[index].member.wal.append(epoch.timeline, id);
        }
        let wants_change = !is_met(newest, &streaming) || (is_settled && self.random.chance(150));
        let mode = state.settings.mode;
        if !wants_change || mode == Mode::Async || (mode == Mode::Strict && streaming.is_empty()) {
            return;
        }
        let (mut set, mut is_first) = (streaming, true);
        set.retain(|_, _| std::mem::take(&mut is_first) || self.random.chance(400));
        let rule = SyncQuorum {
            id: SyncQuorumId(state.last_quorum.0 + 1),
            epoch: epoch.epoch,
            k: u32::from(!set.is_empty()),
            set,
        };
        self.commit(group, Command::Propose { rule });
    }

    fn seal(&mut self, group: &[usize], index: usize, state: &ClusterState) {
        let (target, name) = (state.epoch().next(), &self.hosts[index].member.name);
        let wanted = state.fast_forward.as_ref();
        let wanted = wanted.filter(|wanted| wanted.target == target && wanted.member == *name);
        let source = wanted.and_then(|wanted| self.member_in(group, &wanted.from));
        let source = source.filter(|source| source.seal.is_some());
        let wal = source.map(|source| source.wal.clone());
        let member = &mut self.hosts[index].member;
        if let Some(wal) = wal.filter(|wal| wal.contains(member.wal.last())) {
            member.wal = wal;
        }
        member.seal_for(target);
    }

    fn follow(&mut self, group: &[usize], index: usize, epoch: &EpochState) {
        let primary = self.member_in(group, &epoch.holder);
        let primary = primary.filter(|member| matches!(member.server, Server::Primary { .. }));
        let source = primary.map(|primary| primary.wal.clone());
        let member = &mut self.hosts[index].member;
        (member.seal, member.server) = (None, Server::Detached);
        let Some(wal) = source else { return };
        if wal.contains(member.wal.last()) {
            member.server = Server::Following {
                upstream: Follows {
                    member: epoch.holder.clone(),
                    epoch: epoch.epoch,
                },
                is_streaming: true,
            };
            if self.random.chance(self.streaming_rate) {
                member.wal = wal;
            }
        } else if self.random.chance(300) {
            member.wal = wal;
            member.incarnation = Incarnation(member.incarnation.0 + 1);
        }
    }
}

fn is_met(quorum: &SyncQuorum, by: &Standbys) -> bool {
    let members = quorum.set.iter();
    let present = members.filter(|(name, incarnation)| by.get(*name) == Some(*incarnation));
    present.count() >= quorum.k as usize
}
