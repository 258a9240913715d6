//! The guard, which enforces the lease independently of the daemon.

use cluster_core::Epoch;

use crate::faults::mutant::Mutant;
use crate::world::network::MS;
use crate::world::{Event, World};

impl World {
    /// The guard accepts only later deadlines, and only for the epoch it is armed for.
    pub fn extend_guard(&mut self, node: usize, epoch: Epoch) {
        let host = &self.nodes[node];
        if host.guard.armed == Some(epoch) && host.holder.valid_until > host.guard.deadline {
            self.arm_guard(node, epoch);
        }
    }

    /// Sets the deadline, and resumes a suspended server if the deadline is in the future.
    pub fn arm_guard(&mut self, node: usize, epoch: Epoch) -> bool {
        let (times, now) = (self.times_of(node), self.local_of_guard(node));
        let host = &mut self.nodes[node];
        let margin = if host.has_freezer {
            times.stop_soft
        } else {
            times.stop_hard
        };
        let (deadline, guard) = (host.holder.valid_until, &mut host.guard);
        if guard.killed_epoch >= epoch
            || host.postgres.is_suspended && deadline.before(margin) <= now
        {
            return false;
        }
        (guard.armed, guard.deadline, guard.kill_at) =
            (Some(epoch), deadline, deadline.before(margin));
        if std::mem::take(&mut host.postgres.is_suspended) {
            host.daemon.is_dirty = true;
            self.coverage.count("world", "guard resumed");
            self.trace_member(node, || format!("guard resumes epoch {epoch}"));
        }
        self.set_guard_timer(node);
        true
    }

    fn set_guard_timer(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        // Each tick checks the limit of a suspension.
        if host.guard.timer_at.is_some() || host.postgres.is_suspended {
            return;
        }
        let at = host.guard_clock.real(host.guard.kill_at).max(self.now);
        host.guard.timer_at = Some(at);
        self.after(at - self.now, Event::Guard { node });
    }

    /// Suspends or kills PostgreSQL when the deadline is near.
    pub fn run_guard(&mut self, node: usize) {
        let now = self.local_of_guard(node);
        let host = &self.nodes[node];
        let Some(armed) = host
            .guard
            .armed
            .filter(|_| host.host_up && !host.host_frozen)
        else {
            return;
        };
        if now < host.guard.kill_at {
            return self.set_guard_timer(node);
        }
        if self.mutant == Mutant::GuardNeverKills || host.postgres.set_is_empty() {
            return;
        }
        if host.guard.killed_epoch < armed {
            let server = &host.postgres;
            if host.has_freezer
                && server.runs()
                && !server.is_suspended
                && !server.is_foreign
                && server.dies_at.is_none()
            {
                self.nodes[node].guard.kill_at = now.after(self.times_of(node).suspension_limit());
                self.nodes[node].postgres.is_suspended = true;
                return self.trace_member(node, || format!("guard suspends epoch {armed}"));
            }
            self.coverage.count("world", "guard killed");
            self.trace_member(node, || {
                format!("guard kills: the lease of epoch {armed} ends")
            });
        }
        self.nodes[node].guard.killed_epoch = armed;
        let at = self.now + self.random.between(MS, 90 * MS);
        self.nodes[node].postgres.begin_stop(at, false);
    }
}
