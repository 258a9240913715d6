//! Properties of server starts, promotions and copies.
//!
//! - S2: each timeline is opened once, by its grantee, at the granted LSN.
//!   It is continued only from its end, by a primary that was shut down cleanly.
//! - S10: any other server starts in recovery. A server admits clients only after activation.
//! - S11: the source of a rewind or clone is an activated primary.

use cluster_core::base::durability::Mode;
use cluster_core::{Epoch, TimelineId};

use crate::world::World;
use crate::world::postgres::{Data, Process};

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
        if parent != Some(entry.parent) || line.last() != Some(&(timeline, entry.start)) {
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

    /// Runs before PostgreSQL starts as a primary.
    pub fn check_continuation(&mut self, node: usize, epoch: Epoch) {
        self.check_version(node);
        let host = &self.nodes[node];
        let entry = self.log.newest().ledger.of_epoch(epoch);
        let Some((entry, data)) = entry.zip(host.postgres.data.as_ref()) else {
            return self.violated("S2: started as a primary without a grant");
        };
        let mut copies = self.nodes.iter().filter_map(|it| it.postgres.data.as_ref());
        let is_ahead = |other: &Data| {
            other.system_identifier == data.system_identifier
                && other.end_on(entry.timeline) > Some(data.end)
        };
        let violation = if !entry.continues()
            || (&entry.member, Some(entry.incarnation)) != (&host.name, host.durable.incarnation)
            || (entry.timeline, entry.start) != (data.timeline(), data.end)
        {
            "not where it was granted"
        } else if !data.ended_clean || data.was_in_recovery || host.durable.marker.is_some() {
            "without a clean shutdown as the primary"
        } else if copies.any(is_ahead) {
            "before its end"
        } else if host.durable.used < epoch || host.durable.min_epoch > epoch {
            "without a durably used grant, or after a later promise"
        } else if !self.history.promoted.insert(epoch) {
            "twice"
        } else {
            return;
        };
        self.violated(&format!(
            "S2: epoch {epoch} continues its timeline {violation}"
        ));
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
        let epoch = self.epoch_of(from);
        let is_activated = epoch.is_some_and(|epoch| self.activated.contains(&epoch));
        let is_waited_for = self.may_be_strict() && epoch.is_some();
        if !is_activated && !is_waited_for {
            self.violated("S11: copied from a member that is not an activated primary");
        }
    }
}
