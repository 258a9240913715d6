//! In-place restores during faults, and their confirmation or undo.

use std::collections::BTreeMap;
use std::rc::Rc;

use cluster_core::cluster::outcome::ActionOutcome;
use cluster_core::cluster::view::PreRestoreData;
use cluster_core::features::restore::state::{RestoreSpec, RestoreTarget, RestoredCopy};
use cluster_core::{
    ClusterState, ClusterView, Command, Epoch, Incarnation, Lsn, MemberKind, RequestId,
    RestoreStage, cannot_undo,
};

use crate::world::World;
use crate::world::network::{MS, Micros};
use crate::world::postgres::Data;

impl World {
    /// Requests a restore, with the copy prepared by this member.
    pub fn ask_restore(&mut self, node: usize) -> bool {
        if self.nodes[node].kind == MemberKind::Witness {
            return false;
        }
        self.coverage.count("fault", "restore");
        let id = self.new_request();
        let spec = RestoreSpec {
            target: RestoreTarget::Latest,
            backup: None,
            member: self.names[node].clone(),
            by: "operator".to_owned(),
        };
        let spec = Box::new(spec);
        self.operator(Command::BeginRestore { id, spec })
    }

    pub fn open_restore(&self) -> Option<RequestId> {
        let restore = self.log.newest().restore.as_ref();
        restore
            .filter(|restore| restore.is_open())
            .map(|restore| restore.id.clone())
    }

    pub fn undo_restore(&mut self) -> bool {
        let Some(id) = self.open_restore() else {
            return false;
        };
        if self.refuses_undo() {
            return false;
        }
        self.coverage.count("fault", "restore undone");
        let by = "operator".to_owned();
        self.operator(Command::UndoRestore { id, by })
    }

    /// Checks the leader's reports, as the API does. Without a leader, the command fails anyway.
    fn refuses_undo(&self) -> bool {
        let Some(leader) = self.ready_leader() else {
            return false;
        };
        let state = self.state_of(leader);
        let reports = &self.nodes[leader].leader_state.reports;
        let no_requests = BTreeMap::new();
        let view = ClusterView::settled(self.nodes[leader].id, state, reports, &[], &no_requests);
        cannot_undo(&view).is_some()
    }

    pub fn confirm_restore(&mut self) -> bool {
        let Some(id) = self.open_restore() else {
            return false;
        };
        let by = "operator".to_owned();
        self.operator(Command::ConfirmRestore { id, by })
    }

    /// Ends the open restore after the faults. Half are confirmed. The rest are undone, as is one
    /// whose only copy is lost.
    pub fn end_restore(&mut self) {
        let state = Rc::clone(self.log.newest());
        let Some(restore) = state.restore.as_ref().filter(|restore| restore.is_open()) else {
            return;
        };
        let is_turned = matches!(restore.stage, RestoreStage::Turned { .. });
        let leader = self.ready_leader();
        let is_lost =
            leader.is_some_and(|node| self.nodes[node].leader_state.last_verdict == "no-candidate");
        let stays = restore.index.is_multiple_of(2) && !is_lost;
        match is_turned && stays && state.awaited_copy().is_none() {
            true => self.confirm_restore(),
            // Confirm a restore that cannot be undone.
            false => self.undo_restore() || self.confirm_restore(),
        };
    }

    /// Advances the copy on the member that prepares it.
    pub fn advance_restore(&mut self, node: usize, state: &ClusterState) -> Option<Command> {
        let restore = state.restore.as_ref()?;
        let is_mine = restore.spec.member == self.names[node];
        if restore.stage != RestoreStage::Copying || !is_mine {
            return None;
        }
        let (id, member) = (restore.id.clone(), self.names[node].clone());
        let kept = self.nodes[node].postgres.restored.as_ref();
        if let Some((_, copy, _)) = kept.filter(|(of, _, _)| *of == id) {
            let copy = Box::new(copy.clone());
            return Some(Command::RestoreCopied { id, member, copy });
        }
        match self.random.below(10) {
            0 => {
                let why = "no disk space".to_owned();
                Some(Command::FailRestore { id, why })
            }
            1..5 => {
                let data = self.archived()?;
                let copy = RestoredCopy {
                    incarnation: self.new_incarnation(),
                    timeline: data.timeline(),
                    end: data.end,
                    backup: String::new(),
                    newest_commit_unix_ms: None,
                };
                self.nodes[node].postgres.restored = Some((id.clone(), copy.clone(), data));
                let copy = Box::new(copy);
                Some(Command::RestoreCopied { id, member, copy })
            }
            _ => None,
        }
    }

