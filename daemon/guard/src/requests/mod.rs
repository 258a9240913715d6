//! Handles client requests. Each request is fully validated before anything changes, and every
//! refusal has a code and a message.

mod reachability;
mod start;
mod status;
mod tools;

use rustix::process::{Pid, Signal, kill_process};

use crate::clock;
use crate::guard::Guard;
use crate::kill::{Cause, Scope};
use crate::log_line;
use crate::priority;
use crate::process_set::{self, ProcessSet};
use crate::processes;
use crate::protocol::{
    Answer, Arm, Hello, Refusal, RefusalCode, Request, StopMode, Suspension, VERSION,
};
use crate::server::{ClientId, Received};

fn refuse<T>(code: RefusalCode, message: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal {
        code,
        message: message.into(),
    })
}

impl Guard {
    /// Executes one request and replies. The reply to a kill is sent once the kill is verified.
    pub(crate) fn handle_request(&mut self, received: Received) {
        let client = received.client;
        match received.line {
            Ok(line) => {
                if let Some(result) = self.execute(client, line.id, line.request) {
                    self.answer(client, Some(line.id), result);
                }
            }
            Err(line) => {
                self.answer(client, line.id, refuse(RefusalCode::Malformed, line.error));
            }
        }
    }

    /// Returns `None` if the reply is deferred.
    fn execute(
        &mut self,
        client: ClientId,
        id: u64,
        request: Request,
    ) -> Option<Result<Answer, Refusal>> {
        Some(match request {
            Request::Hello { version } => self.hello(version),
            Request::Subscribe => {
                if let Some(server) = &mut self.server {
                    server.subscribe(client);
                }
                Ok(Answer::Subscribed)
            }
            Request::StartPostmaster(start) => self.start_postmaster(&start, None),
            Request::StartPrimary(start, deadline) => self.start_postmaster(&start, Some(deadline)),
            Request::Arm(requested) => self.arm(requested, None),
            Request::ArmSuspending(requested, suspension) => self.arm(requested, Some(suspension)),
            Request::Stop { set_id, mode } => self.stop(set_id, mode),
            Request::Reload { set_id } => self.reload(set_id),
            Request::Promote { set_id, epoch } => self.promote(set_id, epoch),
            Request::Hasten { set_id, pid } => self.raise_priority(set_id, pid),
            Request::Kill { reason } => {
                let waiting = Some((client, id));
                self.begin_kill_for(Cause::Requested(reason), Scope::Everything, waiting);
                return None;
            }
            Request::KillForeign => {
                self.begin_kill_for(Cause::Foreign, Scope::Foreign, Some((client, id)));
                return None;
            }
            Request::RunTool(start) => self.run_tool(start),
            Request::StopTool { id, how } => self.stop_tool(id, how),
            Request::AcknowledgeTool { id } => self.acknowledge_tool(id),
            Request::Status => Ok(Answer::Status(Box::new(self.status()))),
            Request::RefuseConnections { set_id } => self.refuse_connections(set_id),
            Request::HoldConnections { set_id, admitted } => {
                self.hold_connections(set_id, &admitted)
            }
            Request::AcceptConnections { set_id } => self.accept_connections(set_id),
        })
    }

    fn hello(&mut self, version: u32) -> Result<Answer, Refusal> {
        if version != VERSION {
            let message = format!("the guard uses protocol version {VERSION}, not {version}");
            return refuse(RefusalCode::WrongVersion, message);
        }
        let granted = self.privileges.clone();
        Ok(Answer::Hello(Box::new(Hello {
            version: VERSION,
            pid: self.pid,
            boot_id: granted.boot_id,
            real_time_priority: granted.real_time_priority,
            memory_lock: granted.memory_lock,
            oom_protection: granted.oom_protection,
            timer_slack: granted.timer_slack,
            cgroup: granted.cgroup,
            cgroup_path: self
                .groups
                .as_ref()
                .map(|groups| groups.postgres.path().to_owned()),
            watchdog: self.watchdog.granted(),
            kill_latency_us: granted
                .kill_latency
                .map(|latency| u64::try_from(latency.as_micros()).unwrap_or(u64::MAX)),
            can_refuse_connections: crate::listeners::is_supported(),
            can_hold_connections: true,
            status: self.status(),
        })))
    }

    /// The account that children switch to, or `None` if the guard already runs as that user.
    fn account_to_become(&self) -> Option<&crate::privileges::Account> {
        nix::unistd::Uid::effective()
            .is_root()
            .then_some(&self.arguments.account)
    }

