//! Properties of server starts, promotions and copies.
//!
//! - S2: each timeline is opened once, by its grantee, at the granted LSN.
//! - S10: a server starts in recovery and admits clients only after activation.
//! - S11: the source of a rewind or clone is an activated primary.

use cluster_core::model::settings::Mode;
use cluster_core::model::{Epoch, TimelineId};

use crate::world::World;
use crate::world::postgres::Process;

impl World {
    /// Runs before PostgreSQL starts.
    pub fn check_start(&mut self, node: usize) {
        self.check_version(node);
        let host = &self.nodes[node];
        let has_signal = host
            .postgres
            .data
            .as_ref()
            .is_some_and(|data| data.has_signal);
        let has_marker = host.durable.marker.is_some();
        if !has_signal {
            self.violated("S10: started without standby.signal");
        }
        if has_marker {
            self.violated("S10: started despite the marker of an interrupted step");
        }
    }

    /// Runs after PostgreSQL has left recovery on `timeline`.
    pub fn check_promotion(&mut self, node: usize, timeline: TimelineId) {
        let host = &self.nodes[node];
        let ledger = &self.log.newest().ledger;
        let line = host
            .postgres
            .data
            .as_ref()
            .map(|data| data.history.clone())
            .unwrap_or_default();
        let Some(entry) = ledger.entry(timeline).cloned() else {
            self.violated("S2: promoted on a timeline that was never granted");
            return;
        };
        let mut violations = Vec::new();
        if entry.member != host.name || Some(entry.incarnation) != host.durable.incarnation {
            violations.push(format!(
                "S2: timeline {timeline} was granted to {}",
                entry.member
            ));
        }
        if host.durable.min_epoch > entry.epoch {
            violations.push(format!(
                "S7: promoted in epoch {} after promising a later one",
                entry.epoch
            ));
        }
        if host.durable.used < entry.epoch {
            violations.push(format!(
                "S2: promoted in epoch {} without durably marking it used",
                entry.epoch
            ));
        }
        let parent = line.len().checked_sub(2).map(|at| line[at].0);
        // Only the records of lowered parameters may follow the granted LSN.
        let recorded = host.postgres.data.as_ref().and_then(|data| data.recorded);
        let recorded = recorded.filter(|(from, _)| *from == entry.start);
        let begin = recorded.map_or(entry.start, |(_, to)| to);
        if parent != Some(entry.parent) || line.last() != Some(&(timeline, begin)) {
            violations.push(format!(
                "S2: timeline {timeline} does not begin at the granted LSN"
            ));
        }
        if !self.history.promoted.insert(entry.epoch)
            || self
                .timelines
                .opened
                .insert(timeline, (node, line))
                .is_some()
        {
            violations.push(format!("S2: timeline {timeline} is opened twice"));
        }
        violations.iter().for_each(|text| self.violated(text));
    }

    /// Runs when a primary admits clients.
    pub fn check_open(&mut self, node: usize, epoch: Epoch) {
        if !self.activated.contains(&epoch) {
            let text = format!(
                "S10: {} opens epoch {epoch} before activation",
                self.names[node]
            );
            self.violated(&text);
        }
    }

    fn may_be_strict(&self) -> bool {
        self.kind.mode == Mode::Strict || self.changes
    }

    /// Runs when a rewind or clone begins.
    pub fn check_source(&mut self, node: usize, from: usize, epoch: Epoch, operation: &str) {
        // In `strict` mode, activation may depend on this copy becoming a standby.
        let may_be_needed = self.may_be_strict();
        // A standby cluster has no epochs. `sites::checks` guards the data that it replaces.
        let is_passive = self.is_passive(node);
        if !(self.activated.contains(&epoch) || may_be_needed || is_passive) || from == node {
            let text = format!(
                "S11: a {operation} from {} before activation",
                self.names
                    .get(from)
                    .map_or("the other site", |name| name.as_str())
            );
            self.violated(&text);
        }
        if operation == "rewind" {
            let has_data = self.nodes[node].postgres.data.is_some();
            if !has_data || !matches!(self.nodes[node].postgres.process, Process::None) {
                self.violated("S11: the rewind target is not a stopped server");
            }
        }
    }

    /// Runs when a rewind or clone has copied the data of `from`.
    pub fn check_copied(&mut self, node: usize, from: usize) {
        let _ = node;
        let timeline = self.nodes[from]
            .postgres
            .data
            .as_ref()
            .map(|data| data.timeline());
        let epoch = timeline
            .and_then(|timeline| self.log.newest().ledger.entry(timeline))
            .map(|entry| entry.epoch);
        let is_activated = epoch.is_some_and(|epoch| self.activated.contains(&epoch));
        let is_waited_for = self.may_be_strict() && epoch.is_some();
        if !is_activated && !is_waited_for {
            self.violated("S11: copied from a member that is not an activated primary");
        }
    }
}
