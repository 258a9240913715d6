//! What the members do in each tick: promote, write, stop, seal, stream and rewind.

use cluster_core::change::Command;
use cluster_core::model::cluster::postgres::Follows;
use cluster_core::model::replication::standby_cluster::RemotePrimary;
use cluster_core::model::{Cause, Epoch, EpochState, Incarnation, MemberName, Phase};

use super::checks::REWOUND;
use super::member::{Server, Wal};
use super::site::Site;
use super::world::World;

impl World {
    /// Advances the members and then the leaders.
    pub fn tick(&mut self) {
        for own in 0..2 {
            for index in 0..self.sites[own].members.len() {
                self.step(own, index);
            }
        }
        self.run_leaders();
    }

    fn step(&mut self, own: usize, index: usize) {
        let site = &mut self.sites[own];
        let has_quorum = site.has_quorum(self.now);
        let member = &mut site.members[index];
        let latest = site.state.latest_epoch.as_ref();
        let held =
            latest.filter(|epoch| epoch.holder == member.name && epoch.phase != Phase::Released);
        let has_lease = has_quorum && held.is_some_and(|epoch| epoch.phase == Phase::Granted);
        if matches!(member.server, Server::Primary { .. }) && !has_lease {
            member.server = Server::Stopped;
        }
        if !member.is_up(self.now) || !has_quorum || self.random.chance(250) {
            return;
        }
        if let Some(epoch) = held.cloned() {
            return self.hold(own, index, &epoch);
        }
        let (state, next) = (&site.state, site.state.epoch().next());
        match (state.granted(), state.current_standby_leader()) {
            (Some(epoch), _) if epoch.fork.is_some() => {
                let (upstream, epoch) = (epoch.holder.clone(), epoch.epoch);
                self.follow(own, index, upstream, epoch);
            }
            (Some(epoch), _) => member.seal_for(epoch.epoch),
            (None, Some(leader)) if !state.site.is_frozen() => {
                let upstream = if *leader == member.name {
                    RemotePrimary::name()
                } else {
                    leader.clone()
                };
                self.follow(own, index, upstream, next);
            }
            (None, _) => self.seal(own, index, next),
        }
    }

    /// The step of the member that holds the latest epoch and has not released it.
    fn hold(&mut self, own: usize, index: usize, epoch: &EpochState) {
        let id = self.next_id();
        let site = &mut self.sites[own];
        let must_stop = site.is_passive() || site.state.site.stops_primary();
        let member = &mut site.members[index];
        let (name, start) = (member.name.clone(), member.wal.last().end.lsn);
        let may_promote = epoch.phase == Phase::Granted
            && member.used < epoch.epoch
            && member.incarnation == epoch.incarnation
            && start == epoch.start;
        match member.server {
            Server::Primary { .. } if must_stop => {
                member.wal.append(epoch.timeline, id);
                self.shut_down(own, index);
            }
            Server::Primary { .. } if epoch.fork.is_none() => {
                let promoted = Command::Promoted {
                    epoch: epoch.epoch,
                    member: name,
                    fork: epoch.start,
                };
                self.commit(own, promoted);
            }
            Server::Primary { is_open: true } => {
                self.checks.acknowledged[own] = Some(member.wal.append(epoch.timeline, id));
            }
            Server::Primary { .. } if epoch.is_activated => {
                member.server = Server::Primary { is_open: true };
                self.note(own, || format!("{name} opens"));
                self.checks.on_opening(&self.sites, own, self.staleness);
            }
            Server::Primary { .. } => {}
            _ if may_promote => {
                (member.used, member.seal) = (epoch.epoch, None);
                member.server = Server::Primary { is_open: false };
                member.wal.append(epoch.timeline, id);
            }
            _ => {
                (member.used, member.server) = (epoch.epoch, Server::Stopped);
                let release = Command::Release {
                    epoch: epoch.epoch,
                    member: name,
                    why: if must_stop {
                        Cause::DemoteCluster
                    } else {
                        Cause::PostgresCrashed
                    },
                };
                self.commit(own, release);
            }
        }
    }

    /// A clean shutdown sends all WAL to the standbys that are connected.
    fn shut_down(&mut self, own: usize, index: usize) {
        let primary = &mut self.sites[own].members[index];
        primary.server = Server::Stopped;
        let (name, wal) = (primary.name.clone(), primary.wal.clone());
        let remote = self.receives_wal(1 - own).then(RemotePrimary::name);
        for (site, source) in [(own, Some(name)), (1 - own, remote)] {
            for member in &mut self.sites[site].members {
                let is_connected = matches!(&member.server,
                    Server::Following { upstream, is_streaming: true }
                        if Some(&upstream.member) == source.as_ref());
                if is_connected && wal.contains(member.wal.last()) {
                    member.wal = wal.clone();
                }
            }
        }
    }

    fn seal(&mut self, own: usize, index: usize, target: Epoch) {
        let site = &mut self.sites[own];
        let name = &site.members[index].name;
        let wanted = site.state.fast_forward.as_ref();
        let wanted = wanted.filter(|wanted| wanted.target == target && wanted.member == *name);
        let source = wanted.map(|wanted| site.member(&wanted.from));
        let wal = source
            .filter(|source| source.seal.is_some())
            .map(|source| source.wal.clone());
        let member = &mut site.members[index];
        if let Some(wal) = wal.filter(|wal| wal.contains(member.wal.last())) {
            member.wal = wal;
        }
        member.seal_for(target);
    }

    /// Whether site `own` can stream from the other, which takes both directions of the link.
    fn receives_wal(&self, own: usize) -> bool {
        let (site, other) = (&self.sites[own], &self.sites[1 - own]);
        self.now >= site.stalled_until.max(site.cut_until).max(other.cut_until)
    }

    /// The WAL that `upstream` can send now.
    fn source(&self, own: usize, upstream: &MemberName) -> Option<Wal> {
        let source = if *upstream == RemotePrimary::name() {
            self.sites[1 - own]
                .open_primary()
                .filter(|_| self.receives_wal(own))
        } else {
            Some(self.sites[own].member(upstream))
        };
        let running = source.filter(|source| source.server != Server::Stopped);
        running.map(|source| source.wal.clone())
    }

    fn follow(&mut self, own: usize, index: usize, upstream: MemberName, epoch: Epoch) {
        let source = self.source(own, &upstream);
        // A member is rewound only to WAL that a running primary has.
        let is_current = source.as_ref().is_some_and(|wal| {
            let mut primaries = self.sites.iter().filter_map(Site::open_primary);
            primaries.any(|primary| primary.wal.contains(wal.last()))
        });
        let member = &mut self.sites[own].members[index];
        member.seal = None;
        let upstream = Follows {
            member: upstream,
            epoch,
        };
        let Some(wal) = source else {
            match &mut member.server {
                Server::Following { is_streaming, .. } => *is_streaming = false,
                server => *server = Server::Detached,
            }
            return;
        };
        let is_streaming = wal.contains(member.wal.last());
        if is_streaming || member.wal.contains(wal.last()) {
            member.server = Server::Following {
                upstream,
                is_streaming,
            };
            if is_streaming && self.random.chance(self.streaming_rate) {
                member.wal = wal;
            }
            return;
        }
        member.server = Server::Detached;
        // A rewind is slow, so diverged members are still there when the roles change again.
        if is_current && self.random.chance(100) {
            member.wal = wal;
            member.incarnation = Incarnation(member.incarnation.0 + 1);
            self.checks.outcomes.insert(REWOUND);
            self.note(own, || format!("member {} is rewound", index + 1));
        }
    }
}
