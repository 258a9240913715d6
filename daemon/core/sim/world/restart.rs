//! Restarts of the primary: a clean stop, and a start without recovery that continues the timeline.

use cluster_core::cluster::outcome::ActionOutcome;
use cluster_core::features::settings::pending::{PendingRestart, PendingRestartReport};
use cluster_core::{Action, Epoch, Lsn, RequestKind};

use crate::faults::mutant::Mutant;
use crate::world::World;
use crate::world::network::{MS, Micros};
use crate::world::postgres::Postgres;

/// The WAL bytes of a shutdown checkpoint.
const CHECKPOINT: u64 = 120;

/// Returns the pending restart that a primary reports for a lowered parameter.
pub fn pending(postgres: &Postgres) -> Option<PendingRestartReport> {
    postgres.writable()?;
    postgres.data.as_ref().filter(|data| data.waits_to_lower)?;
    let change = PendingRestart {
        name: "max_connections".to_owned(),
        from: "100".to_owned(),
        to: "50".to_owned(),
        is_held: true,
    };
    Some(PendingRestartReport {
        what: vec![change],
        ..PendingRestartReport::default()
    })
}

impl World {
    /// Makes every second restart of a primary lower a parameter, without drawing a random number.
    pub fn may_lower(&mut self, kind: &RequestKind) {
        if let RequestKind::Restart { member } = kind
            && self.next_number.is_multiple_of(2)
            && let Some(node) = self.index_of(member)
        {
            self.wants_lower(node);
        }
    }

    /// Configures a lower value than the one recorded in WAL.
    pub fn wants_lower(&mut self, node: usize) {
        let postgres = &mut self.nodes[node].postgres;
        if postgres.writable().is_some()
            && let Some(data) = &mut postgres.data
        {
            data.waits_to_lower = true;
        }
    }

    pub fn stop_cleanly(
        &mut self,
        node: usize,
        action: &Action,
        done: ActionOutcome,
        step: u8,
    ) -> Option<Micros> {
        match step {
            0 => Some(self.random.between(10 * MS, 200 * MS)),
            1 => {
                let at = self.now + self.random.between(10 * MS, 300 * MS);
                self.nodes[node].postgres.begin_stop(at, true);
                Some(at - self.now + 2 * MS)
            }
            _ => {
                let host = &mut self.nodes[node];
                if host.postgres.runs() {
                    return None;
                }

                if let Some(data) = &mut host.postgres.data
                    && data.ended_clean
                {
                    data.end.0 += CHECKPOINT;
                    data.redo = data.end;
                    self.record(node, done);
                } else {
                    self.record_failure(node, action);
                }
                None
            }
        }
    }

    /// Runs one step. A crash can leave the grant used without a server, or a server without
    /// `standby.signal`.
    pub fn start_primary(
        &mut self,
        node: usize,
        action: &Action,
        (epoch, start): (Epoch, Lsn),
        step: u8,
    ) -> Option<Micros> {
        let is_stopped = self.nodes[node].postgres.set_is_empty();
        let host = &mut self.nodes[node];
        let (is_writable, data) = (
            host.postgres.writable().is_some(),
            host.postgres.data.as_mut()?,
        );
        match step {
            0 => return Some(self.use_grant(node, epoch)),
            1 if is_stopped && data.end == start => {
                data.has_signal = false;
                return Some(self.random.between(MS, 10 * MS));
            }
            2 if is_stopped => {
                let has_lease = host.holder.epoch == epoch;
                host.guard.armed = None;
                let is_armed = self.mutant == Mutant::StartsPrimaryUnarmed
                    || has_lease && self.has_lease_left(node) && self.arm_guard(node, epoch);
                if is_armed {
                    self.check_continuation(node, epoch);
                    self.read_parameters(node);
                    let ready = self.now + self.random.between(30 * MS, 300 * MS);
                    let postgres = &mut self.nodes[node].postgres;
                    postgres.start(ready);
                    postgres.continues_in = Some(epoch);
                    return Some(20 * MS);
                }
            }
            3.. if is_writable => {
                data.has_signal = true;
                host.daemon.memory.retries.completed(action);
                self.coverage.count("world", "timeline continued");
                return None;
            }
            3.. if !is_stopped
                && self
                    .state_of(node)
                    .granted()
                    .is_some_and(|it| it.epoch == epoch) =>
            {
                return Some(20 * MS);
            }
            _ => {}
        }
        self.record_failure(node, action);
        None
    }

    /// Whether the guard would accept the member's lease as a first deadline.
    fn has_lease_left(&self, node: usize) -> bool {
        let kill_at = self.nodes[node]
            .holder
            .valid_until
            .before(self.times_of(node).stop_hard);
        kill_at > self.local_of_guard(node)
    }
}
