//! Restarts that lower parameters: a clean stop, then a run without clients that writes its WAL
//! records after the granted LSN.

use cluster_core::decide::Action;
use cluster_core::decide::member::outcome::ActionOutcome;
use cluster_core::model::cluster::parameters::{PendingRestart, PendingRestartReport};
use cluster_core::model::{Lsn, RequestKind};

use crate::world::World;
use crate::world::network::{MS, Micros};
use crate::world::postgres::Postgres;

/// WAL bytes. A clean stop writes a checkpoint; the run writes the new values and another
/// checkpoint.
const CHECKPOINT: u64 = 120;
const VALUES: u64 = 72;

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

    /// Runs one step. A crash after the first step leaves new WAL and an unclean shutdown. A crash
    /// after the second loses only the daemon's knowledge that the run succeeded.
    pub fn lower_parameters(
        &mut self,
        node: usize,
        action: &Action,
        start: Lsn,
        step: u8,
    ) -> Option<Micros> {
        let duration = self.random.between(50 * MS, 400 * MS);
        let host = &mut self.nodes[node];
        let data = host.postgres.data.as_mut()?;
        match step {
            0 if data.end == start && !host.postgres.tool_runs => {
                host.postgres.tool_runs = true;
                data.has_signal = false;
                data.ended_clean = false;
                data.end.0 += VALUES;
                host.daemon.memory.void_seal();
                Some(duration)
            }
            1 if host.postgres.tool_runs => {
                data.end.0 += CHECKPOINT;
                data.redo = data.end;
                data.ended_clean = true;
                data.waits_to_lower = false;
                data.recorded = Some((start, data.end));
                host.postgres.tool_runs = false;
                Some(5 * MS)
            }
            2 if data.recorded == Some((start, data.end)) => {
                data.has_signal = true;
                let end = data.end;
                self.record(node, ActionOutcome::Lowered(end));
                self.coverage.count("world", "lower values recorded");
                None
            }
            _ => {
                self.record_failure(node, action);
                None
            }
        }
    }
}
