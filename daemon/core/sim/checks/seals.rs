//! S7: a seal reports the actual end of WAL, and an incarnation that has sealed for an epoch
//! receives no more WAL of earlier epochs.

use cluster_core::{Epoch, SealReport};

use crate::faults::mutant::Mutant;
use crate::world::World;

impl World {
    /// Checks a reported seal against the member's actual data.
    pub fn check_seal(&mut self, node: usize, seal: &SealReport) {
        let host = &self.nodes[node];
        let mut violations = Vec::new();
        match &host.postgres.data {
            Some(data) if (data.timeline(), data.end) == (seal.timeline, seal.end) => {}
            Some(data) => violations.push(format!(
                "S7: {} reports its end of WAL at {}/{}, but it is at {}/{}",
                host.name,
                seal.timeline,
                seal.end,
                data.timeline(),
                data.end
            )),
            None => violations.push(format!("S7: {} seals without data", host.name)),
        }
        if host.durable.min_epoch < seal.target {
            violations.push(format!("S7: {} seals without a durable promise", host.name));
        }
        let known = self
            .history
            .sealed
            .entry((node, seal.incarnation))
            .or_default();
        *known = (*known).max(seal.target);
        violations.iter().for_each(|text| self.violated(text));
    }

    /// Checks a member that has just received WAL in `epoch`.
    pub fn check_received(&mut self, node: usize, epoch: Epoch) {
        // This mutant deliberately keeps receiving and relies on the lease instead.
        let is_intended = self.mutant == Mutant::SealsTrustTheLease;
        let Some(incarnation) = self.nodes[node]
            .durable
            .incarnation
            .filter(|_| !is_intended)
        else {
            return;
        };
        let sealed = self
            .history
            .sealed
            .get(&(node, incarnation))
            .copied()
            .unwrap_or_default();
        if epoch < sealed {
            let text = format!(
                "S7: {} sealed for epoch {sealed} and received WAL of epoch {epoch}",
                self.names[node]
            );
            self.violated(&text);
        }
    }
}
