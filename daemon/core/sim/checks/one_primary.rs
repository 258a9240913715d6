//! No split-brain.
//!
//! - S3: only the holder of the newest committed epoch is out of recovery.
//! - S16: at most one member passes the primary health check.

use crate::world::World;

impl World {
    /// Runs after every event.
    pub fn check_safety(&mut self) {
        let mut writable = 0_u32;
        let mut open = 0;
        for node in 0..self.nodes.len() {
            let host = &self.nodes[node];
            let Some(process) = host.postgres.writable() else {
                continue;
            };
            writable |= 1 << node;
            let dead = host.postgres.dies_at.is_some_and(|at| at <= self.now);
            let is_halted = !host.host_up || host.host_frozen || dead || host.postgres.is_suspended;
            if is_halted || host.thawed_until > self.now {
                continue;
            }
            open += u32::from(process.is_open);
            if self.holder != Some(node) && !self.kind.jumps {
                let holder = self
                    .log
                    .newest()
                    .latest_epoch
                    .as_ref()
                    .map(|epoch_state| &epoch_state.holder);
                let text = format!(
                    "S3: {} is out of recovery, but the epoch holder is {holder:?}",
                    host.name
                );
                self.violated(&text);
                return;
            }
        }
        if self.kind.jumps {
            if open > 1 {
                self.coverage.count("world", "two open primaries");
            }
            return;
        }
        // Skip the costlier check unless two servers are out of recovery.
        if writable.count_ones() > 1
            && (0..self.nodes.len())
                .filter(|node| writable & (1 << node) != 0 && self.may_serve(*node))
                .count()
                > 1
        {
            self.violated("S3 S16: two members pass the primary health check");
        }
        if open > 1 {
            self.violated("S3: two servers accept writes");
        }
    }

    /// Whether a member that is out of recovery would pass the primary health check.
    fn may_serve(&self, node: usize) -> bool {
        if !self.is_responsive(node) {
            return false;
        }
        let host = &self.nodes[node];
        let state = self.state_of(node);
        let Some(epoch_state) = state.granted() else {
            return false;
        };
        epoch_state.holder == host.name
            && host
                .holder
                .may_serve(epoch_state.epoch, self.local(node), &state.settings.times())
    }

    /// S10: a client writes only after activation.
    pub fn check_write(&mut self, node: usize) {
        let epoch = self.epoch_of(node);
        let is_activated = epoch.is_some_and(|epoch| self.activated.contains(&epoch));
        // A host that was frozen may thaw after its site has become passive and reset the ledger.
        let is_forgotten = epoch.is_none() && self.nodes[node].thawed_until > self.now;
        if !(is_activated || is_forgotten && self.site.is_some()) {
            let text = format!(
                "S10: a client writes on {} before activation",
                self.names[node]
            );
            self.violated(&text);
        }
    }
}