    fn current_set(&mut self, set_id: u64) -> Result<&mut ProcessSet, Refusal> {
        let Some(set) = &mut self.set else {
            return refuse(RefusalCode::NoSuchSet, "there is no process set");
        };
        if set.id != set_id {
            let message = format!("the current process set is {}, not {set_id}", set.id);
            return refuse(RefusalCode::NoSuchSet, message);
        }
        Ok(set)
    }

    fn arm(&mut self, requested: Arm, suspension: Option<Suspension>) -> Result<Answer, Refusal> {
        let (fenced, is_killing) = (self.fenced_epochs, self.killing.is_some());
        let set = self.current_set(requested.set_id)?;
        let before = set.armed;
        if set.postmaster.is_none() {
            return refuse(RefusalCode::NoPostmaster, "the postmaster has exited");
        }
        let armed = process_set::arm(set, fenced, requested, clock::boottime_ns())?;
        if before.is_none() && is_killing {
            // A standby that is being killed must not get a lease.
            set.armed = None;
            return refuse(RefusalCode::Killing, "a kill is in progress");
        }
        if before != Some(armed) {
            set.suspension = suspension.filter(|_| set.can_suspend);
            self.extend_deadline();
        }
        if before.is_none() {
            log_line!(
                "process set {}: armed for epoch {}",
                armed.set_id,
                armed.epoch
            );
        }
        Ok(Answer::Armed(armed))
    }

    /// An immediate stop fences the epoch, so that its lease cannot be extended afterwards.
    fn stop(&mut self, set_id: u64, mode: StopMode) -> Result<Answer, Refusal> {
        match mode {
            StopMode::Fast => self.signal_postmaster(set_id, Signal::INT),
            StopMode::Immediate => {
                let answer = self.signal_postmaster(set_id, Signal::QUIT)?;
                if let Some(armed) = self.current_set(set_id)?.armed {
                    self.fenced_epochs.fence(armed.epoch);
                }
                Ok(answer)
            }
        }
    }

    /// The new configuration may admit clients, so the server becomes reachable again.
    fn reload(&mut self, set_id: u64) -> Result<Answer, Refusal> {
        let answer = self.signal_postmaster(set_id, Signal::HUP)?;
        self.stop_refusing(set_id)?;
        Ok(answer)
    }

    /// A promotion requires an armed deadline. Otherwise nothing would stop the new primary.
    fn promote(&mut self, set_id: u64, epoch: u64) -> Result<Answer, Refusal> {
        let fenced = self.fenced_epochs.highest();
        let now_ns = clock::boottime_ns();
        match self.current_set(set_id)?.armed {
            Some(armed) if armed.epoch == epoch && armed.kill_at_ns > now_ns => {}
            Some(_) | None => {
                let message = format!("the process set is not armed for epoch {epoch}");
                return refuse(RefusalCode::NotArmed, message);
            }
        }
        if fenced >= Some(epoch) {
            return refuse(RefusalCode::EpochBurnt, format!("epoch {epoch} is fenced"));
        }
        self.stop_refusing(set_id)?;
        self.signal_postmaster(set_id, Signal::USR1)
    }

    fn raise_priority(&mut self, set_id: u64, pid: i32) -> Result<Answer, Refusal> {
        let postmaster = self
            .current_set(set_id)?
            .postmaster
            .map(|process| process.pid);
        let parent = processes::read(pid).map(|process| process.parent);
        if postmaster.is_none_or(|postmaster| postmaster != pid && parent != Some(postmaster)) {
            let message = format!("process {pid} is not the postmaster or one of its children");
            return refuse(RefusalCode::NotOurs, message);
        }
        let _ = priority::raise(pid);
        Ok(Answer::Acknowledged)
    }

    fn signal_postmaster(&mut self, set_id: u64, signal: Signal) -> Result<Answer, Refusal> {
        let Some(postmaster) = self.current_set(set_id)?.postmaster else {
            return refuse(RefusalCode::NoPostmaster, "the postmaster has exited");
        };
        // The postmaster is an unreaped child, so its pid cannot have been reused.
        send(postmaster.pid, signal)?;
        Ok(Answer::Signalled {
            pid: postmaster.pid,
        })
    }
}

fn send(pid: i32, signal: Signal) -> Result<(), Refusal> {
    Pid::from_raw(pid)
        .map_or(Ok(()), |pid| kill_process(pid, signal))
        .or_else(|error| {
            refuse(
                RefusalCode::SignalFailed,
                format!("could not send the signal: {error}"),
            )
        })
}