    /// Returns a random prefix of the primary's data.
    fn archived(&mut self) -> Option<Data> {
        let primary = self.open_primary()?;
        let mut data = self.nodes[primary].postgres.data.clone()?;
        let min_end = 1000.min(data.end.0);
        data.end = Lsn(self.random.between(min_end, data.end.0 + 1));
        let end = data.end;
        data.history.retain(|(_, begin)| *begin < end);
        data.redo = Lsn(end.0.saturating_sub(100));
        data.has_signal = true;
        data.ended_clean = true;
        data.was_in_recovery = true;
        Some(data)
    }

    /// Stops PostgreSQL in step 0 and returns the delay. Returns `None` in later steps.
    pub fn stop_for_swap(&mut self, node: usize, step: u8) -> Option<Micros> {
        if step == 0 {
            let at = self.now + self.random.between(10 * MS, 200 * MS);
            let postgres = &mut self.nodes[node].postgres;
            postgres.begin_stop(at, true);
            // This also ends a copy left running by a killed daemon.
            postgres.tool_runs = false;
            return Some(220 * MS);
        }
        None
    }

    pub fn save_previous_data(
        &mut self,
        node: usize,
        restore: &RequestId,
        step: u8,
    ) -> Option<Micros> {
        if let Some(pause) = self.stop_for_swap(node, step) {
            return Some(pause);
        }
        let host = &mut self.nodes[node];
        if !host.postgres.set_is_empty() {
            return None;
        }
        let unusable = host.postgres.unusable.take();
        host.postgres.previous_data = host.postgres.data.take().map(|data| (data, unusable));
        host.durable.previous_data = Some(PreRestoreData {
            restore: restore.clone(),
            incarnation: host.durable.incarnation.take(),
            promoted: host.durable.promoted,
            line: host.durable.line,
            marker: host.durable.marker.take(),
            is_returning: false,
            major: None,
            is_linked: false,
        });
        host.durable.promoted = Epoch::NONE;
        self.on_data_replaced(node);
        None
    }

    pub fn take_restored(
        &mut self,
        node: usize,
        incarnation: Incarnation,
        step: u8,
    ) -> Option<Micros> {
        if step == 0 {
            return Some(self.random.between(MS, 20 * MS));
        }
        let after = self
            .state_of(node)
            .lineage
            .as_ref()
            .map(|lineage| lineage.after);
        let host = &mut self.nodes[node];
        let is_expected =
            |(_, copy, _): &(RequestId, RestoredCopy, Data)| copy.incarnation == incarnation;
        if !host.postgres.set_is_empty()
            || !host.postgres.restored.as_ref().is_some_and(is_expected)
        {
            return None;
        }
        host.postgres.data = host.postgres.restored.take().map(|(_, _, data)| data);
        host.durable.incarnation = Some(incarnation);
        host.durable.line = host.durable.line.max(after);
        self.on_data_replaced(node);
        self.coverage.count("world", "restored");
        None
    }

    pub fn take_back(&mut self, node: usize, step: u8) -> Option<Micros> {
        if let Some(pause) = self.stop_for_swap(node, step) {
            return Some(pause);
        }
        let host = &mut self.nodes[node];
        if !host.postgres.set_is_empty() {
            return None;
        }
        host.durable.previous_data.as_ref()?;
        let (data, unusable) = host.postgres.previous_data.take().unzip();
        (host.postgres.data, host.postgres.unusable) = (data, unusable.flatten());
        self.record_return(node);
        None
    }

    /// Records that the previous data directory is back in place.
    pub fn record_return(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let Some(previous_data) = host.durable.previous_data.take() else {
            return;
        };
        host.durable.incarnation = previous_data.incarnation;
        host.durable.promoted = previous_data.promoted;
        host.durable.line = previous_data.line;
        host.durable.marker = previous_data.marker;
        self.on_data_replaced(node);
    }

    /// Resets the daemon's knowledge of the previous data directory.
    pub fn on_data_replaced(&mut self, node: usize) {
        self.record(node, ActionOutcome::Rejoined { request: None });
        self.nodes[node].daemon.is_dirty = true;
    }
}
