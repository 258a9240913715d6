//! Starts, advances and completes a kill from the guard's event loop.

use crate::clock;
use crate::kill::{Cause, KillProgress, Killing, Scope};
use crate::log_line;
use crate::process_scan;
use crate::processes::DirectoryId;
use crate::protocol::{Answer, Event};
use crate::server::ClientId;

use super::Guard;

/// Kill rounds per step, without a pause: one to stop, one to kill and two that find no process.
const ROUNDS_PER_STEP: u32 = 4;

impl Guard {
    /// Starts a kill that no client requested.
    pub(super) fn begin_kill(&mut self, cause: Cause, scope: Scope) {
        self.begin_kill_for(cause, scope, None);
    }

    /// Starts a kill, and only then logs and publishes it. `waiting` gets its reply once the kill
    /// is verified.
    pub(crate) fn begin_kill_for(
        &mut self,
        cause: Cause,
        scope: Scope,
        waiting: Option<(ClientId, u64)>,
    ) {
        let now_ns = clock::boottime_ns();
        let set_id = self.set.as_ref().map(|set| set.id);
        let groups = self.groups.as_ref();
        let text = cause.text();
        let is_sweep = matches!(cause, Cause::PostmasterExited | Cause::LeftOver);
        if cause.fences_epoch()
            && let Some(armed) = self.set.as_ref().and_then(|set| set.armed)
        {
            self.fenced_epochs.fence(armed.epoch);
        }
        match &mut self.killing {
            Some(killing) => {
                killing.widen(scope, set_id, groups);
                // If the kill was already reported, the next step replies to the new client.
                killing.is_reported &= waiting.is_none();
                killing.waiting.extend(waiting);
            }
            None => {
                let mut killing = Killing::begin(cause, scope, set_id, now_ns, groups);
                killing.waiting.extend(waiting);
                self.killing = Some(killing);
            }
        }
        if scope == Scope::Everything {
            // An expired timer stays readable, so the loop would spin for as long as a process
            // survives.
            self.stop_timer();
        }
        self.step_kill();
        if scope == Scope::Everything {
            // The next postmaster needs the port.
            self.waiting_room.close();
        }
        if self.killing.is_none() && is_sweep {
            return;
        }
        match set_id {
            Some(id) => log_line!(Warning, "killing process set {id}: {text}"),
            None => log_line!(Warning, "killing PostgreSQL processes: {text}"),
        }
        self.publish(&Event::KillBegan {
            set_id,
            reason: text,
        });
    }

    /// Runs a few kill rounds, and completes the kill if no process is left.
    pub(super) fn step_kill(&mut self) {
        let Some(mut killing) = self.killing.take() else {
            return;
        };
        let mut progress = KillProgress::Rescan;
        if killing.is_group_dying(self.groups.as_ref()) {
            killing.kill_new_processes(self.groups.as_ref());
            if !killing.is_reported && killing.is_harmless(self.groups.as_ref()) {
                self.report_kill(&mut killing);
                killing.lower_priority();
            }
            self.killing = Some(killing);
            return;
        }
        for _ in 0..ROUNDS_PER_STEP {
            let scan = if killing.is_quick() {
                process_scan::scan_postgres_only(&self.directories())
            } else {
                self.scan_processes()
            };
            // A failed scan proves nothing, so the next step scans again.
            progress = scan.map_or(KillProgress::Dying, |scan| {
                killing.kill_round(&scan, self.groups.as_ref())
            });
            if progress != KillProgress::Rescan {
                break;
            }
        }
        let must_be_reaped = killing.scope == Scope::Everything
            && self
                .set
                .as_ref()
                .is_some_and(|set| set.postmaster.is_some());
        if progress == KillProgress::Complete && !must_be_reaped {
            self.finish_kill(killing);
        } else {
            self.killing = Some(killing);
        }
    }

    /// Reports the kill as soon as no process can run any more. The set may not be empty yet.
    fn report_kill(&mut self, killing: &mut Killing) {
        killing.is_reported = true;
        if killing.scope == Scope::Everything {
            if let Some(set) = &mut self.set {
                set.is_killed = true;
            }
            self.watchdog.disarm();
        }
        let report = killing.report(clock::boottime_ns());
        for (client, id) in killing.waiting.drain(..) {
            self.answer(client, Some(id), Ok(Answer::Killed(report.clone())));
        }
        if report.killed > 0 || killing.cause.fences_epoch() {
            log_line!(
                "killed and verified: {} processes in {} us ({})",
                report.killed,
                (report.end_ns - report.begin_ns) / 1_000,
                report.reason
            );
            self.publish(&Event::Killed(report.clone()));
            self.last_kill = Some(report);
        }
    }

    fn finish_kill(&mut self, mut killing: Killing) {
        if !killing.is_reported || !killing.waiting.is_empty() {
            self.report_kill(&mut killing);
        }
        let ended = match killing.scope {
            Scope::Everything => self.set.take(),
            Scope::Foreign => None,
        };
        if killing.scope == Scope::Everything {
            self.set_directory = None;
            self.path_directory = DirectoryId::of(&self.arguments.data_dir).ok();
        }
        if let Some(set) = ended {
            log_line!("process set {} is empty", set.id);
            self.publish(&Event::SetEmpty { set_id: set.id });
        }
        self.set_timer();
    }
}
