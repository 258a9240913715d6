//! The steps of `clusterctl recover`, each of which may be the last before a crash.

use std::collections::BTreeMap;
use std::rc::Rc;

use cluster_core::decide::quorum_recovery::{
    ArchiveContents, ArchiveState, RecoveryPlan, RecoveryRequest, Refusal, Survivor, plan,
};
use cluster_core::model::{MemberName, TimelineId};

use super::checks::{ACCEPTED, RACED, RESUMED, TWO_GENERATIONS};
use super::world::{FIRST, Host, World};
use crate::faults::mutant::Mutant;
use crate::sites::member::Server;

/// A command that has a plan and is installing it.
pub struct Installation {
    plan: Rc<RecoveryPlan>,
    /// The survivors that still need it, in reverse name order.
    remaining: Vec<usize>,
}

impl World {
    /// Inspects the survivors and plans. `None` if one of them is unavailable.
    pub fn begin_recovery(&mut self) -> Option<Installation> {
        let mut reports = BTreeMap::new();
        let mut request = RecoveryRequest {
            lost: Default::default(),
            accept_archive_loss: false,
            by: String::new(),
            unix_ms: 0,
            random: self.random.next() as u32,
        };
        for host in &self.hosts {
            let name = host.member.name.clone();
            if !host.survives {
                request.lost.insert(name);
            } else if host.is_away || host.staged.is_some() {
                return None;
            } else {
                reports.insert(name, self.inspect(host));
            }
        }
        let mut planned = plan(&request, &reports);
        if matches!(planned, Err(Refusal::Archive(_))) {
            self.checks.outcomes.insert(ACCEPTED);
            request.accept_archive_loss = true;
            planned = plan(&request, &reports);
        }
        let mut made = match planned {
            Ok(made) => made,
            Err(refusal) => {
                self.checks.fail(format!("refused: {refusal}"));
                return None;
            }
        };
        if reports.values().all(|report| report.generation == FIRST) {
            self.checks.on_plan(&made, &reports);
            self.mutate(&mut made, &reports);
        } else {
            self.checks.outcomes.insert(RESUMED);
        }
        self.note(|| {
            let positions: Vec<_> = reports.values().map(|report| report.position).collect();
            format!("{:?} {positions:?} {:?}", made.record, made.warnings)
        });
        let lacks_plan = |index: &usize| {
            let host = &self.hosts[*index];
            host.survives && host.generation != made.record.generation
        };
        let remaining = (0..self.hosts.len()).rev().filter(lacks_plan).collect();
        let plan = Rc::new(made);
        Some(Installation { plan, remaining })
    }

    fn inspect(&self, host: &Host) -> Survivor {
        let is_read = !host.is_witness && self.mutant != Mutant::RecoveryIgnoresArchive;
        let contents = if is_read {
            self.archive.contents()
        } else {
            ArchiveContents::default()
        };
        let is_running = !host.is_witness && host.member.server != Server::Stopped;
        let members = host.state.members.values();
        let end = contents.end();
        Survivor {
            node: host.member.node,
            generation: host.generation,
            last_entry: (1, host.index),
            state: (*host.state).clone(),
            voters: vec![members.map(|member| member.node).collect()],
            plan: host.plan.as_deref().cloned(),
            answering: Default::default(),
            data: (!host.is_witness).then_some(host.member.incarnation),
            position: is_running.then_some(host.member.wal.last().end),
            archive: end.map_or(ArchiveState::Absent, ArchiveState::Ends),
            contents,
        }
    }

    fn mutate(&self, made: &mut RecoveryPlan, reports: &BTreeMap<MemberName, Survivor>) {
        let old = &reports[&made.source].state;
        if self.mutant == Mutant::StaleQuorumProvesNoLoss {
            let mut quorums = old.live_quorums.iter();
            made.record.is_lossless = quorums.all(|quorum| {
                quorum.k > 0 && quorum.set.keys().all(|name| reports.contains_key(name))
            });
        }
        if self.mutant == Mutant::RecoverySkipsNoTimelines {
            let entries = &mut made.state.ledger.entries;
            let last = entries.last_mut().expect("the recovery's epoch");
            last.timeline = TimelineId(last.parent.0 + 1);
            made.state.latest_epoch.as_mut().expect("an epoch").timeline = last.timeline;
        }
    }

    /// Gives the plan to the next survivor. Returns false once the command has ended.
    pub fn install_next(&mut self, installation: &mut Installation) -> bool {
        let (Some(index), plan) = (installation.remaining.pop(), &installation.plan) else {
            return false;
        };
        let host = &mut self.hosts[index];
        let staged = host.staged.as_ref().map(|next| next.record.generation);
        let generation = staged.unwrap_or(host.generation);
        if host.is_away || generation == plan.record.generation {
            return !host.is_away;
        }
        let is_expected = plan.replaces.get(&host.member.name) == Some(&generation);
        if !is_expected && self.mutant != Mutant::SecondPlanAccepted {
            self.checks.outcomes.insert(RACED);
            return false;
        }
        host.staged = Some(Rc::clone(plan));
        if generation != FIRST {
            self.checks.fail(TWO_GENERATIONS.to_owned());
        }
        true
    }

    /// Starts a survivor's daemon, which switches to a staged store and fetches archived WAL.
    pub fn restart(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        host.is_away = false;
        if let Some(plan) = host.staged.take() {
            (host.generation, host.index) = (plan.record.generation, plan.index);
            host.state = Rc::new(plan.state.clone());
            host.plan = Some(plan);
            host.stop_server();
        }
        let recovery = host.state.open_recovery().map(|(recovery, _)| recovery);
        let recovery = recovery.filter(|recovery| host.member.used <= recovery.epoch);
        let until = recovery.and_then(|recovery| recovery.archived);
        let fetched = until.and_then(|until| self.archive.fetch(&host.member.wal, until));
        if let Some(wal) = fetched.filter(|_| !host.is_witness && self.random.chance(950)) {
            host.member.wal = wal;
            host.stop_server();
        }
    }
}
